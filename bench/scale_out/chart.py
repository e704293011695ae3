"""Plots latency against throughput for each layout of nodes and regions."""

from collections.abc import Sequence
from pathlib import Path

from matplotlib.axes import Axes
from matplotlib.figure import Figure

from ..support.svg import save_svg
from .loads import LOADS
from .results import Timing

PANEL_INCHES = 4.5


def draw(timings: Sequence[Timing], file: Path) -> None:
    """Save an SVG chart with one panel for each load, and one line in it for each layout."""
    figure = Figure(figsize=(PANEL_INCHES * len(LOADS), PANEL_INCHES), layout="constrained")
    (panels,) = figure.subplots(1, len(LOADS), squeeze=False)
    for axes, load in zip(panels, LOADS, strict=True):
        axes.set_title(f"{LOADS[load].title}, by concurrent requests", fontsize=10)
        _draw_load(axes, [timing for timing in timings if timing.load == load])
    lines, labels = panels[0].get_legend_handles_labels()
    figure.legend(lines, labels, loc="outside lower center", ncols=2, frameon=False)
    save_svg(figure, file)


def _draw_load(axes: Axes, timings: Sequence[Timing]) -> None:
    for layout in dict.fromkeys(timing.layout for timing in timings):
        line = [timing for timing in timings if timing.layout == layout]
        rates = [timing.per_s for timing in line]
        latencies = [timing.p50_ms for timing in line]
        axes.plot(rates, latencies, "o--" if layout.clusters > 1 else "o-", label=layout.title)
    last_line = [timing for timing in timings if timing.layout == timings[-1].layout]
    for timing in last_line:  # labels on every line would overlap
        point = timing.per_s, timing.p50_ms
        axes.annotate(str(timing.clients), point, (5, -3), textcoords="offset points", fontsize=8)
    axes.set_xlabel("operations per second")
    axes.locator_params(axis="x", nbins=5)
    axes.set_ylabel("median latency, ms")
    axes.set_xlim(0, 1.1 * axes.get_xlim()[1])
    axes.set_ylim(bottom=0)
    axes.grid(visible=True, alpha=0.3)
    axes.spines[["top", "right"]].set_visible(False)
