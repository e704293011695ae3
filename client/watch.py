"""What `clerk.watch` returns: an iterator over events, for threads and for asyncio."""

import asyncio
import inspect
import math
import threading
import time
import traceback
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from copy import copy
from functools import partial
from queue import Empty, SimpleQueue
from typing import Any, Self, cast

from ..kv.client.op import Event, Request, WatchResponse
from ..kv.client.router import CALLS_MAX
from ..kv.client.watch import Watching
from ..kv.commands.command import Command
from .errors import ClerkClosed, Compacted

Coming = Future[WatchResponse] | asyncio.Future[WatchResponse]
OnEvent = Callable[[Event], object]
OnError = Callable[[Exception], object]


class AnyWatch:
    """The base of both watches. Only the thread or task that takes events steps the brain."""

    def __init__(
        self,
        watching: Watching,
        call: Callable[[Request[WatchResponse]], Coming],
        wake: Callable[[], None],
    ) -> None:
        self._watching = watching
        self._events = watching.events
        self._call = call
        self._wake = wake
        self._answers: list[tuple[Request[WatchResponse], Coming]] = []  # two at most
        self._error: BaseException | None = None
        self._is_closed = False

    @property
    def revision(self) -> int:
        """All events up to this revision were taken: a new watch may begin after it."""
        return self._watching.revision

    def request_progress(self) -> None:
        """Ask for a progress mark, which follows the events of all writes that are done by now."""
        self._watching.want_mark()
        self._wake()

    def close(self) -> None:
        """End the iteration, or the callbacks; the clerk goes on."""
        self._is_closed = True
        self._wake()

    def _turn(self) -> bool:
        """Take answers, and ask for more if they had no event; False if the caller must wait."""
        while self._answers:
            self._take(*self._answers.pop(0))
        if self._events or self._is_closed:
            return True
        if self._error is not None:
            raise self._error
        for question in self._watching.questions(time.monotonic()):
            self._ask(question)
        return False

    def _ask(self, question: Request[WatchResponse]) -> None:
        try:
            self._call(question).add_done_callback(partial(self._on_done, question))
        except Exception as error:
            self._error = error  # no answer comes, so a later turn must not wait for one
            raise

    def _on_done(self, question: Request[WatchResponse], answer: Coming) -> None:
        answer.exception()  # or asyncio logs the errors of watches that nobody reads any more
        self._answers.append((question, answer))
        self._wake()

    def _take(self, question: Request[WatchResponse], answer: Coming) -> None:
        error = answer.exception()
        if error is None:
            self._watching.on_answer(question, answer.result())
        elif not isinstance(error, Compacted):
            self._error = error
        elif not self._watching.on_compacted(question, error.limit):
            error.revision = self._watching.after
            self._error = error


class Watch(AnyWatch):
    """The events of a range, for one thread; any thread may close it or ask for a mark."""

    def __init__(
        self, watching: Watching, call: Callable[[Request[WatchResponse]], Coming]
    ) -> None:
        self._wakes: SimpleQueue[None] = SimpleQueue()  # a signal handler may put, too
        super().__init__(watching, call, self._wake_thread)

    def poll(self, timeout: float = math.inf) -> Event | None:
        """The next event; None after so many seconds without one, or if the watch is closed."""
        deadline = time.monotonic() + timeout
        while not (self._events or self._turn()):
            now = time.monotonic()
            if now >= deadline:
                return None
            wait_s = max(0, min(deadline, self._watching.mark_at) - now)
            with suppress(Empty):
                self._wakes.get(timeout=None if wait_s == math.inf else wait_s)
        return None if self._is_closed else self._events.popleft()

    def each(self, callback: OnEvent, on_error: OnError = traceback.print_exception) -> Self:
        """Call a function with each event, on a thread of its own; an error ends that."""

        def run() -> None:
            try:
                with self, suppress(ClerkClosed):
                    for event in self:
                        callback(event)
            except Exception as error:  # noqa: BLE001 - the program is told
                on_error(error)

        threading.Thread(target=run, name="watch", daemon=True).start()
        return self

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Event:
        event = self.poll()
        if event is None:
            raise StopIteration
        return event

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _wake_thread(self) -> None:
        if self._wakes.empty():
            self._wakes.put(None)


