"""Formats results as Markdown, and saves them in the documentation."""

from collections.abc import Iterable, Sequence
from pathlib import Path

from .processes import CHECKOUT

RESULTS_DIRECTORY = CHECKOUT / "docs/reference/benchmarks"
RESULTS_START = "<!-- results -->"
RESULTS_END = "<!-- /results -->"


def markdown(rows: Iterable[Sequence[str]]) -> str:
    """Format rows as an aligned Markdown table. The first row is the header."""
    head, *body = rows
    widths = [max(len(cell) for cell in column) for column in zip(head, *body, strict=True)]
    rule = ["-" * width for width in widths]
    return "\n".join(
        "| " + " | ".join(cell.ljust(width) for cell, width in zip(row, widths, strict=True)) + " |"
        for row in (head, rule, *body)
    )


def save_results(page: Path, results: str) -> None:
    """Replace the marked results in a Markdown page, and keep the text around them."""
    before, rest = page.read_text().split(RESULTS_START)
    _, after = rest.split(RESULTS_END)
    page.write_text(f"{before}{RESULTS_START}\n\n{results}\n\n{RESULTS_END}{after}")
