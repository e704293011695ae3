"""Runs background work in tasks or on threads, and waits for it to finish."""

import asyncio
import threading
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any

from ..platforms.clocks import monotonic
from .tasks import start_task
from .threads import start_thread

SIGNAL_POLL_S = 0.5
"""The longest that `join` sleeps at a time.

The kernel may deliver a signal to any thread, but Python handles it only when the main one wakes.
"""


class AsyncGroup:
    """A set of tasks on the current event loop."""

    def __init__(self) -> None:
        self._running: set[asyncio.Task[Any]] = set()

    def spawn(self, function: Callable[[], Coroutine[Any, Any, None]], name: str) -> None:
        task = start_task(function, name)
        self._running.add(task)
        task.add_done_callback(self._running.discard)

    async def join(self, deadline: float) -> bool:
        """Wait for all tasks except the caller. Return False if the deadline passes first."""
        while others := self._running - {asyncio.current_task()}:
            if monotonic() >= deadline:
                return False
            await asyncio.wait(others, timeout=min(deadline - monotonic(), SIGNAL_POLL_S))
        return True


class Group:
    """A set of daemon threads. A signal handler may interrupt its methods, and call them."""

    def __init__(self) -> None:
        self._running: set[_GroupThread] = set()

    def spawn(self, function: Callable[[], None], name: str) -> None:
        thread = _GroupThread()
        start_thread(partial(thread.run, function), name)
        self._running.add(thread)
        self._forget_finished()

    def join(self, deadline: float) -> bool:
        """Wait for all threads except the caller. Return False if the deadline passes first."""
        while True:
            self._forget_finished()
            others = [each for each in self._running.copy() if not each.is_current]
            if not others:
                return True
            seconds = deadline - monotonic()
            if seconds <= 0:
                return False
            others[0].wait(min(seconds, SIGNAL_POLL_S))

    def _forget_finished(self) -> None:
        self._running.difference_update([each for each in self._running.copy() if each.is_finished])


class _GroupThread:
    def __init__(self) -> None:
        self.is_finished = False
        self._thread: threading.Thread | None = None
        self._finished = threading.Lock()
        self._finished.acquire()

    @property
    def is_current(self) -> bool:
        return self._thread is threading.current_thread()

    def run(self, function: Callable[[], None]) -> None:
        self._thread = threading.current_thread()
        try:
            function()
        finally:
            self._thread = None
            self.is_finished = True
            self._finished.release()

    def wait(self, timeout: float) -> None:
        if self._finished.acquire(timeout=timeout):
            self._finished.release()
