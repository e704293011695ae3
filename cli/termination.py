"""Lets a long command clean up when it is interrupted, and say how to go on."""

import signal
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, suppress
from types import FrameType

from ..platforms.signals import Terminated, raise_terminated, termination_signals
from .output import warn

REPEAT_S = 0.25
"""Signals this close together count as one. `timeout` signals its child, and then its group."""

Handler = Callable[[int, FrameType | None], object]


@contextmanager
def on_termination(handler: Handler) -> Iterator[None]:
    """Handle the `termination_signals` during the block."""
    with _handling(termination_signals(), handler):
        yield


def merging_repeated_signals() -> AbstractContextManager[None]:
    """Raise `KeyboardInterrupt` or `Terminated` during the block, once for each request to stop.

    SIGHUP counts only as the first signal, because both the shell and the kernel report a closed
    terminal, and any time may pass between the two.
    """
    raised_at: float | None = None

    def interrupt(number: int, _frame: FrameType | None) -> None:
        nonlocal raised_at
        now = time.monotonic()
        if raised_at is not None and (number == signal.SIGHUP or now - raised_at < REPEAT_S):
            return
        raised_at = now
        raise KeyboardInterrupt if number == signal.SIGINT else Terminated

    numbers = termination_signals()
    if signal.getsignal(signal.SIGINT) is signal.default_int_handler:  # `&` may have ignored it
        numbers.append(signal.SIGINT)
    return _handling(numbers, interrupt)


@contextmanager
def _handling(numbers: Sequence[signal.Signals], handler: Handler) -> Iterator[None]:
    is_main = threading.current_thread() is threading.main_thread()  # no other receives signals
    previous = {number: signal.signal(number, handler) for number in numbers if is_main}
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
