"""Lets a long command clean up when it is interrupted, and say how to go on."""

import signal
import threading
from collections.abc import Callable, Coroutine, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from types import FrameType
from typing import Any
lazy import asyncio

from ..platforms.signals import StopRequests, Terminated, stop_signals, termination_signals
from .output import warn

Handler = Callable[[int, FrameType | None], object]


@contextmanager
def on_termination(handler: Handler) -> Iterator[None]:
    """Handle the `termination_signals` during the block."""
    with _handling(termination_signals(), handler):
        yield


@contextmanager
def merging_repeated_signals() -> Iterator[None]:
    """Raise `KeyboardInterrupt` or `Terminated` during the block, once for each request to stop.

    SIGHUP counts only as the first signal, because both the shell and the kernel report a closed
    terminal, and any time may pass between the two.
    """
    requests = StopRequests()

    def interrupt(number: int, _frame: FrameType | None) -> None:
        if requests.count and number == signal.SIGHUP:
            return
        if requests.accept_signal():
            raise KeyboardInterrupt if number == signal.SIGINT else Terminated

    with _handling(_interrupting_signals(), interrupt):
        yield


@contextmanager
def finishing_early() -> Iterator[Callable[[], bool]]:
    """Yield a function that says whether the block has been asked to stop.

    The block can then end its work in an orderly way. A second request raises `KeyboardInterrupt`.
    """
    requests = StopRequests()

    def count(number: int, _frame: FrameType | None) -> None:
        is_repeated_hangup = requests.count and number == signal.SIGHUP
        if not is_repeated_hangup and requests.accept_signal() and requests.count > 1:
            raise KeyboardInterrupt

    with _handling(stop_signals(), count):
        yield lambda: requests.count > 0


@contextmanager
def postponing_signals() -> Iterator[Callable[[], None]]:
    """Hold back Ctrl-C and termination until the block ends, or calls the function that it gets.

    Unlike a signal mask, this does not affect the programs that the block starts.
    """
    received: list[int] = []

    def deliver() -> None:
        if received:
            signal.raise_signal(received[0])

    with ExitStack() as stack:
        stack.callback(deliver)
        stack.enter_context(
            _handling(_interrupting_signals(), lambda number, _: received.append(number))
        )
        yield stack.close


def _interrupting_signals() -> list[signal.Signals]:
    is_ctrl_c_ignored = signal.getsignal(signal.SIGINT) is signal.SIG_IGN  # as after a script's `&`
    return termination_signals() if is_ctrl_c_ignored else stop_signals()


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
    with merging_repeated_signals():
        try:
            yield
        except KeyboardInterrupt:
            with suppress(OSError):  # the terminal may be gone
                warn(f"interrupted: {advice}")
            raise


def run_cancellable[T](coroutine: Coroutine[Any, Any, T]) -> T:
    """Like `asyncio.run`, for a command that uses `if_interrupted`.

    Each request to stop, as `StopRequests` counts them, cancels the task. `KeyboardInterrupt` is
    raised only once the task has ended. If it were raised inside the task, it could leave a ZeroMQ
    socket open, which would block the exit.

    The threads that the task has started are not interrupted. This waits for them, unless another
    request to stop arrives meanwhile.
    """
    handlers: dict[int, Any] = {each: signal.getsignal(each) for each in _interrupting_signals()}
    interrupts: list[KeyboardInterrupt] = []

    def cancel(number: int, frame: FrameType | None) -> None:
        try:
            handlers[number](number, frame)  # raises unless the signal is only a repeat
        except KeyboardInterrupt as interrupt:
            interrupts.append(interrupt)
            loop.call_soon_threadsafe(task.cancel)

    with asyncio.Runner() as runner:
        loop = runner.get_loop()
        task = loop.create_task(coroutine)
        try:
            with _handling(_interrupting_signals(), cancel):
                return loop.run_until_complete(task)
        finally:
            if interrupts:  # even if the task has finished before it could be cancelled
                raise interrupts[0]
