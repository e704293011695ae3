"""Lets a loop on a task or a thread wait for other threads, and for signal handlers."""

import asyncio
import math
import threading
from contextlib import suppress
from typing import Any

from ..concurrency.threads import new_wakeups, park_if_forked, wait_for_wakeup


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
