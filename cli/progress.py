"""Progress indicators. They appear on standard error, and only if that is a terminal."""

import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from threading import Event, Thread
from typing import Self

from rich.console import Console
from rich.progress import (
    BarColumn,
    Progress,
    ProgressColumn,
    SpinnerColumn,
    TextColumn,
    TimeElapsedColumn,
    TimeRemainingColumn,
)

from ..client.errors import KvorumError

DETAIL_INTERVAL_S = 0.5


@contextmanager
def spinner(description: str, detail: Callable[[], str] | None = None) -> Iterator[None]:
    """Show a spinner, a description and the elapsed time during the `with` body.

    Another thread keeps calling `detail` for text that follows the description.
    """
    is_done = Event()

    def refresh(read: Callable[[], str]) -> None:
        while not is_done.wait(DETAIL_INTERVAL_S):
            with suppress(KvorumError):  # the spinner works without details
                progress.update(task, description=description + read())

    columns = SpinnerColumn(), TextColumn("{task.description}"), TimeElapsedColumn()
    with _progress(*columns) as progress:
        task = progress.add_task(description, total=None)
        if detail and not progress.disable:
            Thread(target=refresh, args=(detail,), daemon=True).start()
        try:
            yield
        finally:
            is_done.set()


@contextmanager
def status_bar(description: str) -> Iterator[Callable[[str, int, int], None]]:
    """Show a progress bar, and yield a function `update(description, completed, total)`."""
    with _progress(SpinnerColumn(), TextColumn("{task.description}"), BarColumn()) as progress:
        task = progress.add_task(description, total=None)
        yield lambda text, completed, total: progress.update(
            task, description=text, completed=completed, total=total
        )


class KeyCounter:
    """A progress bar that counts keys. Use it as a context manager."""

    def __init__(
        self, total: int | None = None, description: str = "", *, hidden: bool = False
    ) -> None:
        label = [TextColumn(description)] if description else []
        columns = BarColumn(), TextColumn("{task.completed:,} keys"), TimeRemainingColumn()
        self._progress = _progress(*label, *columns, hidden=hidden)
        self._task = self._progress.add_task("", total=total)

    def __enter__(self) -> Self:
        self._progress.__enter__()
        return self

    def __exit__(self, *_: object) -> None:
        self._progress.__exit__(None, None, None)

    def count_in_background(self, count: Callable[[], int]) -> None:
        """Get the total from another thread, since counting a million keys takes a while."""

        def run() -> None:
            with suppress(KvorumError):  # the bar works without a total
                self.set_total(count())

        if not self._progress.disable:
            Thread(target=run, daemon=True).start()

    def set_total(self, total: int) -> None:
        """Set the expected number of keys."""
        self._progress.update(self._task, total=total)

    def advance(self, keys: int) -> None:
        """Advance the progress bar by this number of keys."""
        self._progress.advance(self._task, keys)


def _progress(*columns: ProgressColumn, hidden: bool = False) -> Progress:
    return Progress(
        *columns,
        console=Console(stderr=True),
        disable=hidden or not sys.stderr.isatty(),
        transient=True,
        redirect_stdout=False,  # it may carry a backup
    )
