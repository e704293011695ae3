"""The client's network transport for asyncio.

All clients on one event loop share a timer and send their frames in one burst. Waking libzmq's I/O
thread costs more than sending a frame, and a burst wakes it only once. See
docs/internals/decisions/0006-clerk-io-thread.md.
"""

import threading
import weakref
from asyncio import AbstractEventLoop, Future, TimerHandle, get_running_loop
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from typing import Any

from ...concurrency.forks import Process, abandon, after_fork, current_process
from ...kv.clerk.admin import NodeRequest
from ...kv.clerk.core import ClerkCore
from ...kv.clerk.op import Request
from ...kv.clerk.outcomes import NEVER, Completion, Failed, Ok
from ...kv.clerk.reads import ReadCall
from ...kv.clerk.stream import Stream
from ...kv.commands.validate import SizeLimits
from ...messages.errors import ErrorCode
from ...platforms.clocks import monotonic
from .connections import AnyRequest, Connections, ErrorFactory, Target, check_public_key

TIMER_S_MIN = 0.001


AsyncPendingCall = Future


class AsyncTransport:
    """Sends a client's requests to the cluster from asyncio tasks, on any event loop.

    It connects on first use. Each event loop and each forked process has its own connections and
    client session. After an event loop closes, the next new loop takes over its connections.

    Args:
        target: The cluster.
        timeout: The default timeout of a request, in seconds.
        make_error: Builds the exception for a failed request.
    """

    def __init__(self, target: Target, timeout: float, make_error: ErrorFactory) -> None:
        self.target = target
        self.timeout = timeout
        self.is_closed = False
        self._make_error = make_error
        self._process = current_process()
        self._lock = threading.Lock()
        self._runners: dict[AbstractEventLoop, AsyncRunner] = {}
        self._latest: AsyncRunner | None = None
        finalizer = weakref.finalize(self, _close_when_idle, self._runners)
        finalizer.atexit = False  # the application's exit handlers may still send requests
        _transports.add(self)

    @property
    def core(self) -> ClerkCore | None:
        """The object that routes and retries requests, or None if no request has been made yet."""
        return self._latest.core if self._latest else None

    def submit[T](self, request: Request[T] | NodeRequest[T]) -> Future[T]:
        """Queue a request for sending, and return a future for its result.

        The request may be executed even if the future is cancelled.
        """
        runner = self._runners.get(get_running_loop()) or self._attach(request)
        return runner.submit(request)

    call = start = observe = submit

    def wait[T](self, call: Future[T]) -> Future[T]:
        """Return the future unchanged, for the caller to await.

        This method exists so that the async and the blocking transport have the same interface.
        """
        return call

    def open[T](self, request: Request[T], stream: Stream) -> tuple[Future[T], Callable[[], None]]:
        """Open a watch's stream.

        Returns:
            A future that completes when the stream ends, and closes the stream if it is cancelled;
            and the function to call when `stream.needs_resume`.
        """
        runner = self._runners.get(get_running_loop()) or self._attach(request)
        return runner.open(request, stream)

    def close(self) -> None:
        """Fail all pending calls, and close the connections."""
        self.is_closed = True
        while self._runners:
            self._runners.popitem()[1].close()

    def reset_if_forked(self) -> None:
        """In a forked child, forget the parent's connections without closing them."""
        if not self._process.is_current:
            abandon(self._runners.copy())
            self._runners.clear()
            self._process = current_process()
            self._lock = threading.Lock()

    def _attach(self, request: AnyRequest) -> AsyncRunner:
        if self.is_closed:
            command = request.command if isinstance(request, Request) else None
            raise self._make_error(Failed(ErrorCode.CLOSED), command, SizeLimits(), "")
        check_public_key(self.target, self._make_error)
        self.reset_if_forked()  # some servers fork without running Python's fork hooks
        loop = get_running_loop()
        with self._lock:
            idle = [self._runners.pop(old) for old in list(self._runners) if old.is_closed()]
            if idle:
                runner = idle.pop()
                runner.move_to(loop)
            else:
                runner = AsyncRunner(loop, self.target, self.timeout, self._make_error)
            for other in idle:
                other.close()
            self._latest = self._runners[loop] = runner
        return runner


_transports = weakref.WeakSet[AsyncTransport]()


def _after_fork() -> None:
    for transport in _transports:
        transport.reset_if_forked()


after_fork(_after_fork)


