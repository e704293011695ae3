"""Compares `kvorum.open` with Redis, SQLite and Postgres, and prints a Markdown table.

    python -m kvorum.bench.peers [--rows keys lock] [--systems kvorum redis]

The systems take turns in short rounds, so that a change in the machine's speed affects them all.
Each cell is the median of its rounds. Systems that are not installed are left out.
"""

if not __package__:  # run by its path, so that the imports below would fail
    raise SystemExit("run this as `python -m kvorum.bench.peers`, after `make env`")

import argparse
import statistics
import sys
from collections import defaultdict
from contextlib import ExitStack, chdir
from itertools import product
from pathlib import Path
from tempfile import TemporaryDirectory

from ..support.machine import describe_machine
from ..support.turns import Turns
from .systems import PEERS, Peer
from .workloads import WORKLOADS, Round

SETTLE_S = 0.5
"""A single server needs no election after a pause."""

Samples = dict[str, dict[Peer, list[float]]]


def main() -> None:
    """Run the benchmark and print its report."""
    parser = argparse.ArgumentParser(prog="python -m kvorum.bench.peers", description=__doc__)
    parser.add_argument("--rows", nargs="+", choices=WORKLOADS, default=list(WORKLOADS))
    parser.add_argument("--systems", nargs="+", choices=PEERS, help="default: all installed ones")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=0.7, help="the length of a round")
    parser.add_argument("--directory", type=Path, help="for the data; it must not be on tmpfs")
    arguments = parser.parse_args()
    if arguments.rounds < 1 or not arguments.seconds > 0:
        parser.error("--rounds and --seconds must be positive")
    names = list(dict.fromkeys(arguments.systems or PEERS))
    for name in list(names):
        if hint := PEERS[name].install_hint():
            print(f"{PEERS[name].__name__} is not installed: {hint}", file=sys.stderr)
            if arguments.systems:
                raise SystemExit(1)
            names.remove(name)
    with ExitStack() as cleanup:
        temporary = TemporaryDirectory(prefix="bench-peers-", dir=arguments.directory)
        directory = Path(cleanup.enter_context(temporary)).resolve()
        cleanup.enter_context(chdir(directory))
        peers = [PEERS[name](directory / name) for name in names]
        for peer in peers:
            peer.start(cleanup)
        samples = _measure(peers, arguments.rows, arguments.rounds, arguments.seconds)
    versions = ", ".join(version for peer in peers for version in peer.versions())
    print(*describe_machine(), versions, "", *_table(peers, samples), sep="\n")


def _measure(peers: list[Peer], rows: list[str], rounds: int, seconds: float) -> Samples:
    samples: Samples = defaultdict(lambda: defaultdict(list))
    with Turns(SETTLE_S) as turns:
        for peer in peers:
            turns.add(peer, peer.pids)
        for row, number, peer in product(dict.fromkeys(rows), range(rounds), peers):
            turns.give_to(peer)
            for name, figure in WORKLOADS[row](Round(peer, f"{row}-{number}", seconds)).items():
                samples[name][peer].append(figure)
    return samples


def _table(peers: list[Peer], samples: Samples) -> list[str]:
    rows = [["", *(type(peer).__name__ for peer in peers)]]
    rows += [[name, *(_cell(row[peer]) for peer in peers)] for name, row in samples.items()]
    header, *body = [f"| {' | '.join(row)} |" for row in rows]
    return [header, "|---|" + "---:|" * len(peers), *body]


def _cell(figures: list[float]) -> str:
    if not figures:
        return "-"
    median = statistics.median(figures)
    return f"{median:,.0f}" if median >= 100 else f"{median:.3g}"


if __name__ == "__main__":
    main()
