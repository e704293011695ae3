"""Runs a recipe's background work in tasks or on threads."""

import asyncio
import inspect
import os
import threading
import time
from collections.abc import Awaitable, Callable, Coroutine
from concurrent.futures import Future
from contextvars import copy_context
from typing import Any

from ...actors.clerk.threads import daemon

_tasks: set[asyncio.Task[None]] = set()
"""Keeps tasks alive, because an event loop holds only weak references."""


class AsyncGroup:
    """A set of tasks on the current event loop."""

    def __init__(self) -> None:
        self._running: set[asyncio.Task[Any]] = set()

    def spawn(self, function: Callable[[], Coroutine[Any, Any, None]], name: str) -> None:
        task = asyncio.create_task(function(), name=name)
        for tasks in _tasks, self._running:
            tasks.add(task)
            task.add_done_callback(tasks.discard)

    async def join(self, deadline: float) -> bool:
        """Wait for all tasks except the caller. Return False if the deadline passes first."""
        while others := self._running - {asyncio.current_task()}:
            if time.monotonic() >= deadline:
                return False
            await asyncio.wait(others, timeout=deadline - time.monotonic())
        return True

    @staticmethod
    async def call(function: Callable[[], object]) -> None:
        """Await a coroutine function, or run a blocking function on a thread of its own."""
        future = Future[object]()

        def run() -> None:
            if future.set_running_or_notify_cancel():
                try:
                    future.set_result(function())
                except StopIteration as error:  # which asyncio's futures refuse
                    future.set_exception(RuntimeError(repr(error)))
                except BaseException as error:  # noqa: BLE001 - raised in the task
                    future.set_exception(error)

        if inspect.iscoroutinefunction(function):
            await _await(function())
            return
        threading.Thread(target=copy_context().run, args=(run,), daemon=True).start()
        if inspect.isawaitable(result := await _await(asyncio.wrap_future(future))):
            await _await(result)


class Group:
    """A set of daemon threads."""

    def __init__(self) -> None:
        self._running: set[threading.Thread] = set()
        self._changed = threading.Condition()
        self._process = os.getpid()

    def spawn(self, function: Callable[[], None], name: str) -> None:
        def run() -> None:
            try:
                function()
            finally:
                if self._process == os.getpid():  # a forked child may have inherited a held lock
                    with self._changed:
                        self._running.discard(thread)
                        self._changed.notify_all()

        thread = daemon(run, name)
        with self._changed:
            thread.start()
            self._running.add(thread)

    def join(self, deadline: float) -> bool:
        """Wait for all threads except the caller. Return False if the deadline passes first."""
        timeout = min(deadline - time.monotonic(), threading.TIMEOUT_MAX / 2)
        with self._changed:
            return self._changed.wait_for(
                lambda: self._running <= {threading.current_thread()}, timeout
            )

    @staticmethod
    def call(function: Callable[[], object]) -> None:
        """Call a blocking function, or run a coroutine function on an event loop of its own."""
        if inspect.isawaitable(result := function()):
            asyncio.run(_await(result))


async def _await(awaitable: Awaitable[object]) -> object:
    """Await something. If it is cancelled and the current task is not, that is an error."""
    try:
        return await awaitable
    except asyncio.CancelledError as error:
        if (task := asyncio.current_task()) and task.cancelling():
            raise
        raise RuntimeError("the job has awaited something that was cancelled") from error
