"""`Watch` and `AsyncWatch`: blocking and asyncio iterators over the changes to a range of keys.

They do the I/O for the sans-IO logic in kv/client/watch.py.
"""

import asyncio
import inspect
import logging
import math
import os
import sys
import threading
import time
from collections.abc import Callable, Generator
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from queue import Empty, SimpleQueue
from typing import Any, Generic, Self

from ..actors.clerk.aio import AsyncTransport
from ..actors.clerk.threaded import Transport
from ..kv.client import op
from ..kv.client.op import BYTES, Codec, Event, V, WatchResponse
from ..kv.client.sharded_watch import ShardedWatchLoop, decode_cursor, encode_cursor
from ..kv.client.watch import Position, WatchLoop, WatchRequest
from .errors import ClerkClosed, Compacted, CrossShard

logger = logging.getLogger("kvorum")

THREAD_NAME = "kvorum-watch"

FORK_GRACE_S = 0.1
"""How long a forked child process waits before it resumes its watch callbacks.

The delay gives the child time to call `exec`, or to close its inherited file descriptors if it is
becoming a daemon.
"""

_AnyFuture = Future[WatchResponse] | asyncio.Future[WatchResponse]


class BaseWatch(Generic[V]):
    """The base class of `Watch` and `AsyncWatch`.

    A watch requests more events from the server only as the caller consumes the buffered ones.
    """

    def __init__(self, loop: WatchLoop, space: bytes, codec: Codec[V], cursor: str | None) -> None:
        self._loop: WatchLoop | ShardedWatchLoop = loop
        if cursor is not None:
            if loop.has_started:
                raise ValueError("pass either `after` or `cursor`, not both")
            self._loop = ShardedWatchLoop(loop, decode_cursor(cursor, space, loop.range))
        self._events = loop.events
        self._space = space
        self._codec = codec
        self._in_flight: set[_AnyFuture] = set()  # at most two per region
        self._responses: list[tuple[WatchRequest, _AnyFuture]] = []
        self._error: BaseException | None = None
        self._is_closed = False

    @property
    def revision(self) -> int:
        """The revision up to which all events have been delivered to the caller.

        To resume from this point, pass it as `after` to a new watch.

        In a sharded space, this is 0 unless all watched keys have the same shard key (their prefix
        through the first separator, such as `user1/`). Use `cursor` to resume such a watch.
        """
        return self._loop.revision

    @property
    def cursor(self) -> str:
        """An opaque marker of the point up to which all events have been delivered to the caller.

        To resume from this point, pass it as `cursor` to a new watch on the same keys of the same
        space. Unlike `revision`, it is available in sharded spaces too. Do not use it after the
        space has been dropped and created again.
        """
        return encode_cursor(self._space, self._loop.positions)

    def request_progress(self, revision: int = 0) -> None:
        """Request a progress notification, as in etcd.

        A progress notification is an event without a key. The watch delivers it after the events of
        all writes that have completed so far.

        Args:
            revision: Deliver the notification after the events up to this revision. By default, the
                watch first reads the store's current revision.
        """
        self._loop.request_progress(revision)
        self._wake()

    def close(self) -> None:
        """Stop the watch, and end its iteration or callbacks."""
        self._is_closed = True
        for future in list(self._in_flight):
            with suppress(RuntimeError):  # its event loop is closed
                future.cancel()
        self._wake()

    def __repr__(self) -> str:
        start, end = self._loop.range
        state = " closed" if self._is_closed else ""
        return f"<{type(self).__name__} [{start!r}, {end!r}) revision={self.revision}{state}>"

    def _submit(self, request: WatchRequest) -> _AnyFuture:
        raise NotImplementedError

    def _wake(self) -> None:
        raise NotImplementedError

    def _advance(self) -> bool:
        """Process the responses received so far, and send new requests if no events are buffered.

        Returns True if an event is ready or the watch is closed.
        """
        while self._responses:
            self._process_response(*self._responses.pop(0))
        if self._events or self._is_closed:
            return True
        if self._error is not None:
            raise self._error
        for request in self._loop.requests(time.monotonic()):
            self._send(request)
        return bool(self._events)

    def _send(self, request: WatchRequest) -> None:
        try:
            future = self._submit(request)
        except Exception as error:
            self._error = error  # no response will come, so later calls must not wait for one
            raise
        self._in_flight.add(future)
        future.add_done_callback(partial(self._on_done, request))
        if self._is_closed:  # by another thread, which did not see this future
            future.cancel()

    def _on_done(self, request: WatchRequest, future: _AnyFuture) -> None:
        self._in_flight.discard(future)
        if not future.cancelled():
            future.exception()  # otherwise asyncio logs the error of an abandoned watch
            self._responses.append((request, future))
            self._wake()

    def _process_response(self, request: WatchRequest, future: _AnyFuture) -> None:
        error = future.exception()
        if error is None:
            self._loop.on_response(request, future.result())
        elif not isinstance(error, Compacted):
            self._error = None if self._divide_by_region(error) else error
        elif not self._loop.on_compacted(request, error.limit):
            error.revision = self._loop.after
            self._error = error

    def _divide_by_region(self, error: BaseException) -> bool:
        """Switch to one watch per region if `error` is `CrossShard`. Return whether it switched.

        That error means that the watched range may span several regions. A watch that has already
        started cannot switch.
        """
        loop = self._loop
        if isinstance(error, CrossShard) and isinstance(loop, WatchLoop) and not loop.has_started:
            self._loop = ShardedWatchLoop(loop)
        return self._loop is not loop

    def _forget_requests(self) -> None:
        """Forget the requests in flight, so that they are sent again.

        Needed after a fork or a change of event loop, when their responses can no longer arrive.
        """
        self._in_flight, self._responses = set(), []
        self._loop.forget_requests()

    def _pop_event(self) -> Event[V]:
        event: Event[Any] = self._events.popleft()
        codec: Codec[Any] = self._codec
        return event if codec is BYTES else op.decode_event(event, codec)

    def _pop_events(self) -> list[Event[V]]:
        codec: Codec[Any] = self._codec
        if codec is not BYTES:
            return [self._pop_event() for _ in range(len(self._events))]
        events: list[Event[Any]] = list(self._events)
        self._events.clear()
        return events

    def _report(self, error: Exception, on_error: Callable[[Exception], object] | None) -> None:
        if on_error is None:
            logger.error("%r has stopped: %s", self, error)
        else:
            on_error(error)


