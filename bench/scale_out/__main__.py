"""Compares sharded clusters with three unsharded nodes, under light and heavy loads.

It times real processes, which needs an idle machine, and root to give all nodes equal CPU time.
"""

if not __package__:  # run by its path, so that the imports below would fail
    raise SystemExit("run this as `python -m kvorum.bench.scale_out`, after `make env`")

import argparse
import sys
from importlib.util import find_spec
from pathlib import Path

from ..support.machine import describe_machine, git_commit
from ..support.processes import SystemFailed
from ..support.report import RESULTS_DIRECTORY, save_results
from . import timed
from .loads import LAYOUTS, REGIONS_MAX, Layout
from .results import Timing, timings_table
lazy from .chart import draw  # matplotlib is optional

COMMAND = "python -m kvorum.bench.scale_out"
PAGE = "scale-out.md"
CLIENTS = 192, 576, 900


def main() -> None:
    """Run the benchmark and print its results."""
    options = _parse()
    plan = timed.Plan(sorted(options.clients), options.slowdown, options.seconds)
    notes = _notes(plan)
    timings: list[Timing] = []
    for layout in options.layouts:
        try:
            timings += timed.measure(layout, plan)
        except SystemFailed as error:
            sys.exit(f"{layout.title}: {error}")
    report = f"{notes}\n\n{timings_table(timings)}"
    print(report)
    if options.save:
        _save(report, timings, options.save / PAGE)


def _parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog=COMMAND, description=__doc__)
    add = parser.add_argument
    help_text = "nodes and regions, such as 9x36; 3x0 is unsharded, and 3x0x3 three such clusters"
    add("layouts", nargs="*", type=_layout, default=LAYOUTS, help=help_text)
    add("--clients", nargs="+", type=int, default=CLIENTS, help="default: %(default)s")
    add("--slowdown", type=int, default=8, metavar="N", help="give each node 1/N of a core")
    help_text = "how long to time writes, on the slowed clocks; default: one flush interval"
    add("--seconds", type=float, default=timed.FLUSH_S, help=help_text)
    help_text = f"update {PAGE} and its chart; default: in the documentation"
    add("--save", nargs="?", type=Path, const=RESULTS_DIRECTORY, metavar="DIR", help=help_text)
    options = parser.parse_args()
    if min(options.seconds, options.slowdown, *options.clients) <= 0:
        parser.error("--seconds, --slowdown and --clients must be positive")
    if options.save and not (find_spec("matplotlib") and (options.save / PAGE).exists()):
        parser.error(f"--save needs {options.save / PAGE}, and matplotlib from the `bench` extra")
    if options.slowdown > 1 and not timed.can_limit_cpu(options.slowdown):
        parser.error("cannot create cgroups: run as root, or with a core per node and --slowdown 1")
    return options


def _layout(text: str) -> Layout:
    try:
        return Layout.parse(text)
    except ValueError:
        limits = f"at least 3 nodes and at most {REGIONS_MAX} regions"
        raise argparse.ArgumentTypeError(f"{text} is not NODESxREGIONS, with {limits}") from None


def _notes(plan: timed.Plan) -> str:
    command = " ".join([COMMAND, *sys.argv[1:]])
    limit = f"1/{plan.slowdown} of a core per node" if plan.slowdown > 1 else "no CPU limits"
    notes = [f"`{command}`", f"kvorum {git_commit()}; {limit}", *describe_machine()]
    return "\n".join(f"- {note}" for note in notes)


def _save(report: str, timings: list[Timing], page: Path) -> None:
    save_results(page, report)
    draw(timings, page.with_suffix(".svg"))


if __name__ == "__main__":
    main()
