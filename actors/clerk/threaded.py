"""The transport of the blocking client.

One thread at a time runs the I/O loop. Only that thread uses the router and the sockets, and other
threads queue their calls for it. If no thread is running the loop, a caller runs it until its own
call completes, which saves two context switches. A background thread handles calls that no caller
is blocked on, and under gevent all calls.
See docs/internals/decisions/0006-clerk-io-thread.md.
"""

import math
import os
import select
import threading
import time
import weakref
from collections import deque
from collections.abc import Callable, Iterable
from concurrent.futures import Future, InvalidStateError
from contextlib import suppress
from functools import partial
from queue import Empty
from typing import Any, Generic, Protocol, TypeVar

from ...kv.clerk.admin import NodeRequest
from ...kv.clerk.op import Request
from ...kv.clerk.op.values import to_seconds
from ...kv.clerk.outcomes import Completion, Failed, Ok
from ...kv.clerk.reads import ReadCall
from ...kv.clerk.router import Router
from ...kv.clerk.stream import Stream
from ...kv.clerk.writer import ACKNOWLEDGE_S
from ...kv.commands import encode
from ...kv.commands.validate import SizeLimits
from ...messages.client import WAIT
from ...messages.errors import ErrorCode
from ...messages.peer import SYSTEM_REGION
from .connections import AnyRequest, Connections, ErrorFactory, Target, check_public_key
from .forks import PerProcess, abandon
from .threads import Domain, current_domain, daemon, new_poll, new_wakeups, park_if_forked

CLOSE_S = 5.0
"""How long `close` waits for the background thread."""

NO_THREAD = 0

T = TypeVar("T")

RunnerFactory = Callable[[Target, float, ErrorFactory], "Runner"]

_lock = PerProcess(threading.Lock)
"""Held briefly while creating a Runner, or while creating the lock that a PendingCall waits on.

Its holder must not switch greenlets, because it may be a native lock.
"""


class _Call(Protocol):
    @property
    def request(self) -> AnyRequest: ...

    def complete(self, outcome: Ok | Exception) -> None:
        """Hand the result or error to the waiting caller. Repeated completions are ignored."""


class PendingCall(Generic[T]):
    """The pending result of a call. Like a Future, but about ten times cheaper."""

    __slots__ = ("_outcome", "_ready", "request")

    def __init__(self, request: Request[T] | NodeRequest[T]) -> None:
        self.request = request
        self._outcome: Ok | Exception | None = None
        self._ready: threading.Lock | None = None

    def done(self) -> bool:
        """Return whether the request has completed, successfully or not."""
        return self._outcome is not None

    def result(self) -> T:
        """Wait for the call, and return its result or raise its error."""
        if self._outcome is None:
            with _lock.get():
                if self._ready is None:
                    ready = threading.Lock()
                    ready.acquire()
                    self._ready = ready
            if self._outcome is None:
                with self._ready:  # `complete` releases it, and each waiter releases it again
                    pass
        outcome = self._outcome
        assert outcome is not None
        if isinstance(outcome, Ok):
            result: T = self.request.returns(*outcome)
            return result
        raise outcome

    def complete(self, outcome: Ok | Exception) -> None:
        # Set the outcome before reading the lock; `result` does it in the opposite order.
        if self._outcome is None:
            self._outcome = outcome
            if self._ready is not None:
                self._ready.release()

    def __repr__(self) -> str:
        return f"<PendingCall {'done' if self.done() else 'pending'}>"


class _FutureCall(Future[T]):
    def __init__(self, request: Request[T]) -> None:
        super().__init__()
        self.request = request
        if request.consistency != WAIT:
            self.set_running_or_notify_cancel()  # only a watch can be cancelled

    def complete(self, outcome: Ok | Exception) -> None:
        with suppress(InvalidStateError):  # cancelled, or already completed
            if not isinstance(outcome, Ok):
                self.set_exception(outcome)
                return
            try:
                result = self.request.returns(*outcome)
            except ValueError as error:
                self.set_exception(error)
            else:
                self.set_result(result)


