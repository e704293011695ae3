"""Plots Kvorum's speed relative to etcd, with one bar for each headline."""

from pathlib import Path

from matplotlib.figure import Figure
from matplotlib.patches import Patch

from ..support.svg import save_svg
from .tables import Results, measured_headlines

INCHES_WIDE, INCHES_PER_BAR = 8.0, 0.27
TICKS = [2.0**exponent for exponent in range(-6, 7)]
LABEL_MARGIN = 0.1  # of the range of the bars, on the logarithmic axis
COLORS = {"kvorum": "#2b6cb0", "gateway": "#dd8a1f"}
LABELS = {"kvorum": "Python client", "gateway": "etcd's Go client, through the gateway"}


def draw(results: Results, notes: str, file: Path) -> None:
    """Save an SVG bar chart of Kvorum's speed relative to etcd, with `notes` as its footer.

    Latency ratios are inverted, so that a value above 1 always means that Kvorum is faster.
    """
    measured = list(measured_headlines(results))
    speeds = [
        actual / baseline if headline.metric == "per_s" else baseline / actual
        for headline, actual, baseline in measured
    ]
    figure = Figure(figsize=(INCHES_WIDE, 1.3 + INCHES_PER_BAR * len(speeds)), layout="constrained")
    axes = figure.subplots()
    colors = [COLORS[headline.system] for headline, _, _ in measured]
    bars = axes.barh(range(len(speeds)), [speed - 1 for speed in speeds], left=1, color=colors)
    axes.bar_label(bars, [f"{speed:.2f}" for speed in speeds], padding=3, fontsize=9)
    axes.set_yticks(range(len(speeds)), [headline.title for headline, _, _ in measured], fontsize=9)
    axes.invert_yaxis()
    axes.set_xscale("log")
    axes.set_xticks(TICKS, [f"{tick:g}" for tick in TICKS])
    lowest, highest = min(0.5, *speeds), max(2, *speeds)
    margin = (highest / lowest) ** LABEL_MARGIN
    axes.set_xlim(lowest / margin, highest * margin)
    axes.minorticks_off()
    axes.axvline(1, color="black", linewidth=1)
    axes.set_xlabel("speed relative to etcd (above 1, Kvorum is faster)")
    axes.spines[["top", "right"]].set_visible(False)
    patches = [Patch(color=color, label=LABELS[system]) for system, color in COLORS.items()]
    figure.legend(handles=patches, loc="outside upper right", ncols=2, fontsize=9, frameon=False)
    figure.supxlabel(notes, fontsize=7)
    save_svg(figure, file)
