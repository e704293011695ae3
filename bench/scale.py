"""Measures how throughput, p99 latency and memory depend on size and load.

    python -m kvorum.bench.scale [--quick] [--sweeps keys,nodes,uptime] [--hours 1] [--into DIR]

Each sweep varies one parameter: keys, value size, nodes, clients, connections or uptime. All sweeps
take hours. Each one is drawn as SVG and PNG; its figures replace its earlier ones in scale.json and
scale.md.
"""

import argparse
import json
import signal
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from .figures.sweeps import FULL, OPS, QUICK, SWEEPS, Point
from .goals import markdown
from .machine import facts
from .peers.ours import HERE, commit_of
from .peers.systems import SystemFailed

try:
    from .figures.plot import draw
except ModuleNotFoundError as missing:
    if missing.name != "matplotlib":
        raise
    sys.exit("kvorum.bench.scale needs matplotlib: pip install 'kvorum[bench]'")

INTO = HERE / "docs/benchmarks"
FIGURES = "scale.json"

Found = dict[str, list[Point]]
PersistentState = dict[str, dict[str, Any]]
"""By the name of the sweep: its notes and its points."""


def main() -> int:
    """Measure and draw; the exit code is 1 if something was not measured."""
    arguments = _arguments()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the cluster is stopped
    given = {name: getattr(arguments, name) for name in ("seconds", "hours")}
    ranges = QUICK if arguments.quick else FULL
    ranges = ranges._replace(**{name: value for name, value in given.items() if value})
    saved = _read_saved(arguments.into)
    found: Found = {}
    try:
        for name in arguments.sweeps:
            found[name] = []
            for point in SWEEPS[name].points(ranges):
                found[name].append(point)
                print(_summary(SWEEPS[name].label, point), flush=True)
    except (KeyboardInterrupt, SystemFailed) as ended:
        print(f"{ended or 'stopped'}; earlier figures are saved")
    measured = {name: points for name, points in found.items() if points}
    _save(saved, measured, arguments.into)
    return 0 if list(measured) == arguments.sweeps else 1


def _arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m kvorum.bench.scale", description=__doc__)
    parser.add_argument("--quick", action="store_true", help="two short points for each sweep")
    parser.add_argument("--sweeps", type=_sweeps, default=list(SWEEPS), help=",".join(SWEEPS))
    parser.add_argument("--seconds", type=float, help="for each load")
    parser.add_argument("--hours", type=float, help="for the sweep uptime")
    parser.add_argument("--into", type=Path, default=INTO, help="a directory")
    return parser.parse_args()


def _sweeps(text: str) -> list[str]:
    names = text.split(",")
    if unknown := set(names) - set(SWEEPS):
        raise argparse.ArgumentTypeError(f"no such sweep: {', '.join(sorted(unknown))}")
    return names


def _summary(label: str, point: Point) -> str:
    figures = f"{point.put['per_s']:,.0f} puts/s, {point.get['per_s']:,.0f} gets/s"
    return f"{point.x:,.10g} {label}: {figures}, {point.memory_mb:,.0f} MB of memory"


def _read_saved(into: Path) -> PersistentState:
    """The figures of earlier runs; a damaged file is refused before anything is measured."""
    figures = into / FIGURES
    if not figures.exists():
        return {}
    try:
        saved: PersistentState = json.loads(figures.read_text())
        _page(saved)
    except (ValueError, TypeError, KeyError, AttributeError):
        sys.exit(f"{figures} was not saved by bench.scale: move it away, or use another --into")
    return saved


def _save(saved: PersistentState, found: Mapping[str, Sequence[Point]], into: Path) -> None:
    """Save these sweeps with their notes; other sweeps keep their earlier figures."""
    into.mkdir(parents=True, exist_ok=True)
    command = " ".join(["python -m kvorum.bench.scale", *sys.argv[1:]])
    notes = [*facts(), f"kvorum {commit_of(HERE)}", command]
    for name, points in found.items():
        draw(SWEEPS[name], points, "\n".join(notes), into / f"scale-{name}")
        saved[name] = {"notes": notes, "points": [point._asdict() for point in points]}
    (into / FIGURES).write_text(json.dumps(saved, indent=1) + "\n")
    (into / "scale.md").write_text(_page(saved))
    print(f"saved in {into}")


def _page(saved: PersistentState) -> str:
    page = ["# How Kvorum scales"]
    for name in [known for known in SWEEPS if known in saved]:
        label = SWEEPS[name].label
        notes = "\n".join(f"- {note}" for note in saved[name]["notes"])
        points = [Point(**point) for point in saved[name]["points"]]
        page += [f"## By {label}", notes, f"![by {label}](scale-{name}.svg)", _table(label, points)]
    return "\n\n".join(page) + "\n"


def _table(label: str, points: Sequence[Point]) -> str:
    columns = [f"{op}s/s" for op in OPS] + [f"{op} p99 ms" for op in OPS]
    rows = [[label, *columns, "memory of a node, MB", "disk of all nodes, MB"]]
    for point in points:
        x = f"{point.x:,.4g}" if point.x < 1 else f"{point.x:,.10g}"
        throughputs = [f"{getattr(point, op)['per_s']:,.0f}" for op in OPS]
        latencies = [f"{getattr(point, op)['p99_ms']:,.2f}" for op in OPS]
        sizes = [f"{point.memory_mb:,.0f}", f"{point.disk_mb:,.0f}"]
        rows.append([x, *throughputs, *latencies, *sizes])
    return markdown(rows)


if __name__ == "__main__":
    sys.exit(main())
