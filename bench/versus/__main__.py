"""Compares Kvorum with etcd, using the same workloads on the same machine.

    python -m kvorum.bench.versus [--quick] [--rows put-1000,get-1,gap] [--save]

One system runs at a time, and the others are paused meanwhile. Each round runs every workload (one
table row) on every system, and the tables show the medians over the rounds. The `keys`, `gap` and
`idle` workloads start a fresh cluster each time.
"""

if not __package__:  # run by its path, so that the imports below would fail
    raise SystemExit("run this as `python -m kvorum.bench.versus`, after `make env`")

import argparse
import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from ...loadgen.measurements import LoadResult
from ...platforms.descriptors import descriptor_limit, raise_descriptor_limit
from ...platforms.signals import raise_on_termination
from ..support.machine import describe_machine, git_commit
from ..support.processes import SystemFailed
from ..support.report import RESULTS_DIRECTORY, save_results
from ..support.systems.base import VALUE_BYTES, Load, System
from ..support.systems.etcd import Etcd, PlainEtcd
from ..support.systems.gateway import EtcdGateway
from ..support.systems.kvorum import Kvorum
from ..support.turns import Turns
from .tables import HEADLINES, Results, medians, results_table, summary_table
from .workloads import FRESH_ROWS, FULL, LOADS, QUICK, WRITE_FACTOR, Size, fill_load, row_load
lazy from .chart import draw  # matplotlib is optional

OTHER_SYSTEMS = (Etcd, PlainEtcd, EtcdGateway)
PAGE = RESULTS_DIRECTORY / "versus.md"
ROWS = [*LOADS, *FRESH_ROWS]

DESCRIPTORS_PER_CONNECTION = 6
"""A clerk uses about five, because it connects to several nodes while it looks for the leader."""

Systems = dict[str, Callable[[], System]]


def main() -> int:
    """Compare Kvorum with etcd and print tables. Returns 1 if a result is missing."""
    arguments = _arguments()
    size = QUICK if arguments.quick else FULL
    size = size._replace(
        **{name: value for name, value in vars(arguments).items() if name in Size._fields and value}
    )
    raise_on_termination()  # so that all systems are stopped
    systems = _systems(arguments)
    results: Results = {}
    if arguments.summary:
        arguments.rows = [
            row for row in arguments.rows if row == "idle" or _has_headline(row, "etcd")
        ]
    loads = _within_descriptor_limit([row for row in arguments.rows if row in LOADS], size)
    try:
        for rows in _by_value_size(loads):
            _run_loads(rows, systems, size, results, only_summary=arguments.summary)
        _run_fresh_rows(
            [row for row in arguments.rows if row in FRESH_ROWS], systems, size, results
        )
    except KeyboardInterrupt:
        print("stopped; partial results:")
    except SystemFailed as error:
        print(f"{error}; partial results:")
    notes = _notes(size, results)
    tables = [results_table(results), summary_table(results)] if results else ["No results."]
    report = "\n\n".join(["\n".join(f"- {note}" for note in notes), *tables])
    print(f"\n{report}")
    if arguments.save and results:
        _save(report, notes, results)
    return 0 if set(results) == set(arguments.rows) else 1


def _save(report: str, notes: list[str], results: Results) -> None:
    save_results(PAGE, report)
    try:
        draw(results, "\n".join(notes[2:]), PAGE.with_suffix(".svg"))
    except ModuleNotFoundError:
        print("the chart needs matplotlib: pip install 'kvorum[bench]'")
    print(f"saved in {PAGE}")


def _arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m kvorum.bench.versus", description=__doc__)
    parser.add_argument("--quick", action="store_true", help="one short round, fewer keys")
    parser.add_argument("--rows", type=_rows, default=ROWS, help=f"any of: {','.join(ROWS)}")
    parser.add_argument(
        "--summary", action="store_true", help="only the summary's loads, and `idle`"
    )
    parser.add_argument("--only", action="append", help="run only this system; can be repeated")
    parser.add_argument(
        "--tree",
        action="append",
        default=[],
        metavar="NAME=DIRECTORY",
        help="also run another Kvorum checkout",
    )
    parser.add_argument("--rounds", type=int, help="number of rounds")
    parser.add_argument("--seconds", type=float, help="duration of each load")
    parser.add_argument("--keys", type=int, help="number of keys in each load")
    parser.add_argument("--many-keys", type=int, help="number of keys in the `keys` row")
    parser.add_argument("--watch-s", type=float, help="seconds to measure after a kill, or idle")
    parser.add_argument(
        "--save", action="store_true", help="write results to docs/reference/benchmarks/"
    )
    return parser.parse_args()


def _rows(text: str) -> list[str]:
    rows = text.split(",")
    if unknown := set(rows) - set(ROWS):
        raise argparse.ArgumentTypeError(f"unknown workload: {', '.join(sorted(unknown))}")
    return rows