class AsyncRunner:
    """The connections of one client on one event loop."""

    def __init__(
        self, loop: AbstractEventLoop, target: Target, timeout: float, make_error: ErrorFactory
    ) -> None:
        self.process = current_process()
        self.connections = Connections(target, self._watch, self._unwatch)
        self.core = self.connections.core
        self.loop = loop
        self._batcher = _batcher_for(loop)
        self._timeout = timeout
        self._make_error = make_error
        self._is_closed = False

    def submit[T](self, request: Request[T] | NodeRequest[T]) -> Future[T]:
        future: Future[T] = self.loop.create_future()
        self.core.submit((future, request), request, monotonic(), self._timeout)
        if self not in self._batcher.scheduled:
            self._batcher.schedule(self)
        return future

    def open[T](self, request: Request[T], stream: Stream) -> tuple[Future[T], Callable[[], None]]:
        future: Future[T] = self.loop.create_future()
        read = self.core.submit((future, request), request, monotonic(), self._timeout, stream)
        assert read is not None
        future.add_done_callback(partial(self._cancel_if_cancelled, read))
        self._batcher.schedule(self)
        return future, partial(self._resume, read)

    def on_readable(self, descriptors: Iterable[int] | None) -> None:
        """Read responses from the readable sockets, and wake the tasks that await them."""
        self.deliver(self.connections.receive(descriptors))
        self._batcher.schedule_after_tasks(self)

    def deliver(self, completed: list[Completion]) -> None:
        for (future, request), outcome in completed:
            if future.done():
                continue  # cancelled
            if not isinstance(outcome, Ok):
                future.set_exception(self.connections.error(self._make_error, outcome, request))
                continue
            try:
                future.set_result(request.returns(*outcome))
            except ValueError as error:
                future.set_exception(error)

    def move_to(self, loop: AbstractEventLoop) -> None:
        """Move the connections from a closed event loop to `loop`. Pending calls are dropped."""
        self.core.close()
        self.loop, self._batcher = loop, _batcher_for(loop)
        for descriptor in self.connections.descriptors:
            self._watch(descriptor)
        self.connections.receive(None)  # a signal may have been missed between the loops

    def close(self) -> None:
        """Fail all pending calls and close the connections. Does nothing in a forked child."""
        if self._is_closed or not self.process.is_current:
            return
        if self.loop.is_running() and not _is_current(self.loop):
            self.loop.call_soon_threadsafe(self.close)
            return
        self._is_closed = True
        completed = self.connections.close()
        if not self.loop.is_closed():
            self.deliver(completed)

    def _resume(self, read: ReadCall) -> None:
        self.core.resume(read)
        self._batcher.schedule(self)

    def _cancel_if_cancelled(self, read: ReadCall, future: Future[Any]) -> None:
        if future.cancelled() and not self._is_closed:
            self.core.cancel(read)
            self._batcher.schedule(self)

    def _watch(self, descriptor: int) -> None:
        self.loop.add_reader(descriptor, self.on_readable, (descriptor,))

    def _unwatch(self, descriptor: int) -> None:
        if not self.loop.is_closed():
            self.loop.remove_reader(descriptor)


class Batcher:
    """Batches the socket I/O of all clients on one event loop into a single callback.

    Attributes:
        scheduled: The clients that have I/O to do in the next callback, as an ordered set.
    """

    def __init__(self, loop: AbstractEventLoop) -> None:
        self.scheduled: dict[AsyncRunner, None] = {}
        self._loop = loop
        self._woken: list[AsyncRunner] = []  # they delivered results to tasks that have yet to run
        self._is_batch_queued = False
        self._due: dict[AsyncRunner, float] = {}
        self._timer: TimerHandle | None = None
        self._timer_at = NEVER

    def schedule(self, runner: AsyncRunner) -> None:
        self.scheduled[runner] = None
        if not self._woken:  # otherwise a batch follows the tasks that were just woken
            self._queue_batch()

    def schedule_after_tasks(self, runner: AsyncRunner) -> None:
        """Delay a client's socket I/O until the tasks that just received responses have run.

        Any new requests from those tasks can then be sent in one batch.
        """
        if not self._woken:
            self._loop.call_soon(self._after_tasks)
        self._woken.append(runner)

    def _queue_batch(self) -> None:
        if not self._is_batch_queued:
            self._is_batch_queued = True
            self._loop.call_soon(self._run_batch)

    def _after_tasks(self) -> None:
        woken, self._woken = self._woken, []
        for runner in woken:  # not earlier: a batch that is already queued precedes their tasks
            self.scheduled[runner] = None
        if len(woken) == 1:
            self._run_batch()
        else:  # the tasks of the later runners are queued behind this callback
            self._queue_batch()

    def _run_batch(self) -> None:
        runners, self.scheduled = self.scheduled, {}
        self._is_batch_queued = False
        for runner in runners:
            if completed := runner.connections.step():
                runner.deliver(completed)
        for runner in runners:
            runner.connections.flush()
        for runner in runners:
            if runner.connections.recheck():
                runner.on_readable(())  # the descriptor will not signal these events
            due = runner.connections.due()
            if due == NEVER:
                self._due.pop(runner, None)
                continue
            self._due[runner] = due
            if due < self._timer_at:
                self._set_timer(due)

    def _set_timer(self, due: float) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer_at = due
        delay_s = max(TIMER_S_MIN, due - monotonic())
        self._timer = self._loop.call_later(delay_s, self._on_timer)

    def _on_timer(self) -> None:
        """Process the clients whose timeout or retry is due, and set the timer for the next one.

        All clients on the event loop share one timer, so it may fire when nothing is due.
        """
        self._timer, self._timer_at = None, NEVER
        now = monotonic()
        for runner in [runner for runner, due in self._due.items() if due <= now]:
            del self._due[runner]
            runner.on_readable(None)
        if self._due:
            self._set_timer(min(self._due.values()))


_batchers = weakref.WeakValueDictionary[tuple[Process, AbstractEventLoop], Batcher]()


def _batcher_for(loop: AbstractEventLoop) -> Batcher:
    key = current_process(), loop
    batcher = _batchers.get(key)
    if batcher is None:
        batcher = _batchers[key] = Batcher(loop)
    return batcher


def _is_current(loop: AbstractEventLoop) -> bool:
    with suppress(RuntimeError):
        return get_running_loop() is loop
    return False


def _close_when_idle(runners: dict[AbstractEventLoop, AsyncRunner]) -> None:
    """Close the connections of a client that was garbage-collected.

    A running event loop may be using the connections, so that loop is asked to close them.
    """
    for loop, runner in runners.items():
        if loop.is_running() and runner.process.is_current:
            loop.call_soon_threadsafe(runner.close)
        else:
            runner.close()
