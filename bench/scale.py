"""Measures how throughput, p99 latency and memory scale with data size and load.

    python -m kvorum.bench.scale [--quick] [--sweeps keys,nodes,uptime] [--hours 1] [--into DIR]

Each sweep varies one parameter: keys, value size, nodes, clients, connections or uptime. Running
all sweeps takes hours. Each is plotted as SVG and PNG, and replaces its previous results in
scale.json and scale.md.
"""

import argparse
import json
import signal
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from .figures.sweeps import FULL, OPS, QUICK, SWEEPS, Point
from .machine import describe_machine
from .report import markdown
from .systems.base import SystemFailed
from .systems.kvorum import CHECKOUT, git_commit

try:
    from .figures.plot import draw
except ModuleNotFoundError as missing:
    if missing.name != "matplotlib":
        raise
    sys.exit("kvorum.bench.scale needs matplotlib: pip install 'kvorum[bench]'")

OUTPUT_DIRECTORY = CHECKOUT / "docs/reference/benchmarks"
RESULTS_FILE = "scale.json"

Results = dict[str, list[Point]]
SavedSweeps = dict[str, dict[str, Any]]
"""Maps each sweep's name to its notes and data points."""


def main() -> int:
    """Run the scaling benchmarks and plot them. Returns 1 if one of them produced no results."""
    arguments = _arguments()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the cluster is stopped
    overrides = {name: getattr(arguments, name) for name in ("seconds", "hours")}
    ranges = QUICK if arguments.quick else FULL
    ranges = ranges._replace(**{name: value for name, value in overrides.items() if value})
    saved = _read_saved(arguments.into)
    results: Results = {}
    try:
        for name in arguments.sweeps:
            results[name] = []
            for point in SWEEPS[name].points(ranges):
                results[name].append(point)
                print(_summary(SWEEPS[name].label, point), flush=True)
    except (KeyboardInterrupt, SystemFailed) as error:
        print(f"{str(error) or 'stopped'}; saving partial results")
    measured = {name: points for name, points in results.items() if points}
    _save(saved, measured, arguments.into)
    return 0 if list(measured) == arguments.sweeps else 1


def _arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m kvorum.bench.scale", description=__doc__)
    parser.add_argument("--quick", action="store_true", help="two short points for each sweep")
    parser.add_argument("--sweeps", type=_sweeps, default=list(SWEEPS), help=",".join(SWEEPS))
    parser.add_argument("--seconds", type=float, help="duration of each load")
    parser.add_argument("--hours", type=float, help="duration of the uptime sweep")
    parser.add_argument("--into", type=Path, default=OUTPUT_DIRECTORY, help="output directory")
    return parser.parse_args()


def _sweeps(text: str) -> list[str]:
    names = text.split(",")
    if unknown := set(names) - set(SWEEPS):
        raise argparse.ArgumentTypeError(f"unknown benchmark: {', '.join(sorted(unknown))}")
    return names


def _summary(label: str, point: Point) -> str:
    figures = f"{point.put['per_s']:,.0f} puts/s, {point.get['per_s']:,.0f} gets/s"
    return f"{point.x:,.10g} {label}: {figures}, {point.memory_mb:,.0f} MB of memory"


def _read_saved(into: Path) -> SavedSweeps:
    """Load the results of earlier runs. Exit if the file is damaged, before measuring anything."""
    figures = into / RESULTS_FILE
    if not figures.exists():
        return {}
    try:
        saved: SavedSweeps = json.loads(figures.read_text())
        _page(saved)
    except (ValueError, TypeError, KeyError, AttributeError):
        sys.exit(f"{figures} is not a valid results file; remove it or change --into")
    return saved


def _save(saved: SavedSweeps, results: Mapping[str, Sequence[Point]], into: Path) -> None:
    """Plot the new `results`, merge them with the earlier ones in `saved`, and write the files."""
    into.mkdir(parents=True, exist_ok=True)
    command = " ".join(["python -m kvorum.bench.scale", *sys.argv[1:]])
    notes = [*describe_machine(), f"kvorum {git_commit(CHECKOUT)}", command]
    for name, points in results.items():
        draw(SWEEPS[name], points, "\n".join(notes), into / f"scale-{name}")
        saved[name] = {"notes": notes, "points": [point._asdict() for point in points]}
    (into / RESULTS_FILE).write_text(json.dumps(saved, indent=1) + "\n")
    (into / "scale.md").write_text(_page(saved))
    print(f"saved in {into}")


def _page(saved: SavedSweeps) -> str:
    page = ["# How Kvorum scales"]
    for name in [sweep for sweep in SWEEPS if sweep in saved]:
        label = SWEEPS[name].label
        notes = "\n".join(f"- {note}" for note in saved[name]["notes"])
        points = [Point(**point) for point in saved[name]["points"]]
        page += [f"## By {label}", notes, f"![by {label}](scale-{name}.svg)", _table(label, points)]
    return "\n\n".join(page) + "\n"


def _table(label: str, points: Sequence[Point]) -> str:
    columns = [f"{op}s/s" for op in OPS] + [f"{op} p99 ms" for op in OPS]
    rows = [[label, *columns, "memory per node, MB", "total disk, MB"]]
    for point in points:
        x = f"{point.x:,.4g}" if point.x < 1 else f"{point.x:,.10g}"
        throughputs = [f"{getattr(point, op)['per_s']:,.0f}" for op in OPS]
        latencies = [f"{getattr(point, op)['p99_ms']:,.2f}" for op in OPS]
        sizes = [f"{point.memory_mb:,.0f}", f"{point.disk_mb:,.0f}"]
        rows.append([x, *throughputs, *latencies, *sizes])
    return markdown(rows)


if __name__ == "__main__":
    sys.exit(main())
