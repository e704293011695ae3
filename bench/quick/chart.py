"""Plots the table of `make bench`."""

from collections.abc import Mapping
from math import ceil
from pathlib import Path

from matplotlib.figure import Figure

from ..support.svg import save_svg

INCHES = (9.0, 4.5)
COLUMNS = 2
COLORS = "#2b6cb0", "#a0aec0"


def draw(rows: Mapping[str, Mapping[str, float]], notes: str, file: Path) -> None:
    """Save an SVG chart with one panel for each row, and one bar in it for each system."""
    figure = Figure(figsize=INCHES, layout="constrained")
    for number, (title, by_system) in enumerate(rows.items(), 1):
        axes = figure.add_subplot(ceil(len(rows) / COLUMNS), COLUMNS, number)
        bars = axes.barh(list(by_system), list(by_system.values()), color=COLORS)
        axes.bar_label(bars, fmt="{:,g}", padding=3)
        axes.set_title(title, fontsize=10, loc="left")
        axes.set_xticks([])
        axes.margins(x=0.2)
        axes.invert_yaxis()
        axes.spines[["top", "right", "bottom"]].set_visible(False)
    figure.supxlabel(notes, fontsize=7)
    save_svg(figure, file)
