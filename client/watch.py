"""`Watch` and `AsyncWatch`: blocking and asyncio iterators over the changes to a range of keys.

They do the I/O for the sans-IO logic in kv/clerk/watch.py.
"""

import asyncio
import inspect
import logging
import math
import threading
import time
import weakref
from collections import deque
from collections.abc import Callable, Generator
from contextlib import suppress
from functools import partial
from typing import Any, Self

from ..actors.clerk.aio import AsyncTransport
from ..actors.clerk.calls import ObservedCall
from ..actors.clerk.threaded import Transport
from ..concurrency.errors import copy_error
from ..concurrency.forks import after_fork, current_process
from ..concurrency.tasks import start_task
from ..concurrency.threads import (
    current_domain,
    for_finalizer,
    new_wakeups,
    park_if_forked,
    start_thread,
    wait_for_wakeup,
)
from ..kv.clerk.op.requests import bind
from ..kv.clerk.op.results import Event, WatchResponse, decode_event
from ..kv.clerk.op.values import BYTES, Codec, Duration, to_seconds
from ..kv.clerk.stream import Stream
from ..kv.clerk.watch import Position, WatchCall, WatchLoop
from ..platforms.clocks import monotonic
from .errors import ClerkClosed, Compacted, CrossShard, DecodeError
from .functions import check_has_run, check_not_generator, is_coroutine_function
from .hints import ProcessLocal
from .procedures import POLL_S, AnyTransport
from .tracebacks import log_error

logger = logging.getLogger("kvorum")

THREAD_NAME = "kvorum-watch"

FORK_GRACE_S = 0.1
"""How long a forked child process waits before it resumes its watch callbacks.

The delay gives the child time to call `exec`, or to close its inherited file descriptors if it is
becoming a daemon.
"""

type _AnyFuture = ObservedCall[WatchResponse] | asyncio.Future[WatchResponse]


class _Calls:
    """A watch's calls in flight, in one process and on one event loop.

    The clerk refers to this object and not to the watch, so an abandoned watch can be collected.
    """

    def __init__(self, transport: AnyTransport, loop: WatchLoop, space: bytes) -> None:
        self.process = current_process()
        self.error: BaseException | None = None
        self.is_closed = False
        self._transport = transport
        self._loop = loop
        self._space = space
        self._streams: dict[Stream, tuple[_AnyFuture, Callable[[], None]]] = {}
        self._completed: deque[tuple[WatchCall, _AnyFuture]] = deque()

    def wake(self, has_news: bool = True) -> None:  # noqa: FBT001, FBT002 - a callback
        """Wake the consumer. Without news, a stream has only moved past unrelated revisions."""
        raise NotImplementedError

    def advance(self) -> None:
        """Fill the loop's empty `events` with what has arrived, and send the calls that are due."""
        loop = self._loop
        try:
            while self._completed:
                self._on_completed(*self._completed.popleft())
            for stream in loop.receive(monotonic()):
                if stream in self._streams:
                    _, resume = self._streams[stream]
                    resume()
            if self.error is None:
                for call in loop.calls(self.wake):
                    self._send(call)
        except BaseException:  # such as Ctrl-C, which may have lost a batch or a call
            self._cancel_all()
            loop.rewind(loop.positions)
            raise
        if self.error is not None and not loop.events:
            if isinstance(self.error, Compacted):
                self.error.revision = loop.revision
            raise copy_error(self.error)  # the finalizer refers to the original

    def close(self) -> None:
        """Close the streams, and wake the consumer."""
        self.is_closed = True
        if self.process.is_current:
            self._cancel_all()
            self.wake()

    def _send(self, call: WatchCall) -> None:
        request = bind(call.request, self._space, BYTES)
        future: _AnyFuture
        if call.stream is None:
            future = self._transport.observe(request)
        else:
            future, _ = self._streams[call.stream] = self._transport.open(request, call.stream)
        future.add_done_callback(partial(self._on_done, call))
        if self.is_closed:  # by another thread, which did not see this call
            self.close()

    def _cancel_all(self) -> None:
        for stream in list(self._streams):
            self._cancel(stream)

    def _cancel(self, stream: Stream) -> None:
        future, _ = self._streams[stream]
        future.cancel()

    def _on_done(self, call: WatchCall, future: _AnyFuture) -> None:
        if not future.cancelled():
            future.exception()  # otherwise asyncio logs the error of an abandoned watch
            self._completed.append((call, future))
            self.wake()

    def _on_completed(self, call: WatchCall, future: _AnyFuture) -> None:
        loop, error = self._loop, future.exception()
        if error is None:
            if unneeded := loop.on_response(call, future.result()):
                self._cancel(unneeded)
        elif isinstance(error, CrossShard) and not (loop.is_divided or loop.has_started):
            loop.divide()
        elif self.error is None:
            self.error = error
            self._cancel_all()  # other regions' events must not postpone the error for ever