class Transport:
    """Sends a blocking client's requests to the cluster. Any number of threads may share it.

    It connects on first use. After a fork, the child gets new connections and a new session.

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
        self._runner: Runner | None = None  # the one that was used last
        self._runners: dict[Domain, Runner] = {}
        self._new_runner: RunnerFactory = Runner

    def use_runner(self, new_runner: RunnerFactory) -> None:
        """Choose another kind of I/O loop, before the first request."""
        assert self._runner is None
        self._new_runner = new_runner

    @property
    def router(self) -> Router | None:
        """The object that routes and retries requests, or None if no request has been made yet."""
        return self._runner.router if self._runner else None

    def call(self, request: Request[T] | NodeRequest[T]) -> T:
        """Send a request and wait for its result."""
        runner = self._current_runner(request)
        runner.check_may_block()
        call = PendingCall(request)
        runner.submit(call)
        return runner.wait(call)

    def start(self, request: Request[T] | NodeRequest[T]) -> PendingCall[T]:
        """Send a request without waiting for it."""
        runner = self._current_runner(request)
        runner.check_may_block()
        call = PendingCall(request)
        runner.submit(call)
        runner.ensure_running()
        return call

    def wait(self, call: PendingCall[T]) -> T:
        """Wait for a request that was sent earlier, and return its result or raise its error."""
        assert self._runner is not None
        return self._runner.wait(call) if len(self._runners) == 1 else call.result()

    def submit(self, request: Request[T]) -> Future[T]:
        """Send a request, and return a future for its result."""
        future, _ = self._submit(request, None)
        return future

    def open(self, request: Request[T], stream: Stream) -> tuple[Future[T], Callable[[], None]]:
        """Open a watch's stream; see `AsyncTransport.open`."""
        return self._submit(request, stream)

    def check_may_block(self) -> None:
        """Raise RuntimeError if called from a future's callback.

        Callbacks run inside the client's I/O loop, so a blocking request there would deadlock.
        """
        if self._runner is not None:
            self._runner.check_may_block()

    def close(self) -> None:
        """Fail all pending calls, and close the connections."""
        with _lock.get():
            self.is_closed = True
        for runner in list(self._runners.values()):
            runner.close()

    def _submit(
        self, request: Request[T], stream: Stream | None
    ) -> tuple[Future[T], Callable[[], None]]:
        runner = self._current_runner(request)
        future = _FutureCall(request)
        read = runner.submit(future, stream)
        if read is not None and request.consistency == WAIT:
            future.add_done_callback(lambda _: runner.cancel_if_cancelled(future, read))
        runner.ensure_running()
        return future, partial(runner.resume, future, read)

    def _current_runner(self, request: AnyRequest) -> "Runner":
        runner = self._runner
        domain = current_domain()
        if runner is not None and runner.domain == domain:
            return runner
        command = request.command if isinstance(request, Request) else None
        if not self.is_closed:
            check_public_key(self.target, self._make_error)
        with _lock.get():
            if self.is_closed:
                raise self._make_error(Failed(ErrorCode.CLOSED), command, SizeLimits(), "")
            if runner := self._runners.get(domain):
                self._runner = runner
                return runner
            if self._runner is not None and not self._runner.process.is_current:
                abandon(self._runners)
                self._runners = {}
            try:
                runner = self._new_runner(self.target, self.timeout, self._make_error)
            except OSError as error:
                outcome = Failed(ErrorCode.NO_DESCRIPTOR)
                raise self._make_error(outcome, command, SizeLimits(), "") from error
            weakref.finalize(self, runner.close)
            self._runner = self._runners[domain] = runner
        try:
            runner.start()
        except RuntimeError:  # out of threads, so the next call tries again
            self._runner = None
            del self._runners[domain]
            raise
        return runner


