"""Runs a recipe's background work in tasks or on threads."""

import asyncio
import inspect
import logging
import signal
import threading
import time
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from concurrent.futures import Future
from contextlib import contextmanager, suppress
from contextvars import copy_context
from queue import Empty
from typing import Any

from ...actors.clerk.forks import Process, current_process
from ...actors.clerk.threads import daemon, new_wakeups, park_if_forked

logger = logging.getLogger("kvorum")

_tasks: set[asyncio.Task[None]] = set()
"""Keeps tasks alive, because an event loop holds only weak references."""

_stoppers: list[tuple[Process, Callable[[], bool]]] = []
"""The callbacks of `stopping_on_signals`, each with its process."""

_replaced_handlers: dict[int, Any] = {}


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

    @property
    def has_caller(self) -> bool:
        return asyncio.current_task() in self._running

    def cancel(self) -> None:
        for task in self._running:
            task.cancel()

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
        self._process = current_process()

    def spawn(self, function: Callable[[], None], name: str) -> None:
        def run() -> None:
            try:
                function()
            finally:
                if self._process.is_current:  # a forked child may have inherited a held lock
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

    @property
    def has_caller(self) -> bool:
        return threading.current_thread() in self._running

    def cancel(self) -> None:
        """Do nothing, because a thread cannot be interrupted."""

    @staticmethod
    def call(function: Callable[[], object]) -> None:
        """Call a blocking function, or run a coroutine function on an event loop of its own."""
        if inspect.isawaitable(result := function()):
            asyncio.run(_await(result))


class AsyncWakeups:
    """Wakes waiting tasks. Any thread or signal handler may call `wake`."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._tokens = asyncio.Queue[None]()

    def wake(self, count: int = 1) -> None:
        """End `count` waits, which may be later ones."""
        with suppress(RuntimeError):  # the event loop is closed
            self._loop.call_soon_threadsafe(_top_up, self._tokens, count)

    async def wait(self, timeout: float | None = None) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout):
                await self._tokens.get()


class Wakeups:
    """Wakes waiting threads. Any thread or signal handler may call `wake`."""

    def __init__(self) -> None:
        self._tokens = new_wakeups()

    def wake(self, count: int = 1) -> None:
        """End `count` waits, which may be later ones."""
        _top_up(self._tokens, count)

    def wait(self, timeout: float | None = None) -> None:
        with suppress(Empty):
            self._tokens.get(timeout=timeout)
        park_if_forked()


@contextmanager
def stopping_on_signals(stop: Callable[[], bool]) -> Iterator[None]:
    """Call `stop` on SIGTERM and Ctrl-C, provided that the main thread is in such a block.

    If it returns False, the signal ends the process.
    """
    stopper, is_main = (
        (current_process(), stop),
        threading.current_thread() is threading.main_thread(),
    )
    _stoppers.append(stopper)
    if not (is_main or _replaced_handlers):
        logger.warning("only `work` in the main thread handles signals; use background=True here")
    if is_main and not _replaced_handlers:
        for number in signal.SIGTERM, signal.SIGINT:
            _replaced_handlers[number] = signal.signal(number, _on_signal) or signal.SIG_DFL
    try:
        yield
    finally:
        _stoppers.remove(stopper)
        if is_main and not _stoppers:
            _restore_handlers()


def _on_signal(number: int, _frame: object) -> None:
    is_handled = [stop() for process, stop in _stoppers if process.is_current]
    if not any(is_handled):
        _restore_handlers()
        if is_handled:  # otherwise this may be a child that a job has forked
            signal.signal(number, signal.SIG_DFL)
        signal.raise_signal(number)


def _restore_handlers() -> None:
    while _replaced_handlers:
        signal.signal(*_replaced_handlers.popitem())


def _top_up(tokens: Any, count: int) -> None:  # noqa: ANN401 - either kind of queue
    for _ in range(count - tokens.qsize()):
        tokens.put_nowait(None)


async def _await(awaitable: Awaitable[object]) -> object:
    """Await something. If it is cancelled and the current task is not, that is an error."""
    try:
        return await awaitable
    except asyncio.CancelledError as error:
        if (task := asyncio.current_task()) and task.cancelling():
            raise
        raise RuntimeError("the job has awaited something that was cancelled") from error