class _ThreadCalls(_Calls):
    def __init__(self, transport: Transport, loop: WatchLoop, space: bytes) -> None:
        super().__init__(transport, loop, space)
        self.domain = current_domain()
        self._wakeups = new_wakeups()  # safe to use in a signal handler

    def wake(self, has_news: bool = True) -> None:  # noqa: ARG002, FBT001, FBT002
        if self._wakeups.empty():
            self._wakeups.put(None)

    def sleep(self, deadline: float) -> None:
        """Wait until the watch should check again for new events."""
        if self.domain != current_domain():  # after gevent's patch, it would block the clerk
            time.sleep(POLL_S)
            return
        wait_s = max(0, min(deadline, self._loop.progress_at) - monotonic())
        wait_for_wakeup(self._wakeups, None if wait_s == math.inf else wait_s)


class _TaskCalls(_Calls):
    def __init__(self, transport: AsyncTransport, loop: WatchLoop, space: bytes) -> None:
        super().__init__(transport, loop, space)
        self.event_loop = asyncio.get_running_loop()
        self.is_due = True  # whether `advance` may have anything to do
        self._wakeup: asyncio.Future[None] = self.event_loop.create_future()
        self._timer: asyncio.TimerHandle | None = None

    def wake(self, has_news: bool = True) -> None:  # noqa: FBT001, FBT002
        if not has_news:  # waking thousands of idle tasks would stall the event loop
            self._loop.skip_idle()
            return
        self.is_due = True
        if not (self._wakeup.done() or self.event_loop.is_closed()):
            self._wakeup.set_result(None)

    def sleep(self, deadline: float) -> asyncio.Future[None]:
        """Return a future that completes when the watch should check again for new events."""
        if self._wakeup.done():
            self._wakeup = self.event_loop.create_future()
        if self._timer is not None:
            self._timer.cancel()
        if deadline != math.inf or self._loop.progress_at != math.inf:
            wake_at = min(deadline, self._loop.progress_at)
            self._timer = self.event_loop.call_later(wake_at - monotonic(), self.wake)
        return self._wakeup

    def close_soon(self) -> None:
        """Close the streams from any thread."""
        if not self.is_closed and self.process.is_current:
            with suppress(RuntimeError):  # the event loop is closed
                self.event_loop.call_soon_threadsafe(self.close)

    def _cancel(self, stream: Stream) -> None:
        with suppress(RuntimeError):  # the event loop is closed
            super()._cancel(stream)


class BaseWatch[V = bytes](ProcessLocal):
    """The base class of `Watch` and `AsyncWatch`.

    The server sends more events only as the caller consumes the buffered ones.
    """

    _calls: _Calls
    _instead = "pass the clerk and the watch's `cursor`, and call `watch` in the other process"

    def __init__(
        self,
        transport: AnyTransport,
        loop: WatchLoop,
        space: bytes,
        codec: Codec[V],
        cursor: str | None,
    ) -> None:
        self._transport = transport
        self._loop = loop
        if cursor is not None:
            if loop.has_started:
                raise ValueError("pass either `after` or `cursor`, not both")
            loop.resume(cursor, space)
        self._events = loop.events
        self._space = space
        self._codec = codec
        self._is_closed = False
        self._start()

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
        return self._loop.cursor(self._space)

    def request_progress(self, revision: int = 0) -> None:
        """Request a progress notification, as in etcd.

        A progress notification is an event without a key. The watch delivers it after the events of
        all writes that have completed so far.

        Args:
            revision: Deliver the notification after the events up to this revision. By default, the
                watch first reads the store's current revision.
        """
        self._loop.request_progress(revision)
        self._calls.wake()

    def close(self) -> None:
        """Stop the watch, and end its iteration or callbacks."""
        self._is_closed = True
        self._calls.close()
        self._finalizer.detach()  # Python ignores a signal handler's exception in a finalizer

    def __repr__(self) -> str:
        start, end = self._loop.range
        state = " closed" if self._is_closed else ""
        return f"<{type(self).__name__} [{start!r}, {end!r}) revision={self.revision}{state}>"

    def _start(self) -> None:
        raise NotImplementedError

    def _close_when_dropped(self, close: Callable[[], None]) -> None:
        self._finalizer = weakref.finalize(self, close)
        self._finalizer.atexit = False  # the application's exit handlers may still use the watch

    def _close_from_finalizer(self) -> None:
        """Like `close`, but safe in any thread, whichever locks it holds."""
        self._is_closed = True
        self._finalizer()

    def _pop_event(self) -> Event[V]:
        # An event stays queued while it is decoded, so that an interruption does not lose it.
        event: Event[Any] = self._events[0]
        codec: Codec[Any] = self._codec
        if codec is not BYTES:
            try:
                event = decode_event(event, codec)
            except DecodeError:
                del self._events[0]
                raise
        del self._events[0]
        return event

    def _pop_events(self) -> list[Event[V]]:
        codec: Codec[Any] = self._codec
        events: list[Event[Any]] = []
        if codec is BYTES:
            events += self._events
        else:
            with suppress(DecodeError):  # the event stays queued until it is the first one
                for event in self._events:
                    events.append(decode_event(event, codec))
        if not events:
            return [self._pop_event()]
        undecoded = list(self._events)[len(events) :]
        self._events.clear()
        self._events += undecoded
        return events

    def _report(self, error: Exception, on_error: Callable[[Exception], object] | None) -> object:
        if on_error is None:
            logger.error("%r has stopped: %s", self, error)
            return None
        return on_error(error)