def _systems(arguments: argparse.Namespace) -> Systems:
    """Return a factory for each selected system, and print a hint for each missing one."""
    systems: Systems = {"kvorum": Kvorum}
    for option in arguments.tree:
        name, _, tree = option.partition("=")
        systems[name] = partial(Kvorum, tree=Path(tree).absolute(), name=name)
    for system in OTHER_SYSTEMS:
        if hint := system.install_hint():
            print(hint)
        else:
            systems[system.name] = system
    if missing := set(arguments.only or ()) - set(systems):
        sys.exit(f"unknown system {', '.join(sorted(missing))}; available: {', '.join(systems)}")
    return {
        name: factory for name, factory in systems.items() if name in (arguments.only or systems)
    }


def _within_descriptor_limit(rows: list[str], size: Size) -> list[str]:
    """Raise the limit on open files for all systems, and leave out the rows that need more."""
    raise_descriptor_limit()
    limit = descriptor_limit()
    possible = []
    for row in rows:
        needed = DESCRIPTORS_PER_CONNECTION * row_load(row, size).conns
        if needed <= limit:
            possible.append(row)
        else:
            print(
                f"skipping {row}: it needs {needed:,} open files, but the limit cannot be raised"
                f" above {limit:,}; raise the hard limit (`ulimit -Hn`)"
            )
    return possible


def _by_value_size(rows: list[str]) -> list[list[str]]:
    """Group workload names by the size of the values that each workload uses."""
    sizes = sorted(
        {LOADS[row].value_bytes for row in rows}, key=lambda size: (size != VALUE_BYTES, size)
    )
    return [[row for row in rows if LOADS[row].value_bytes == size] for size in sizes]


def _has_headline(row: str, system: str) -> bool:
    return row in LOADS and any(
        headline.row == row and system in (headline.system, Etcd.name) for headline in HEADLINES
    )


def _run_loads(
    rows: list[str], systems: Systems, size: Size, results: Results, *, only_summary: bool
) -> None:
    with ExitStack() as stack:
        running = {name: stack.enter_context(factory()) for name, factory in systems.items()}
        turns = stack.enter_context(Turns())
        for name, system in running.items():
            turns.add(name, system.pids())
        for name in running:
            _print_result(0, "fill", name, _run_alone(name, running, turns, fill_load(size.keys)))
        for number, row, name in _schedule(rows, list(running), size.rounds):
            load = row_load(row, size)
            if running[name].supports(load) and (not only_summary or _has_headline(row, name)):
                result = _run_alone(name, running, turns, load)
                _record(results, number, row, name, result)


def _run_alone(name: str, running: Mapping[str, System], turns: Turns, load: Load) -> LoadResult:
    """Benchmark one system, once the others have finished their flushes and are paused."""
    for other, system in running.items():
        if other != name:
            system.wait_until_idle()
    turns.give_to(name)
    return running[name].run(load)


def _run_fresh_rows(rows: list[str], systems: Systems, size: Size, results: Results) -> None:
    names = [name for name in systems if name != EtcdGateway.name]
    for number, row, name in _schedule(rows, names, size.rounds):
        with systems[name]() as system:
            result = FRESH_ROWS[row](system, size)
        _record(results, number, row, name, result)


def _schedule(rows: list[str], names: list[str], rounds: int) -> Iterator[tuple[int, str, str]]:
    """Yield (repetition, workload, system) in run order, alternating the order of the systems."""
    for number in range(1, rounds + 1):
        for row in rows:
            for name in names if number % 2 else reversed(names):
                yield number, row, name


def _record(results: Results, number: int, row: str, name: str, result: LoadResult) -> None:
    results.setdefault(row, {}).setdefault(name, []).append(result)
    _print_result(number, row, name, result)


def _print_result(number: int, row: str, name: str, result: LoadResult) -> None:
    figures = ", ".join(f"{figure} {value:,.2f}" for figure, value in medians([result]).items())
    print(f"round {number}: {row:<14} {name:<10} {figures}", flush=True)


def _notes(size: Size, results: Results) -> list[str]:
    """Return the report's footnotes: command line, workload sizes, machine and versions."""
    command = " ".join(["python -m kvorum.bench.versus", *sys.argv[1:]])
    measured = {name for by_system in results.values() for name in by_system}
    versions = sorted({system.version() for system in OTHER_SYSTEMS if system.name in measured})
    sizes = f"{size.keys:,} keys, {size.many_keys:,} in the `keys` row"
    sizes += f"; {size.seconds:g} s per load, and {WRITE_FACTOR * size.seconds:g} s for writes"
    return [
        f"`{command}`",
        f"medians of {size.rounds} rounds; {sizes}; 256-byte values unless the row names a size",
        *describe_machine(),
        ", ".join([f"kvorum {git_commit()}", *versions]),
    ]


if __name__ == "__main__":
    sys.exit(main())
