"""Lets a long disk operation tell its thread's watchdog that it is not hung."""

from collections.abc import Callable
from contextvars import ContextVar

_listener = ContextVar[Callable[[], None] | None]("progress listener", default=None)


def set_progress_listener(listener: Callable[[], None] | None) -> None:
    """Choose the function that is told about the calling thread's progress."""
    _listener.set(listener)


def report_progress() -> None:
    """Report that the calling thread has finished a part of its disk operation."""
    if listener := _listener.get():
        listener()