class SharedReads:
    """Lets the watches of one AsyncClerk share a call and its events, if they ask the same."""

    def __init__(
        self, call: Callable[[Request[WatchResponse]], asyncio.Future[WatchResponse]]
    ) -> None:
        self._call = call
        self._waiting: dict[Command, list[asyncio.Future[WatchResponse]]] = {}

    def call(self, request: Request[WatchResponse]) -> asyncio.Future[WatchResponse]:
        """Return a future that one watch may cancel; at most CALLS_MAX watches share a call."""
        loop, waiting = asyncio.get_running_loop(), self._waiting.get(request.command)
        is_apart = waiting and (len(waiting) >= CALLS_MAX or waiting[0].get_loop() is not loop)
        if request.level != "wait" or is_apart:
            return self._call(request)
        if waiting is None:
            self._call(request).add_done_callback(partial(self._on_done, request.command))
            waiting = self._waiting[request.command] = []
        waiting.append(loop.create_future())
        return waiting[-1]

    def _on_done(self, command: Command, answer: asyncio.Future[WatchResponse]) -> None:
        error = answer.exception()
        for future in self._waiting.pop(command):
            if future.done():
                continue
            if error is None:
                future.set_result(answer.result())
            else:
                future.set_exception(copy(error))  # each watch adds its revision


class AsyncWatch(AnyWatch):
    """The events of a range, for one task; any task may close it or ask for a mark."""

    def __init__(
        self, watching: Watching, call: Callable[[Request[WatchResponse]], Coming]
    ) -> None:
        super().__init__(watching, call, self._wake_task)
        self._loop = asyncio.get_running_loop()
        self._woken: asyncio.Future[Any] = self._loop.create_future()
        self._timer: asyncio.TimerHandle | None = None
        self._turn()  # start now, not when the program asks for the first event

    def each(self, callback: OnEvent, on_error: OnError = traceback.print_exception) -> Self:
        """Call a function or await a coroutine with each event, in a task; an error ends that."""

        async def run() -> None:
            try:
                async for event in self:
                    if inspect.isawaitable(called := callback(event)):
                        await called
            except ClerkClosed:
                return
            except Exception as error:  # noqa: BLE001 - the program is told
                on_error(error)

        self._task = self._loop.create_task(run())  # a loop keeps weak references
        return self

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Event:
        watching = self._watching
        if not (self._events or self._is_closed or self._error) and watching.is_plain:
            # Awaiting the answer itself saves a third of the time where many watches share it.
            self._woken = cast("asyncio.Future[Any]", self._call(watching.next()))
            try:
                if news := await self._woken:
                    self._events += watching.take(news)
            except Compacted as error:
                error.revision = watching.after
                raise
        while not (self._events or self._turn()):
            await self._sleep()
        if self._is_closed:
            raise StopAsyncIteration
        return self._events.popleft()

    async def __aenter__(self) -> Self:
        """Wait until the watch has begun: it hears every write that the block makes."""
        while not (self._watching.is_begun or self._is_closed):
            if not (self._answers or self._error):
                await asyncio.shield(self._sleep())  # the task of `each` may wait for the same
            self._turn()
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()

    def _sleep(self) -> asyncio.Future[None]:
        """A future that completes when the watch has something to do."""
        if self._woken.done():
            self._woken = self._loop.create_future()
        if self._timer is not None:
            self._timer.cancel()
        if self._watching.mark_at != math.inf:
            wait_s = self._watching.mark_at - time.monotonic()
            self._timer = self._loop.call_later(wait_s, self._wake_task)
        return self._woken

    def _wake_task(self) -> None:
        if not self._woken.done():
            self._woken.set_result(None)
