"""Plots how a put's latency divides into processing steps, with one panel per measured load."""

from collections.abc import Sequence
from itertools import accumulate
from pathlib import Path

import matplotlib as mpl
from matplotlib.axes import Axes
from matplotlib.figure import Figure

from .stages import Profile

INCHES_WIDE = 8.0
INCHES_HIGH = 2.8  # per panel
COLOR, REMAINDER_COLOR = "tab:blue", "lightgrey"


def draw(profiles: Sequence[Profile], notes: str, file: Path) -> None:
    """Plot where a put's latency is spent, and save the chart as SVG with the notes below it."""
    mpl.rcParams["svg.hashsalt"] = "kvorum"  # makes the SVG reproducible
    figure = Figure(figsize=(INCHES_WIDE, INCHES_HIGH * len(profiles)), layout="constrained")
    panels = figure.subplots(len(profiles), 1, squeeze=False)
    for axes, profile in zip(panels[:, 0], profiles, strict=True):
        _panel(axes, profile)
    figure.supxlabel(notes, fontsize=7)
    figure.savefig(file, format="svg", metadata={"Date": None})


def _panel(axes: Axes, profile: Profile) -> None:
    """Draw the time that a put spends in each processing step, as a waterfall chart."""
    names = [stage.name for stage in profile.stages]
    widths = [stage.us for stage in profile.stages]
    starts = [0.0, *accumulate(widths[:-1])]
    colors = [COLOR] * (len(names) - 1) + [REMAINDER_COLOR]
    bars = axes.barh(names, widths, left=starts, color=colors)
    axes.bar_label(bars, [f"{us:,.0f} µs, {us / profile.mean_us:.0%}" for us in widths], padding=3)
    axes.invert_yaxis()
    axes.set_xlim(0, profile.mean_us * 1.25)  # space for the last label
    axes.grid(visible=True, axis="x", alpha=0.3)
    axes.set_title(f"clients: {profile.clients:,}; {profile.per_s:,.0f} puts/s", fontsize=9)
    axes.set_xlabel("µs since the start of the put")
