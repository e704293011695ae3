"""Runners that call a function in this process. They can cancel a coroutine, but not a thread."""

import asyncio
import inspect
import threading
from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from contextlib import suppress
from contextvars import copy_context
from functools import partial

from ...concurrency.forks import current_process
from ...concurrency.tasks import start_task
from .calls import CANCELLED, Call, Failure, NoThread
from .stacks import Frame, coroutine_stack, thread_stack


class AsyncInlineRunner:
    """Awaits a coroutine function, or runs a blocking function on a thread.

    Attributes:
        is_ready: False after a call has got no thread, until `prepare` succeeds.
    """

    def __init__(self, function: Callable[..., object]) -> None:
        self.is_ready = True
        self._function = function
        self._is_coroutine = inspect.iscoroutinefunction(function)
        self._process = current_process()
        self._task: asyncio.Task[Failure | None] | None = None
        self._thread: threading.Thread | None = None  # of the latest blocking call

    async def prepare(self) -> None:
        """Raise RuntimeError if a call has got no thread, and there is still none."""
        if not self.is_ready:
            _, future = _call_on_thread(lambda: None)
            await asyncio.wrap_future(future)
            self.is_ready = True

    async def run(self, call: Call) -> Failure | None:
        # The function gets a task of its own, so that cancelling it does not end the caller's.
        self._task = start_task(partial(self._call, call), "kvorum-handler")
        try:
            return await self._task
        except asyncio.CancelledError:
            caller = asyncio.current_task()
            if caller and caller.cancelling():
                raise
            return CANCELLED

    async def stack(self) -> list[Frame]:
        """Return where the current call is, or nothing if that is unknown."""
        if self._thread and self._thread.ident and self._thread.is_alive():
            return thread_stack(self._thread.ident)
        return coroutine_stack(self._task.get_coro()) if self._task else []

    def abort(self) -> None:
        if self._task:
            self._task.cancel()

    async def close(self) -> None:
        """Do nothing, because this runner holds no resources."""

    async def _call(self, call: Call) -> Failure | None:
        function = partial(self._function, *call.arguments)
        try:
            if self._is_coroutine:
                result = function()
            else:
                try:
                    self._thread, future = _call_on_thread(function)
                except RuntimeError as error:
                    self.is_ready = False
                    return NoThread.of(error)
                result = await asyncio.wrap_future(future)
            if inspect.isawaitable(result):
                await result
        except asyncio.CancelledError:
            raise
        except BaseException as error:
            if not self._process.is_current:  # let a forked child leave the event loop
                raise
            return Failure.of(error)
        return None


class InlineRunner:
    """Calls a blocking function, or runs a coroutine function on an event loop of its own."""

    is_ready = True

    def __init__(self, function: Callable[..., object]) -> None:
        self._function = function
        self._process = current_process()
        self._lock = threading.Lock()  # `abort` comes from another thread
        self._task: asyncio.Task[object] | None = None
        self._thread_id = 0
        self._is_aborted = False

    def prepare(self) -> None:
        """Do nothing, because this runner is always ready."""

    def run(self, call: Call) -> Failure | None:
        self._thread_id = threading.get_ident()
        try:
            result = self._function(*call.arguments)
            if result is not None and inspect.isawaitable(result):
                asyncio.run(self._await(result))
        except asyncio.CancelledError:
            return CANCELLED
        except BaseException as error:
            if not self._process.is_current:  # let a forked child exit
                raise
            return Failure.of(error)
        return None

    def stack(self) -> list[Frame]:
        """Return where the current call is, or nothing if that is unknown."""
        with self._lock:
            coroutine = self._task.get_coro() if self._task else None
        return coroutine_stack(coroutine) or thread_stack(self._thread_id)

    def abort(self) -> None:
        with self._lock:
            self._is_aborted = True
            if self._task:
                with suppress(RuntimeError):  # its event loop has ended
                    self._task.get_loop().call_soon_threadsafe(self._task.cancel)

    def close(self) -> None:
        """Do nothing, because this runner holds no resources."""

    async def _await(self, awaitable: Awaitable[object]) -> None:
        with self._lock:
            self._task = asyncio.current_task()
            if self._task and self._is_aborted:
                self._task.cancel()
        await awaitable


def _call_on_thread(function: Callable[[], object]) -> tuple[threading.Thread, Future[object]]:
    """Like `asyncio.to_thread`, but a call that hangs blocks neither a pool nor the exit."""
    future = Future[object]()

    def run() -> None:
        if future.set_running_or_notify_cancel():
            try:
                future.set_result(function())
            except StopIteration as error:  # which asyncio's futures refuse
                future.set_exception(RuntimeError(repr(error)))
            except BaseException as error:  # noqa: BLE001 - raised in the task
                future.set_exception(error)

    thread = threading.Thread(target=copy_context().run, args=(run,), daemon=True)
    thread.start()
    return thread, future