class Watch(BaseWatch[V]):
    """An iterator over the changes to a range of keys; see `Clerk.watch`.

    One thread consumes the events. Any thread may call `close` or `request_progress`.
    """

    def __init__(
        self,
        transport: Transport,
        loop: WatchLoop,
        space: bytes,
        codec: Codec[V],
        cursor: str | None = None,
    ) -> None:
        super().__init__(loop, space, codec, cursor)
        self._transport = transport
        self._process = os.getpid()
        self._wakeups: SimpleQueue[None] = SimpleQueue()  # safe to use in a signal handler
        self._checkpoint: list[Position] = []  # where a forked child process resumes the watch
        while not self._loop.has_started:
            self._start()

    def _start(self) -> None:
        """Fetch the revision at which the watch starts.

        A watch that spans several regions needs one revision for each, so the caller repeats this
        call until the watch has started.
        """
        try:
            for request in self._loop.requests(time.monotonic()):
                response = self._transport.call(op.bind(request, self._space, BYTES))
                self._loop.on_response(request, response)
        except CrossShard as error:
            if not self._divide_by_region(error):
                raise

    def poll(self, timeout: float = math.inf) -> Event[V] | None:
        """Return the next event, or None after `timeout` seconds or if the watch is closed.

        Raises:
            Compacted: Events were compacted before this watch received them.
            DecodeError: The codec cannot decode the event. The watch continues after it.
            QuotaExceeded: The user has too many watches on the node.
        """
        return self._pop_event() if self._wait(timeout) else None

    def poll_batch(self, timeout: float = math.inf) -> list[Event[V]]:
        """Like `poll`, but return all received events, or an empty list instead of None.

        A revision is never split across batches.
        """
        return self._pop_events() if self._wait(timeout) else []

    def each(
        self,
        callback: Callable[[Event[V]], object],
        on_error: Callable[[Exception], object] | None = None,
        *,
        in_children: bool = True,
    ) -> Self:
        """Call a function for each event, on a new thread. Return the watch.

        If the process forks, as with `gunicorn --preload` or `multiprocessing`, the callback runs
        in both the parent and the child. The child may receive again the events that were being
        handled during the fork. Children that are started with `subprocess`, or forked by a watch
        callback, do not run the callback.

        Args:
            callback: Called with each event. If it raises, the exception goes to the `kvorum`
                logger and the watch continues.
            on_error: Called if the watch itself fails, for example with `Compacted`. By default
                the error is logged.
            in_children: Whether forked children run the callback too. Pass False if it has effects
                outside the process, such as sending mail.

        Raises:
            TypeError: The callback is a coroutine function, which needs an `AsyncClerk`.
        """
        if inspect.iscoroutinefunction(callback):
            raise TypeError("an async callback needs the watch of an AsyncClerk")

        def run(delay_s: float) -> None:
            time.sleep(delay_s)
            try:
                with self, suppress(ClerkClosed):
                    while self._wait(math.inf):
                        self._checkpoint = self._loop.checkpoint
                        try:
                            callback(self._pop_event())
                        except Exception:
                            logger.exception("the callback of %r failed", self)
            except Exception as error:  # noqa: BLE001 - passed to the application
                self._report(error, on_error)
            finally:
                _resume_in_child.pop(self, None)

        def start(delay_s: float) -> None:
            threading.Thread(target=run, args=(delay_s,), name=THREAD_NAME, daemon=True).start()

        def resume() -> None:
            self._reset_if_forked()
            self._loop.rewind(self._checkpoint)
            start(FORK_GRACE_S)

        self._checkpoint = self._loop.checkpoint
        if in_children:
            _resume_in_child[self] = resume
        start(0)
        return self

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Event[V]:
        if not self._wait(math.inf):
            raise StopIteration
        return self._pop_event()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _wait(self, timeout: float) -> bool:
        """Wait until there is an event. Return False on timeout, or if the watch is closed."""
        deadline = time.monotonic() + timeout
        self._reset_if_forked()
        while not (self._events or self._advance()):
            self._checkpoint = self._loop.checkpoint
            self._transport.check_may_block()
            now = time.monotonic()
            if now >= deadline:
                return False
            wait_s = max(0, min(deadline, self._loop.progress_at) - now)
            with suppress(Empty):
                self._wakeups.get(timeout=None if wait_s == math.inf else wait_s)
        return not self._is_closed

    def _reset_if_forked(self) -> None:
        if self._process != os.getpid():
            self._process, self._wakeups = os.getpid(), SimpleQueue()
            self._forget_requests()

    def _submit(self, request: WatchRequest) -> Future[WatchResponse]:
        return self._transport.submit(op.bind(request, self._space, BYTES))

    def _wake(self) -> None:
        if self._wakeups.empty():
            self._wakeups.put(None)


