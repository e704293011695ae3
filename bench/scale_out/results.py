"""The benchmark's results, and the tables that show them."""

import re
from collections.abc import Mapping
from pathlib import Path
from typing import Generic, TypeVar

import msgspec
from msgspec import Struct

from ..report import markdown
from .loads import LOADS, UNSHARDED, Layout

RESULTS = Path("docs/reference/benchmarks/scale-out.json")
CHART = RESULTS.with_suffix(".svg")
GUIDE = Path("docs/guides/applications/scaling.md")
README = Path("README.md")
README_ROW = "| Nine nodes with a [sharded space]"


class Counts(Struct):
    """The work per operation of the busiest node and of the client, and the modeled throughput."""

    per_s: int
    calls: float
    messages: float
    syncs: float
    client_calls: float


class Timing(Struct):
    """The throughput of real processes, per second of their slowed clocks, and what limited it."""

    per_s: int
    node_cpu: float  # the share of its allowance that the busiest node used
    client_cpu: float  # the share of a core that all clients used


Cell = TypeVar("Cell", Counts, Timing)


class Run(Struct, Generic[Cell]):
    """The results of one command."""

    notes: str
    layouts: dict[str, dict[str, Cell]]  # by the names of the layout and the load

    def speedup(self, layout: str, load: str) -> float | None:
        """Return the throughput relative to unsharded, or None unless both were measured."""
        cell = self.layouts.get(layout, {}).get(load)
        baseline = self.layouts.get(str(UNSHARDED), {}).get(load)
        return cell.per_s / baseline.per_s if cell and baseline and baseline.per_s else None


class Results(Struct):
    """The contents of the results file."""

    timed: Run[Timing] | None = None
    counted: Run[Counts] | None = None


def throughput_table(run: Run[Cell]) -> str:
    """Format the operations per second, and their ratio to those of the unsharded cluster."""
    measured: set[str] = set().union(*run.layouts.values())
    loads: list[str] = [name for name in LOADS if name in measured]
    rows = [["Nodes", "Regions", *(LOADS[name].title for name in loads)]]
    for layout, cells in run.layouts.items():
        row = _layout_cells(layout)
        for load in loads:
            text = f"{cells[load].per_s:,}" if load in cells else ""
            speedup = run.speedup(layout, load)
            if speedup and layout != str(UNSHARDED):
                text += f" ({speedup:.1f})"
            row.append(text)
        rows.append(row)
    return markdown(rows)


def work_table(run: Run[Counts]) -> str:
    """Format the work per put and per get."""
    rows = [["Load", "Nodes", "Regions", "Calls", "Messages", "Syncs", "The client's calls"]]
    for load in ("put", "get"):
        for layout, cells in run.layouts.items():
            if counts := cells.get(load):
                row = [LOADS[load].title, *_layout_cells(layout)]
                row += [f"{counts.calls:.0f}", f"{counts.messages:.2f}", f"{counts.syncs:.3f}"]
                rows.append([*row, f"{counts.client_calls:.0f}"])
    return markdown(rows)


def _layout_cells(name: str) -> list[str]:
    layout = Layout.parse(name)
    return [str(layout.nodes), str(layout.regions or "unsharded")]


def read(checkout: Path) -> Results:
    """Return the saved results, which are empty if there is no file."""
    file = checkout / RESULTS
    return msgspec.json.decode(file.read_bytes(), type=Results) if file.exists() else Results()


def save(results: Results, checkout: Path) -> None:
    """Write the results file, the guide's tables and the README's row."""
    (checkout / RESULTS).write_bytes(msgspec.json.format(msgspec.json.encode(results)) + b"\n")
    blocks = {}
    if results.counted:
        blocks["modeled"] = f"{throughput_table(results.counted)}\n\n{results.counted.notes}"
        blocks["work"] = work_table(results.counted)
        _update_readme(checkout / README, results.counted, "modeled")
    if results.timed:
        blocks["timed"] = f"{throughput_table(results.timed)}\n\n{results.timed.notes}"
        _update_readme(checkout / README, results.timed, "equal CPU per node")
    _replace_blocks(checkout / GUIDE, blocks)


def _replace_blocks(page: Path, blocks: Mapping[str, str]) -> None:
    text = page.read_text()
    for name, block in blocks.items():
        start, end = f"<!-- {name} -->", f"<!-- /{name} -->"
        before, rest = text.split(start)
        _, after = rest.split(end)
        text = f"{before}{start}\n\n{block}\n\n{end}{after}"
    page.write_text(text)


def _update_readme(page: Path, run: Run[Cell], method: str) -> None:
    puts, gets = run.speedup("9x9", "put"), run.speedup("9x9", "get")
    if puts and gets:
        title = f"{README_ROW}({GUIDE}#measurements), relative to three unsharded ({method})"
        row = f"{title} | {puts:.1f} times the puts, {gets:.1f} times the gets | | | |"
        page.write_text(re.sub(re.escape(README_ROW) + ".*", row, page.read_text()))
