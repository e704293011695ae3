"""Plots the throughput of sharded clusters against their number of nodes."""

from pathlib import Path

import matplotlib as mpl
from matplotlib.axes import Axes
from matplotlib.figure import Figure

from ..scale_out.loads import LOADS, Layout
from ..scale_out.results import Cell, Results, Run

INCHES = (8.0, 4.0)


def draw(results: Results, file: Path) -> None:
    """Save an SVG chart with one panel for the timed results, and one for the modeled ones."""
    mpl.rcParams["svg.hashsalt"] = "kvorum"  # makes the SVG reproducible
    mpl.rcParams["svg.fonttype"] = "none"
    figure = Figure(figsize=INCHES, layout="constrained")
    columns = 2 if results.timed and results.counted else 1
    (panels,) = figure.subplots(1, columns, sharey=True, squeeze=False)
    if results.timed:
        _draw_run(panels[0], results.timed, "Timed, with equal CPU per node")
    if results.counted:
        _draw_run(panels[-1], results.counted, "Modeled from counts")
    panels[0].set_ylabel("throughput relative to three unsharded nodes")
    panels[0].set_ylim(bottom=0)
    figure.legend(*panels[0].get_legend_handles_labels(), loc="outside right upper", frameon=False)
    figure.savefig(file, metadata={"Date": None})


def _draw_run(axes: Axes, run: Run[Cell], title: str) -> None:
    layouts = sorted(each for each in map(Layout.parse, run.layouts) if each.regions == each.nodes)
    nodes = [layout.nodes for layout in layouts]
    for name, load in LOADS.items():
        speedups = [run.speedup(str(layout), name) or float("nan") for layout in layouts]
        axes.plot(nodes, speedups, "o--" if load.is_pipelined else "o-", label=load.title)
    axes.axhline(1, color="black", linewidth=1)
    axes.set_title(title, fontsize=10)
    axes.set_xticks(nodes)
    axes.set_xlabel("nodes, each leading one region")
    axes.grid(visible=True, alpha=0.3)
    axes.spines[["top", "right"]].set_visible(False)
