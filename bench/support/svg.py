"""Saves a chart."""

from pathlib import Path

import matplotlib as mpl
from matplotlib.figure import Figure


def save_svg(figure: Figure, file: Path) -> None:
    """Save a figure with selectable text. Equal figures give equal files."""
    with mpl.rc_context({"svg.hashsalt": "kvorum", "svg.fonttype": "none"}):
        figure.savefig(file, format="svg", metadata={"Date": None})
