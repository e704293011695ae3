"""Shows on a terminal what a command waits for, and for how long."""

import sys
from collections.abc import Iterator
from contextlib import contextmanager

from rich.console import Console
from rich.progress import Progress, SpinnerColumn, TextColumn, TimeElapsedColumn


@contextmanager
def waiting_for(what: str) -> Iterator[None]:
    """Show this sentence while the block runs; the line is gone when it ends."""
    columns = SpinnerColumn(), TextColumn("{task.description}"), TimeElapsedColumn()
    console, is_quiet = Console(stderr=True), not sys.stderr.isatty()
    with Progress(*columns, console=console, disable=is_quiet, transient=True) as progress:
        progress.add_task(what, total=None)
        yield
