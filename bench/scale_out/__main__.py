"""Compares sharded clusters of 3, 6 and 9 nodes with three unsharded nodes.

By default it times real processes, which needs an idle machine, and root to give all nodes equal
CPU time. With --counts it counts function calls, messages and syncs in virtual time instead.
"""

import argparse
import platform
import sys
from collections.abc import Sequence
from importlib.util import find_spec
from pathlib import Path
from typing import Any

import msgspec

from ..machine import describe_machine
from ..systems.base import SystemFailed
from ..systems.kvorum import CHECKOUT, git_commit
from . import counted, results, timed
from .loads import LAYOUTS, LOADS, Layout, default_loads, in_running_order
from .results import Counts, Run, Timing


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the benchmark, print its table, and return the exit code."""
    options = _parse(arguments)
    try:
        saved = results.read(options.save) if options.save else results.Results()
    except msgspec.DecodeError as error:
        sys.exit(f"{results.RESULTS} is not a valid results file, so delete it: {error}")
    run: Run[Any] = Run(_notes(options), {})
    if options.counts:
        saved.counted = run
    else:
        saved.timed = run
    measure = _count if options.counts else _time
    for layout in options.layouts:
        loads = in_running_order(options.loads or default_loads(layout))
        try:
            run.layouts[str(layout)] = measure(layout, loads, options)
        except SystemFailed as error:
            sys.exit(f"{layout}: {error}")
        if options.save:  # at once, so that an interrupted run keeps what it has measured
            _save(saved, options.save)
    print(results.throughput_table(run), run.notes, sep="\n\n")
    return 0


def _parse(arguments: Sequence[str] | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m kvorum.bench.scale_out", description=__doc__)
    add = parser.add_argument
    add("layouts", nargs="*", type=_layout, default=LAYOUTS, help="such as 9x36; 3x0 is unsharded")
    add("--loads", nargs="+", choices=LOADS)
    add("--seconds", type=float, default=3, help="how long to time each load")
    add("--slowdown", type=int, default=8, metavar="N", help="give each node 1/N of a core")
    add("--counts", action="store_true", help="count the work instead of timing it")
    add("--operations", type=int, default=counted.OPERATIONS, help="how many to count per load")
    add("--functions", type=int, default=0, metavar="N", help="list the N most called functions")
    add("--save", nargs="?", type=Path, const=CHECKOUT, metavar="CHECKOUT", help="update the docs")
    options = parser.parse_args(arguments)
    if options.seconds <= 0 or options.slowdown < 1:
        parser.error("--seconds and --slowdown must be positive")
    if options.operations < counted.OPERATIONS_MIN:
        parser.error(f"--operations must be at least {counted.OPERATIONS_MIN}")
    if options.save and not (find_spec("matplotlib") and (options.save / results.GUIDE).exists()):
        parser.error("--save needs a checkout, and matplotlib from the `bench` extra")
    if not options.counts and options.slowdown > 1 and not timed.can_limit_cpu(options.slowdown):
        print("Cannot create cgroups, so the nodes will compete for the cores.", file=sys.stderr)
        options.slowdown = 1
    if options.save and not options.counts and options.slowdown == 1:
        parser.error("--save needs equal CPU time per node: run as root, with --slowdown above 1")
    return options


def _layout(text: str) -> Layout:
    try:
        return Layout.parse(text)
    except ValueError:
        message = f"{text} is not NODESxREGIONS, with at least 3 nodes and at most 36 regions"
        raise argparse.ArgumentTypeError(message) from None


def _notes(options: argparse.Namespace) -> str:
    notes = [f"Kvorum {git_commit(CHECKOUT)}"]
    if options.counts:
        notes.append(f"Python {platform.python_version()}")
        notes.append(f"{options.operations:,} operations per figure")
    else:
        notes += describe_machine()
        is_limited = options.slowdown > 1
        notes.append(f"1/{options.slowdown} of a core per node" if is_limited else "no CPU limits")
        notes.append(f"one run of {options.seconds:g} s per figure")
    return "; ".join(notes) + "."


def _count(layout: Layout, loads: list[str], options: argparse.Namespace) -> dict[str, Counts]:
    cells = {}
    with counted.loaded_cluster(layout) as world:
        for name in loads:
            cells[name], profile = counted.measure(world, LOADS[name], options.operations)
            print(layout, name, cells[name], flush=True)
            for where, calls in zip(("node", "client"), profile, strict=True):
                for function, count in calls.most_common(options.functions):
                    print(f"  {where} {count / options.operations:.2f} {function}")
    return cells


def _time(layout: Layout, loads: list[str], options: argparse.Namespace) -> dict[str, Timing]:
    cells = timed.measure(layout, loads, timed.Pace(options.slowdown, options.seconds))
    for name, timing in cells.items():
        print(layout, name, timing, flush=True)
    return cells


def _save(saved: results.Results, checkout: Path) -> None:
    from ..figures.scale_out_plot import draw  # noqa: PLC0415 - matplotlib is optional

    results.save(saved, checkout)
    draw(saved, checkout / results.CHART)


if __name__ == "__main__":
    sys.exit(main())