def _check_callbacks(*callbacks: object) -> None:
    for callback in callbacks:
        check_not_generator(callback, "a callback")


class Watch[V = bytes](BaseWatch[V]):
    """An iterator over the changes to a range of keys; see `Clerk.watch`.

    One thread consumes the events. Any thread may call `close` or `request_progress`.
    """

    _calls: _ThreadCalls
    _transport: Transport

    def _start(self) -> None:
        self._checkpoint: list[Position] = []  # where a forked child process resumes the watch
        self._connect()
        while not self._loop.has_started:
            self._calls.advance()
            if not self._loop.has_started:
                self._calls.sleep(math.inf)

    def poll(self, timeout: Duration = math.inf) -> Event[V] | None:
        """Return the next event, or None after `timeout` seconds or if the watch is closed.

        Raises:
            Compacted: Events were compacted before this watch received them.
            DecodeError: The codec cannot decode the event. The watch continues after it.
            QuotaExceeded: The user has too many watches on the node.
        """
        return self._pop_event() if self._wait(timeout) else None

    def poll_batch(self, timeout: Duration = math.inf) -> list[Event[V]]:
        """Like `poll`, but return all received events, or an empty list instead of None.

        A revision is split across batches only at an event that raises `DecodeError`.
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

        If the process forks, as with `gunicorn --preload` or `os.fork`, the callback runs
        in both the parent and the child. The child may receive again the events that were being
        handled during the fork. Children that a watch callback has forked do not run the callback.

        Args:
            callback: Called with each event. If it raises, the exception goes to the `kvorum`
                logger and the watch continues.
            on_error: Called if the watch itself fails, for example with `Compacted`. By default
                the error is logged.
            in_children: Whether forked children run the callback too. Pass False if it has effects
                outside the process, such as sending mail.

        Raises:
            TypeError: One of the functions is a coroutine function, which needs an `AsyncClerk`.
        """
        _check_callbacks(callback, on_error)
        if is_coroutine_function(callback) or is_coroutine_function(on_error):
            raise TypeError("an async callback needs the watch of an AsyncClerk")

        def run(delay_s: float) -> None:
            time.sleep(delay_s)
            park_if_forked()
            try:
                with self, suppress(ClerkClosed):
                    while self._wait(math.inf):
                        if not self._loop.is_divided:  # that takes a pass over all events
                            self._checkpoint = self._loop.positions
                        try:
                            check_has_run(callback(self._pop_event()), "the callback")
                        except Exception as error:  # noqa: BLE001 - logged
                            log_error(logger, error, "the callback of %r failed", self)
            except Exception as error:  # noqa: BLE001 - passed to the application
                check_has_run(self._report(error, on_error), "on_error")
            finally:
                _resume_in_child.pop(self, None)

        def start(delay_s: float) -> None:
            start_thread(partial(run, delay_s), THREAD_NAME)

        def resume() -> None:
            self._loop.rewind(self._checkpoint)
            self._connect()
            start(FORK_GRACE_S)

        self._checkpoint = self._loop.positions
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

    def _wait(self, timeout: Duration) -> bool:
        """Wait until there is an event. Return False on timeout, or if the watch is closed."""
        deadline = monotonic() + to_seconds(timeout, "timeout")
        while not (self._events or self._is_closed):
            self._checkpoint = self._loop.positions
            if self._calls.domain != current_domain():
                self._calls.close()
                self._loop.rewind(self._checkpoint)
                self._connect()
            self._calls.advance()
            if not self._events:
                self._checkpoint = self._loop.positions
                if monotonic() >= deadline:
                    return False
                self._calls.sleep(deadline)
        return not self._is_closed

    def _connect(self) -> None:
        self._calls = _ThreadCalls(self._transport, self._loop, self._space)
        self._close_when_dropped(for_finalizer(self._calls.close))


