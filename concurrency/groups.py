"""Runs a recipe's background work in tasks or on threads."""

import asyncio
import math
import threading
from collections.abc import Callable, Coroutine
from contextlib import suppress
from functools import partial
from typing import Any

from ..platforms import monotonic
from .tasks import start_task
from .threads import new_wakeups, park_if_forked, start_thread, wait_for_wakeup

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


class AsyncWakeups:
    """Wakes waiting tasks. Any thread or signal handler may call `wake`."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._tokens = asyncio.Queue[None]()

    def wake(self, count: int = 1) -> None:
        """End `count` waits, which may be later ones."""
        with suppress(RuntimeError):  # the event loop is closed
            self._loop.call_soon_threadsafe(_top_up, self._tokens, count)

    async def wait(self, timeout: float = math.inf) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(_as_timeout(timeout)):
                await self._tokens.get()


class Wakeups:
    """Wakes waiting threads. Any thread or signal handler may call `wake`."""

    def __init__(self) -> None:
        self._tokens = new_wakeups()

    def wake(self, count: int = 1) -> None:
        """End `count` waits, which may be later ones."""
        _top_up(self._tokens, count)

    def wait(self, timeout: float = math.inf) -> None:
        wait_for_wakeup(self._tokens, _as_timeout(timeout))


class AsyncMailbox:
    """Passes messages from any thread to one task."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._messages = asyncio.Queue[object]()

    def put(self, message: object) -> None:
        with suppress(RuntimeError):  # the event loop is closed
            self._loop.call_soon_threadsafe(self._messages.put_nowait, message)

    async def get(self) -> object:
        return await self._messages.get()


class Mailbox:
    """Passes messages from any thread to one thread."""

    def __init__(self) -> None:
        self._messages: Any = new_wakeups()

    def put(self, message: object) -> None:
        self._messages.put(message)

    def get(self) -> object:
        message = self._messages.get()
        park_if_forked()
        return message


def _top_up(tokens: Any, count: int) -> None:  # noqa: ANN401 - either kind of queue
    for _ in range(count - tokens.qsize()):
        tokens.put_nowait(None)


def _as_timeout(seconds: float) -> float | None:
    return None if seconds > threading.TIMEOUT_MAX / 2 else max(seconds, 0)
