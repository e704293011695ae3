"""Turns SIGTERM and Ctrl-C into a graceful stop, for `Queue.work` and `Scheduler.wait`."""

import math
import signal
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from ...concurrency.forks import around_fork, current_process
from ...platforms.clocks import monotonic
from ...platforms.signals import StopRequests

STOP_SIGNALS = signal.SIGTERM, signal.SIGINT

CLEANUP_S = 1.0
"""If a stop takes this much longer than its grace period, the next signal ends the process."""


class _Listener:
    def __init__(self, stop_within: Callable[[float], object], grace: float) -> None:
        self.process = current_process()
        self._stop_within = stop_within
        self._grace = grace
        self._deadline = math.inf
        self._requests = StopRequests()

    def on_signal(self) -> bool:
        """Begin the grace period, or end it. Return False if the stop is stuck."""
        if not self._requests.accept_signal():
            return True
        self._stop_within(self._grace)
        self._deadline = min(self._deadline, monotonic() + self._grace)
        self._grace = 0
        return monotonic() < self._deadline + CLEANUP_S


_listeners: list[_Listener] = []
_replaced_handlers: dict[int, Any] = {}
_forking = threading.local()


def can_handle_signals() -> bool:
    """Return whether `stopping_on_signals` has any effect on this thread."""
    return _is_main_thread() or bool(_replaced_handlers)


@contextmanager
def stopping_on_signals(stop_within: Callable[[float], object], grace: float) -> Iterator[None]:
    """Call `stop_within(grace)` at the first request to stop, and `stop_within(0)` at later ones.

    Python runs signal handlers only on the main thread. On another thread, this therefore has an
    effect only if the main thread has also entered `stopping_on_signals`.
    """
    listener = _Listener(stop_within, grace)
    _listeners.append(listener)
    if _is_main_thread() and not _replaced_handlers:
        _replace_handlers(_on_signal)
    try:
        yield
    finally:
        _listeners.remove(listener)
        if _is_main_thread() and not _listeners:
            _restore_handlers()


def ignore_stop_signals() -> None:
    """Ignore SIGTERM and Ctrl-C in this process. Unlike with SIG_IGN, its children do not."""
    _replace_handlers(lambda *_: None)


def _on_signal(number: int, _frame: object) -> None:
    is_stopping = [each.on_signal() for each in _listeners if each.process.is_current]
    if any(is_stopping):
        return
    _restore_handlers()
    if is_stopping:  # all listeners are stuck, for example because the cluster does not respond
        signal.signal(number, signal.SIG_DFL)
    signal.raise_signal(number)


def _is_main_thread() -> bool:
    return threading.current_thread() is threading.main_thread()


def _replace_handlers(handler: Callable[[int, object], None]) -> None:
    for number in STOP_SIGNALS:
        _replaced_handlers[number] = signal.signal(number, handler) or signal.SIG_DFL


def _restore_handlers() -> None:
    while _replaced_handlers:
        number, handler = _replaced_handlers.popitem()
        signal.signal(number, handler)


# A forked child must not inherit the handlers, or a pool that forks could not terminate it.
# The signals are blocked until they are restored, because Python drops one that arrives sooner.


def _block_signals() -> None:
    signals = STOP_SIGNALS if _replaced_handlers else ()
    _forking.mask = signal.pthread_sigmask(signal.SIG_BLOCK, signals)


def _unblock_signals() -> None:
    mask = vars(_forking).pop("mask", None)
    if mask is not None:  # some servers run only the hook in the child
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)


def _reset_child() -> None:
    _restore_handlers()
    _unblock_signals()


around_fork(before=_block_signals, in_parent=_unblock_signals, in_child=_reset_child)
