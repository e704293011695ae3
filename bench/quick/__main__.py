"""Measures the latency, throughput and failover of a temporary three-node cluster.

This is what `make bench` runs. If etcd is installed, the two systems take turns, each with a new
cluster. The clients are the tasks of one Python process, which share one connection.
"""

if not __package__:  # run by its path, so that the imports below would fail
    raise SystemExit("run this as `python -m kvorum.bench.quick`, after `make env`")

import argparse
import sys
import time
from collections.abc import Mapping
from importlib.util import find_spec
from pathlib import Path
from statistics import median
from typing import NamedTuple

from ...loadgen.measurements import LoadResult
from ...platforms.signals import raise_on_termination
from ..support.downtime import downtime_ms, kill_leader
from ..support.machine import describe_machine, git_commit
from ..support.processes import CHECKOUT
from ..support.report import markdown
from ..support.systems.base import VALUE_BYTES, Load, System
from ..support.systems.etcd import InstalledEtcd
from ..support.systems.kvorum import Kvorum
from ..support.turns import SETTLE_S
lazy from .chart import draw  # matplotlib is optional

KEYS = 1_000
TASKS = 256

LOADS = {
    # Five seconds include one of Kvorum's flushes. This load also writes the keys for the gets.
    "put throughput": Load("put", TASKS, 1, VALUE_BYTES, KEYS, seconds=5),
    "put latency": Load("put", 1, 1, VALUE_BYTES, KEYS, seconds=1),
    "get latency": Load("get", 1, 1, VALUE_BYTES, KEYS, seconds=1),
    "get throughput": Load("get", TASKS, 1, VALUE_BYTES, KEYS, seconds=1),
}
FAILOVER = "failover"

Results = dict[str, dict[str, list[LoadResult]]]
"""Maps a step, and then a system, to the result of each round."""


class Row(NamedTuple):
    """One row of the table."""

    title: str
    step: str
    metric: str
    decimals: int = 0


ROWS = (
    Row("Median put latency, ms", "put latency", "p50_ms", decimals=2),
    Row("Median get latency, ms", "get latency", "p50_ms", decimals=2),
    Row(f"Puts per second, {TASKS} tasks", "put throughput", "per_s"),
    Row(f"Gets per second, {TASKS} tasks", "get throughput", "per_s"),
    Row(f"p99 put latency with {TASKS} tasks, ms", "put throughput", "p99_ms"),
    Row("Downtime when the leader is killed, ms", FAILOVER, "gap_ms"),
)


def main() -> int:
    """Run the benchmark, print its table, save its chart, and return the exit code."""
    arguments = _arguments()
    raise_on_termination()  # so that all nodes are stopped
    systems: dict[str, type[System]] = {"Kvorum": Kvorum}
    if InstalledEtcd.server():
        systems[InstalledEtcd.version()] = InstalledEtcd
    try:
        results = _measure(systems, arguments.rounds)
    except KeyboardInterrupt:
        return 130
    _report(results, arguments.rounds, arguments.chart)
    return 0


def _arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m kvorum.bench.quick", description=__doc__)
    parser.add_argument("--rounds", type=int, default=3, help="default: %(default)s")
    parser.add_argument("--chart", type=Path, default=CHECKOUT / "build/bench.svg", metavar="SVG")
    arguments = parser.parse_args()
    if arguments.rounds < 1:
        parser.error("--rounds must be positive")
    if not (find_spec("matplotlib") and find_spec("aetcd")):
        parser.error("matplotlib or aetcd is missing; run `make bench`, which installs them")
    return arguments


def _show_progress(text: str) -> None:
    print(text, file=sys.stderr, flush=True)


def _measure(systems: Mapping[str, type[System]], rounds: int) -> Results:
    results: Results = {}
    schedule = rounds * list(systems)
    for number, name in enumerate(schedule, 1):
        turn = f"[{number}/{len(schedule)}] {name}"
        _show_progress(f"{turn}: starting three nodes")
        with systems[name]() as system:
            time.sleep(SETTLE_S)
            for step in (*LOADS, FAILOVER):
                _show_progress(f"{turn}: {step}")
                results.setdefault(step, {}).setdefault(name, []).append(_run(system, step))
    return results


def _run(system: System, step: str) -> LoadResult:
    if step == FAILOVER:
        return {"gap_ms": downtime_ms(system, kill_leader, KEYS, watch_s=0)}
    result = system.run(LOADS[step])
    if result.get("failed"):
        sys.exit(f"{result['failed']:,} requests to {system.name} failed; {system.last_log_line()}")
    return result


def _report(results: Results, rounds: int, chart: Path) -> None:
    figures = {row.title: _medians_by_system(row, results) for row in ROWS}
    table = [["Three nodes", *results[FAILOVER]]]
    for title, by_system in figures.items():
        table.append([title, *(f"{figure:,g}" for figure in by_system.values())])
    notes = [
        f"Kvorum {git_commit()}; rounds: {rounds}; {VALUE_BYTES}-byte values",
        *describe_machine(),
    ]
    print("", markdown(table), "", *notes, "", sep="\n")
    if InstalledEtcd.server():
        print("Both systems have a Python client here. etcd serves more through its Go client.")
    else:
        print("To compare with etcd, put it on the PATH, or run `make etcd-reference`.")
    chart.parent.mkdir(parents=True, exist_ok=True)
    draw(figures, "; ".join(notes), chart)
    print(f"The chart is in {chart}.")
    print("`.venv/bin/python -m kvorum.bench` lists the other benchmarks.")


def _medians_by_system(row: Row, results: Results) -> dict[str, float]:
    return {
        name: round(median(result[row.metric] for result in rounds), row.decimals)
        for name, rounds in results[row.step].items()
    }


if __name__ == "__main__":
    sys.exit(main())
