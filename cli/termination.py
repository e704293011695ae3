"""Lets a long command clean up when it is interrupted, and say how to go on."""

import signal
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from types import FrameType

from ..platforms.signals import raise_terminated, termination_signals
from .output import warn


@contextmanager
def on_termination(handler: Callable[[int, FrameType | None], object]) -> Iterator[None]:
    """Handle the `termination_signals` during the block. Only the main thread receives signals."""
    is_main = threading.current_thread() is threading.main_thread()
    numbers = termination_signals() if is_main else []
    previous = {number: signal.signal(number, handler) for number in numbers}
    try:
        yield
    finally:
        for number, original in previous.items():
            signal.signal(number, original)


@contextmanager
def if_interrupted(advice: str) -> Iterator[None]:
    """Treat SIGTERM and SIGHUP like Ctrl-C, and print `advice` after any of them.

    The advice says what is left, and how to go on. This can also decorate a command.
    """
    with on_termination(raise_terminated):
        try:
            yield
        except KeyboardInterrupt:
            with suppress(OSError):  # the terminal may be gone
                warn(f"interrupted: {advice}")
            raise
