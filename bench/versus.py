"""Compares Kvorum with etcd and other stores: the same loads on the same machine.

    python -m kvorum.bench.versus [--quick] [--rows put-1000,get-1,gap] [--save]

All stores run at the same time, and one of them is loaded. Each round measures each row with each
store, and the tables show the medians of all rounds. The rows `keys` and `gap`, which kill nodes,
start a new store each time.
"""

import argparse
import json
import signal
import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from .goals import Results, goals_table, medians, results_table
from .machine import facts
from .peers.etcd import Etcd
from .peers.gateway import GatewayForEtcd
from .peers.ours import HERE, Kvorum, SecuredKvorum, commit_of
from .peers.pysync import PySyncObj
from .peers.redis import Redis
from .peers.systems import Load, System, SystemFailed
from .tally import LoadResult
from .trials import FRESH, FULL, LOADS, QUICK, VALUE_BYTES, Size, fill_of, load_of

PEERS = (Etcd, GatewayForEtcd, Redis, PySyncObj)
ONLY_LOADS = (GatewayForEtcd, Redis, PySyncObj)
SAVED = HERE / "docs/benchmarks"
ROWS = [*LOADS, *FRESH]

Stores = dict[str, Callable[[], System]]


def main() -> int:
    """Measure, print the tables, and save them with --save."""
    arguments = _arguments()
    size = QUICK if arguments.quick else FULL
    size = size._replace(
        **{name: value for name, value in vars(arguments).items() if name in Size._fields and value}
    )
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that all stores are stopped
    stores = _stores(arguments)
    results: Results = {}
    try:
        for rows in _by_value_size([row for row in arguments.rows if row in LOADS]):
            _run_loads(rows, stores, size, results)
        _run_fresh([row for row in arguments.rows if row in FRESH], stores, size, results)
    except KeyboardInterrupt:
        print("stopped; what was measured so far:")
    except SystemFailed as failed:
        print(f"{failed}; what was measured so far:")
    notes = _notes(size)
    tables = [results_table(results), goals_table(results)] if results else ["No results."]
    report = "\n\n".join(["\n".join(f"- {note}" for note in notes), *tables])
    print(f"\n{report}")
    if arguments.save and results:
        SAVED.mkdir(parents=True, exist_ok=True)
        (SAVED / "versus.md").write_text(f"# Kvorum beside etcd\n\n{report}\n")
        saved = json.dumps({"notes": notes, "rows": results}, indent=1)
        (SAVED / "versus.json").write_text(f"{saved}\n")
        print(f"saved in {SAVED}")
    return 0 if set(results) == set(arguments.rows) else 1


def _arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m kvorum.bench.versus", description=__doc__)
    parser.add_argument("--quick", action="store_true", help="one short round, fewer keys")
    parser.add_argument("--rows", type=_rows, default=ROWS, help=f"of: {','.join(ROWS)}")
    parser.add_argument("--only", action="append", help="use only this store")
    parser.add_argument("--tree", action="append", default=[], metavar="NAME=DIRECTORY")
    parser.add_argument("--rounds", type=int)
    parser.add_argument("--seconds", type=float, help="of each load")
    parser.add_argument("--keys", type=int, help="that the loads use")
    parser.add_argument("--many-keys", type=int, help="for the row keys")
    parser.add_argument("--watch-s", type=float, help="after a kill")
    parser.add_argument("--save", action="store_true", help="into docs/benchmarks/")
    return parser.parse_args()


def _rows(text: str) -> list[str]:
    rows = text.split(",")
    if unknown := set(rows) - set(ROWS):
        raise argparse.ArgumentTypeError(f"no such row: {', '.join(sorted(unknown))}")
    return rows


def _stores(arguments: argparse.Namespace) -> Stores:
    """All stores that are installed; for each other one a hint is printed."""
    stores: Stores = {"kvorum": Kvorum}
    if "secured" in (arguments.only or ()):
        stores["secured"] = SecuredKvorum
    for option in arguments.tree:
        name, _, tree = option.partition("=")
        stores[name] = partial(Kvorum, tree=Path(tree).absolute(), name=name)
    for peer in PEERS:
        if hint := peer.install_hint():
            print(hint)
        else:
            stores[peer.name] = peer
    if missing := set(arguments.only or ()) - set(stores):
        sys.exit(f"there is no store {', '.join(sorted(missing))}, only {', '.join(stores)}")
    return {name: made for name, made in stores.items() if name in (arguments.only or stores)}


def _by_value_size(rows: list[str]) -> list[list[str]]:
    """The rows by size of value: each size gets new stores, without the data of other sizes."""
    sizes = sorted({LOADS[row][2] for row in rows}, key=lambda size: (size != VALUE_BYTES, size))
    return [[row for row in rows if LOADS[row][2] == size] for size in sizes]


def _run_loads(rows: list[str], stores: Stores, size: Size, results: Results) -> None:
    """All rounds of these rows, with one running store of each kind."""
    with ExitStack() as stack:
        running = {name: stack.enter_context(make()) for name, make in stores.items()}
        for name in running:
            _print_result(0, "fill", name, _run_alone(name, running, fill_of(size.keys)))
        for number, row, name in _schedule(rows, list(running), size.rounds):
            if LOADS[row][0] in running[name].ops:
                result = _run_alone(name, running, load_of(row, size))
                _record(results, number, row, name, result)


def _run_alone(name: str, running: Mapping[str, System], load: Load) -> LoadResult:
    """Run a load while no other store does background work."""
    for other, system in running.items():
        if other != name:
            system.wait_until_idle()
    return running[name].run(load)


def _run_fresh(rows: list[str], stores: Stores, size: Size, results: Results) -> None:
    names = [name for name, make in stores.items() if make not in ONLY_LOADS]
    for number, row, name in _schedule(rows, names, size.rounds):
        with stores[name]() as system:
            result = FRESH[row](system, size)
        _record(results, number, row, name, result)


def _schedule(rows: list[str], names: list[str], rounds: int) -> Iterator[tuple[int, str, str]]:
    """Round, row and store; every other round has the stores in reverse order."""
    for number in range(1, rounds + 1):
        for row in rows:
            for name in names if number % 2 else reversed(names):
                yield number, row, name


def _record(results: Results, number: int, row: str, name: str, result: LoadResult) -> None:
    results.setdefault(row, {}).setdefault(name, []).append(result)
    _print_result(number, row, name, result)


def _print_result(number: int, row: str, name: str, result: LoadResult) -> None:
    figures = ", ".join(f"{figure} {value:,.2f}" for figure, value in medians([result]).items())
    print(f"round {number}: {row:<12} {name:<10} {figures}", flush=True)


def _notes(size: Size) -> list[str]:
    """Command, sizes, machine and versions."""
    command = " ".join(["python -m kvorum.bench.versus", *sys.argv[1:]])
    peers = [peer.version() for peer in PEERS if not peer.install_hint()]
    sizes = f"{size.keys:,} keys, {size.many_keys:,} in the row `keys`; loads of {size.seconds:g} s"
    return [
        f"`{command}`",
        f"medians of {size.rounds} rounds; {sizes}; values of 256 bytes if the row names no size",
        *facts(),
        ", ".join([f"kvorum {commit_of(HERE)}", *peers]),
    ]


if __name__ == "__main__":
    sys.exit(main())