class Runner:
    """Runs one client's I/O loop, on a waiting caller's thread or on a background thread."""

    def __init__(self, target: Target, timeout: float, make_error: ErrorFactory) -> None:
        self.domain = self.process, self._is_green = current_domain()
        self._get_ident = threading.get_ident  # gevent may replace it later
        self._timeout = timeout
        self._make_error = make_error
        self._wakeup_reader, self._wakeup_writer = os.pipe()
        # Closing them any earlier could make a late caller write to a reused descriptor.
        weakref.finalize(self, _close_pipe, self._wakeup_reader, self._wakeup_writer)
        os.set_blocking(self._wakeup_reader, False)
        os.set_blocking(self._wakeup_writer, False)
        poll = self._poll = new_poll()
        poll.register(self._wakeup_reader, select.POLLIN)
        self._connections = Connections(
            target, lambda descriptor: poll.register(descriptor, select.POLLIN), poll.unregister
        )
        self.router = self._connections.router
        self._inbox: deque[tuple[_Call, Callable[..., None], tuple[Any, ...]]] = deque()
        self._undelivered: deque[Completion] = deque()
        # Also the memory barrier for moving sockets between threads. It is an RLock so that only
        # its holder can release it.
        self._running = threading.RLock()
        self._running_thread = NO_THREAD
        self._is_mid_turn = False
        self._is_asleep = False
        self._is_closing = False
        self._has_stopped = False
        self._background_wakeups = new_wakeups()
        self._has_timer = False  # the background thread must wake up periodically
        self._thread = daemon(self._run, "kvorum-clerk")

    def start(self) -> None:
        """Start the background thread."""
        self._thread.start()

    def submit(self, call: _Call, stream: Stream | None = None) -> ReadCall | None:
        """Queue a request for the I/O loop.

        For a key-value read, returns the handle with which the read can be cancelled. For any other
        request, returns None.
        """
        request = call.request
        if self._is_closing:
            raise self._connections.error(self._make_error, Failed(ErrorCode.CLOSED), request)
        if request.timeout is None:
            timeout = idle_timeout_s = self._timeout
        else:
            timeout, idle_timeout_s = to_seconds(request.timeout, "timeout"), 0
        deadline = time.monotonic() + timeout
        if isinstance(request, NodeRequest):
            self._enqueue(call, self.router.request, (call, request, deadline))
        elif request.consistency is None:
            arguments = call, encode(request.command), deadline, SYSTEM_REGION, idle_timeout_s
            self._enqueue(call, self.router.write, arguments)
        else:
            read = ReadCall(call, encode(request.command), deadline, idle_timeout_s, stream)
            self._enqueue(call, self.router.read, (request.consistency, read))
            return read
        return None

    def resume(self, call: _Call, read: ReadCall | None) -> None:
        """Let the server continue a watch's stream."""
        self._enqueue(call, self.router.resume, (read,))
        self.ensure_running()

    def cancel_if_cancelled(self, future: _FutureCall[Any], read: ReadCall) -> None:
        """Tell the server to close a watch if the caller has cancelled `future`."""
        if not future.cancelled():
            return
        future.set_running_or_notify_cancel()
        if not self._is_closing and self.process.is_current:
            self._enqueue(future, self.router.cancel, (read,))
            self.ensure_running()

    def wait(self, call: PendingCall[T]) -> T:
        """Wait for a call's result, running the I/O loop on this thread if no other thread is."""
        if self._is_green:  # a `gevent.Timeout` in the middle of a turn would close the clerk
            self.ensure_running()
            return call.result()
        try:
            if not call.done() and self._running.acquire(blocking=False):
                self._run_turns(call)
        except BaseException:
            self._stop_running()  # Ctrl-C can arrive between acquiring the lock and using it
            raise
        return call.result()

    def ensure_running(self) -> None:
        """Wake the background thread, unless some thread is already running the I/O loop."""
        if self._running_thread == NO_THREAD:  # a runner checks the inbox after it stops
            self._background_wakeups.put(None)

    def check_may_block(self) -> None:
        if self._get_ident() == self._running_thread:
            raise RuntimeError(
                "a future's callback must not wait for the same clerk, which would deadlock;"
                " use clerk.submit instead"
            )

    def close(self) -> None:
        """Fail all pending requests and stop the I/O thread. Does nothing in a forked child."""
        if self._is_closing or not self.process.is_current:
            return
        self._is_closing = True
        self._background_wakeups.put(None)
        os.write(self._wakeup_writer, b"\0")
        is_own_thread = self._get_ident() in (self._thread.ident, self._running_thread)
        if self._thread.is_alive() and not is_own_thread and self.domain == current_domain():
            self._thread.join(CLOSE_S)

    def _enqueue(self, call: _Call, action: Callable[..., None], args: tuple[Any, ...]) -> None:
        self._inbox.append((call, action, args))
        if self._is_asleep:
            self._is_asleep = False
            os.write(self._wakeup_writer, b"\0")
        if self._has_stopped:
            self._fail_inbox()  # it stopped after our check, and may have missed this call

    def _run(self) -> None:
        try:
            while not self._is_closing:
                with suppress(Empty):
                    self._background_wakeups.get(timeout=ACKNOWLEDGE_S if self._has_timer else None)
                park_if_forked()
                if self._running.acquire(blocking=False):
                    self._run_turns(None)
        finally:
            self._is_closing = True
            with self._running:
                self._undelivered += self._connections.close()
                self._has_stopped = True
                self._deliver()
                self._fail_inbox()

    def _run_turns(self, call: PendingCall[Any] | None) -> None:
        """Run the I/O loop until `call` completes.

        If `call` is None, run until no request is pending.
        """
        self._running_thread = self._get_ident()
        try:
            self._turn()
            while not self._may_stop(call):
                self._receive(self._sleep())
                if not self._may_stop(call):
                    self._turn()
        finally:
            self._stop_running()

    def _stop_running(self) -> None:
        """Give up this thread's ownership of the I/O loop, so that another thread can run it.

        This is idempotent, so it can be called again if Ctrl-C interrupts it.
        """
        if self._running_thread == self._get_ident():
            # An interrupted turn may have left the router in an inconsistent state.
            self._is_closing |= self._is_mid_turn
            self._running_thread = NO_THREAD
        has_work = self.router.has_work or self._is_closing
        had_timer = self._has_timer
        self._has_timer = self.router.due(time.monotonic()) != math.inf
        # After a key rotation, an idle client's sockets would repeat a failing handshake forever.
        self._has_timer |= self._connections.follows_rotation
        with suppress(RuntimeError):  # already released
            self._running.release()
        if has_work or self._inbox or (self._has_timer and not had_timer):
            self._background_wakeups.put(None)

    def _may_stop(self, call: PendingCall[Any] | None) -> bool:
        if self._is_closing:
            return True
        if call is not None:
            return call.done()
        return not (self._inbox or self.router.has_work)

    def _turn(self) -> None:
        self._is_mid_turn = True
        inbox, connections = self._inbox, self._connections
        needs_turn = True
        while needs_turn:
            while inbox:
                _, action, args = inbox.popleft()
                action(*args)
            self._undelivered += connections.step()
            connections.flush()
            needs_turn = connections.recheck()
            self._deliver()
        self._is_mid_turn = False

    def _receive(self, readable: Iterable[int] | None) -> None:
        self._is_mid_turn = True
        self._undelivered += self._connections.receive(readable)
        self._deliver()
        self._is_mid_turn = False

    def _sleep(self) -> Iterable[int] | None:
        """Block until a response arrives, a request is submitted or a timer expires.

        Returns the file descriptors that are readable. After a timeout it returns None, and the
        caller checks all sockets.
        """
        wait_s = self._connections.due() - time.monotonic()
        self._is_asleep = True
        try:
            if self._inbox or self._is_closing:  # any later caller sees `_is_asleep` and wakes us
                return ()
            wait_ms = None if wait_s == math.inf else max(0, math.ceil(wait_s * 1000))
            events = self._poll.poll(wait_ms)
        finally:
            self._is_asleep = False
            if self._is_green:
                park_if_forked()
        if not events:
            return None
        readable = [descriptor for descriptor, _ in events]
        if self._wakeup_reader in readable:
            os.read(self._wakeup_reader, 4096)
            readable.remove(self._wakeup_reader)
        return readable

    def _fail_inbox(self) -> None:
        closed = Failed(ErrorCode.CLOSED)
        with suppress(IndexError):
            while True:
                call, _, _ = self._inbox.popleft()
                call.complete(self._connections.error(self._make_error, closed, call.request))

    def _deliver(self) -> None:
        """Hand the results of finished requests to their callers."""
        undelivered = self._undelivered
        while undelivered:
            # Dequeue last. If Ctrl-C interrupts this, delivering a result twice is harmless, but
            # losing it would block its caller forever.
            call, outcome = undelivered[0]
            if isinstance(outcome, Ok):
                call.complete(outcome)
            else:
                call.complete(self._connections.error(self._make_error, outcome, call.request))
            undelivered.popleft()


def _close_pipe(reader: int, writer: int) -> None:
    os.close(reader)
    os.close(writer)