_resume_in_child: dict[Watch[Any], Callable[[], None]] = {}
"""Maps each running callback watch to the function that restarts its thread after a fork."""


def _after_fork() -> None:
    # If a callback forks a worker for each event, the workers must not fork their own.
    if threading.current_thread().name == THREAD_NAME:
        _resume_in_child.clear()
    for resume in list(_resume_in_child.values()):
        resume()


after_fork(_after_fork)


class AsyncWatch[V = bytes](BaseWatch[V]):
    """An async iterator over the changes to a range of keys; see `AsyncClerk.watch`.

    One task consumes the events. Any task may call `close` or `request_progress`. Awaiting the
    watch, or entering its `async with` block, waits until it has started, so that it reports every
    later write.
    """

    _calls: _TaskCalls
    _transport: AsyncTransport

    def _start(self) -> None:
        self._connect()
        self._calls.advance()  # start now, not when the first event is requested

    async def poll(self, timeout: Duration = math.inf) -> Event[V] | None:
        """Return the next event, or None after `timeout` seconds or if the watch is closed.

        Raises:
            Compacted: Events were compacted before this watch received them.
            DecodeError: The codec cannot decode the event. The watch continues after it.
            QuotaExceeded: The user has too many watches on the node.
        """
        return self._pop_event() if await self._wait(timeout) else None

    async def poll_batch(self, timeout: Duration = math.inf) -> list[Event[V]]:
        """Like `poll`, but return all received events, or an empty list instead of None.

        A revision is split across batches only at an event that raises `DecodeError`.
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
        _check_callbacks(callback, on_error)

        async def run() -> None:
            try:
                while await self._wait(math.inf):
                    try:
                        if inspect.isawaitable(result := callback(self._pop_event())):
                            await result
                    except Exception as error:  # noqa: BLE001 - logged
                        log_error(logger, error, "the callback of %r failed", self)
            except ClerkClosed:
                return
            except Exception as error:  # noqa: BLE001 - passed to the application
                if inspect.isawaitable(result := self._report(error, on_error)):
                    await result

        start_task(run, THREAD_NAME)
        return self

    async def aclose(self) -> None:
        """Stop the watch, like `close`."""
        self.close()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Event[V]:
        if not self._events:  # this repeats `_wait`, which would add a coroutine to each event
            self._join_running_loop()
            while not (self._is_closed or self._advance()):
                await self._calls.sleep(math.inf)
        if self._is_closed:
            raise StopAsyncIteration
        return self._pop_event()

    def __await__(self) -> Generator[Any, None, Self]:
        return self.__aenter__().__await__()

    async def __aenter__(self) -> Self:
        while not (self._loop.has_started or self._is_closed):
            self._join_running_loop()
            self._advance()
            if not self._loop.has_started:
                await asyncio.shield(self._calls.sleep(math.inf))  # the task of `each` waits too
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()

    async def _wait(self, timeout: Duration) -> bool:
        """Wait until there is an event. Return False on timeout, or if the watch is closed."""
        deadline = monotonic() + to_seconds(timeout, "timeout")
        if not self._events:
            self._join_running_loop()
        while not (self._is_closed or self._advance()):
            if monotonic() >= deadline:
                return False
            await self._calls.sleep(deadline)
        return not self._is_closed

    def _join_running_loop(self) -> None:
        if self._calls.event_loop is not asyncio.get_running_loop() and not self._is_closed:
            self._calls.close_soon()
            self._loop.rewind(self._loop.positions)
            self._connect()

    def _advance(self) -> bool:
        """Return whether there are events. If there were none, first receive what has arrived."""
        # Without `is_due`, `advance` would run twice for each event: once to receive it, and once
        # more before the next sleep.
        if self._calls.is_due and not self._events:
            self._calls.advance()
            self._calls.is_due = self._calls.error is not None or self._loop.has_deferred_work
        return bool(self._events)

    def _connect(self) -> None:
        self._calls = _TaskCalls(self._transport, self._loop, self._space)
        self._close_when_dropped(self._calls.close_soon)