_resume_in_child: dict[Watch[Any], Callable[[], None]] = {}
"""Maps each running callback watch to the function that restarts its thread after a fork."""


def _after_fork() -> None:
    # `subprocess` runs fork hooks if it has a `preexec_fn`, which may need to be the only thread.
    caller = sys._getframe().f_back  # noqa: SLF001
    is_subprocess = caller is not None and caller.f_globals.get("__name__") == "subprocess"
    # If a callback forks a worker for each event, the workers must not fork their own.
    if is_subprocess or threading.current_thread().name == THREAD_NAME:
        _resume_in_child.clear()
    for resume in list(_resume_in_child.values()):
        resume()


os.register_at_fork(after_in_child=_after_fork)


class AsyncWatch(BaseWatch[V]):
    """An async iterator over the changes to a range of keys; see `AsyncClerk.watch`.

    One task consumes the events. Any task may call `close` or `request_progress`. Awaiting the
    watch, or entering its `async with` block, waits until it has started, so that it reports every
    later write.
    """

    def __init__(
        self,
        transport: AsyncTransport,
        loop: WatchLoop,
        space: bytes,
        codec: Codec[V],
        cursor: str | None = None,
    ) -> None:
        super().__init__(loop, space, codec, cursor)
        self._transport = transport
        self._event_loop = asyncio.get_running_loop()
        self._wakeup: asyncio.Future[None] = self._event_loop.create_future()
        self._timer: asyncio.TimerHandle | None = None
        self._task: asyncio.Task[None] | None = None
        self._advance()  # start now, not when the first event is requested

    async def poll(self, timeout: float = math.inf) -> Event[V] | None:
        """Return the next event, or None after `timeout` seconds or if the watch is closed.

        Raises:
            Compacted: Events were compacted before this watch received them.
            DecodeError: The codec cannot decode the event. The watch continues after it.
            QuotaExceeded: The user has too many watches on the node.
        """
        return self._pop_event() if await self._wait(timeout) else None

    async def poll_batch(self, timeout: float = math.inf) -> list[Event[V]]:
        """Like `poll`, but return all received events, or an empty list instead of None.

        A revision is never split across batches.
        """
        return self._pop_events() if await self._wait(timeout) else []

    def each(
        self,
        callback: Callable[[Event[V]], object],
        on_error: Callable[[Exception], object] | None = None,
    ) -> Self:
        """Call a function or await a coroutine for each event, in a new task. Return the watch.

        Args:
            callback: Called with each event. If it raises, the exception goes to the `kvorum`
                logger and the watch continues.
            on_error: Called if the watch itself fails, for example with `Compacted`. By default
                the error is logged.
        """

        async def run() -> None:
            try:
                while await self._wait(math.inf):
                    try:
                        if inspect.isawaitable(result := callback(self._pop_event())):
                            await result
                    except Exception:
                        logger.exception("the callback of %r failed", self)
            except ClerkClosed:
                return
            except Exception as error:  # noqa: BLE001 - passed to the application
                self._report(error, on_error)

        self._task = asyncio.create_task(run(), name=THREAD_NAME)
        _tasks.add(self._task)
        self._task.add_done_callback(_tasks.discard)
        return self

    async def aclose(self) -> None:
        """Stop the watch, like `close`."""
        self.close()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Event[V]:
        is_buffered = self._events and not self._is_closed  # saves a coroutine for most events
        if not (is_buffered or await self._wait(math.inf)):
            raise StopAsyncIteration
        return self._pop_event()

    def __await__(self) -> Generator[Any, None, Self]:
        return self.__aenter__().__await__()

    async def __aenter__(self) -> Self:
        while not (self._loop.has_started or self._is_closed):
            if not (self._responses or self._error):
                await asyncio.shield(self._sleep(math.inf))  # the task of `each` waits for it too
            self._advance()
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()

    async def _wait(self, timeout: float) -> bool:
        """Wait until there is an event. Return False on timeout, or if the watch is closed."""
        if self._events:
            return not self._is_closed
        if self._event_loop is not asyncio.get_running_loop():
            self._event_loop = asyncio.get_running_loop()
            self._wakeup = self._event_loop.create_future()
            self._forget_requests()
        loop, has_ended = self._loop, self._error or self._is_closed
        if timeout == math.inf and isinstance(loop, WatchLoop) and loop.is_simple and not has_ended:
            await self._receive_directly(loop)
        deadline = time.monotonic() + timeout
        while not (self._events or self._advance()):
            if time.monotonic() >= deadline:
                return False
            await self._sleep(deadline)
        return not self._is_closed

    async def _receive_directly(self, loop: WatchLoop) -> None:
        """Send the watch's next long-poll request, await the response and buffer its events."""
        # This fast path saves a third of the time per event when many watches share one request.
        future: asyncio.Future[Any] = self._submit(loop.next())
        self._wakeup = future
        try:
            if response := await future:
                self._events += loop.take(response)
            else:  # woken by `close` or `request_progress`
                future.cancel()
        except Compacted as error:
            error.revision = self._loop.after
            raise

    def _sleep(self, deadline: float) -> asyncio.Future[None]:
        """Return a future that completes when the watch should check again for new events."""
        if self._wakeup.done():
            self._wakeup = self._event_loop.create_future()
        if self._timer is not None:
            self._timer.cancel()
        wake_at = min(deadline, self._loop.progress_at)
        if wake_at != math.inf:
            self._timer = self._event_loop.call_later(wake_at - time.monotonic(), self._wake)
        return self._wakeup

    def _submit(self, request: WatchRequest) -> asyncio.Future[WatchResponse]:
        return self._transport.submit_shared(op.bind(request, self._space, BYTES))

    def _wake(self) -> None:
        if not (self._wakeup.done() or self._event_loop.is_closed()):
            self._wakeup.set_result(None)


_tasks: set[asyncio.Task[None]] = set()
"""Keeps the tasks of `each` alive, because an event loop holds only weak references."""
