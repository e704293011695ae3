"""The blocking client's actor, and the transport through which the application reaches it.

    application's threads            ClerkActor's thread                  KVServers
    Transport.call  ──── inbox ────> ClerkCore, Connections <── DEALER ────> ROUTER
                    <─ PendingCall ─

A signal handler can interrupt the application's thread anywhere, with an exception or with a call
of its own. That thread therefore takes no lock and touches no socket: it appends a message to the
inbox, and waits for the result. See docs/internals/decisions/0006-clerk-io-thread.md.
"""

import math
import select
import sys
import threading
import weakref
from collections.abc import Callable, Iterable
from concurrent.futures import Future
from functools import partial
from typing import Any

import zmq

from ...concurrency.forks import abandon
from ...concurrency.relay import Relay, logger
from ...concurrency.threads import Domain, current_domain, new_poll, park_if_forked, start_thread
from ...kv.clerk.admin import NodeRequest
from ...kv.clerk.core import ClerkCore
from ...kv.clerk.explain import CLERK_BUG
from ...kv.clerk.op import Request
from ...kv.clerk.op.values import to_seconds
from ...kv.clerk.outcomes import Completion, Failed, Ok, Unknown
from ...kv.clerk.reads import ReadCall
from ...kv.clerk.stream import Stream
from ...kv.commands.validate import SizeLimits
from ...messages.errors import ErrorCode
from ...platforms.clocks import monotonic
from .calls import Call, FutureCall, ObservedCall
from .calls import PendingCall as PendingCall  # noqa: PLC0414 - the twin of `AsyncPendingCall`
from .connections import (
    RETIREMENT_CHECK_S,
    AnyRequest,
    Connections,
    ErrorFactory,
    Target,
    check_public_key,
)
from .inbox import Inbox

CLOSE_S = 5.0
"""How long `close` waits for the actor's thread."""

SLEEP_S_MAX = 3_600.0
"""The longest that the actor sleeps at a time, because `poll` refuses very long timeouts."""


ActorFactory = Callable[[Target, float, ErrorFactory], "ClerkActor"]

_Message = tuple[Callable[..., None], Call, tuple[Any, ...]]
"""A handler of the actor, the call that it handles, and its other arguments."""


class Transport:
    """Sends a blocking client's requests to the cluster. Any number of threads may share it.

    The first request starts an actor. So does the first one in a forked child, and the first one
    after an actor has failed. Each actor has its own connections and session.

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
        self._latest: ClerkActor | None = None
        self._actors: dict[Domain, ClerkActor] = {}
        self._new_actor: ActorFactory = ClerkActor
        finalizer = weakref.finalize(self, _stop_all, self._actors)
        finalizer.atexit = False  # the application's exit handlers may still send requests

    def use_actor(self, new_actor: ActorFactory) -> None:
        """Choose another kind of actor, before the first request."""
        assert self._latest is None
        self._new_actor = new_actor

    @property
    def core(self) -> ClerkCore | None:
        """The object that routes and retries requests, or None if none has been sent yet."""
        return self._latest.core if self._latest else None

    def call[T](self, request: Request[T] | NodeRequest[T]) -> T:
        """Send a request and wait for its result."""
        return self.start(request).result()

    def start[T](self, request: Request[T] | NodeRequest[T]) -> PendingCall[T]:
        """Send a request without waiting for it."""
        actor = self._current_actor(request)
        actor.check_may_block()
        call = PendingCall(request)
        actor.submit(call)
        return call

    def wait[T](self, call: PendingCall[T]) -> T:
        """Wait for a request that was sent earlier, and return its result or raise its error."""
        return call.result()

    def submit[T](self, request: Request[T]) -> Future[T]:
        """Send a request, and return a future for its result."""
        actor = self._current_actor(request)
        future = FutureCall(request, actor.futures)
        actor.submit(future)
        return future

    def observe[T](self, request: Request[T]) -> ObservedCall[T]:
        """Send a request, and return a call that reports its completion on the actor's thread."""
        actor = self._current_actor(request)
        call = ObservedCall(request, actor.cancel)
        actor.submit(call)
        return call

    def open[T](
        self, request: Request[T], stream: Stream
    ) -> tuple[ObservedCall[T], Callable[[], None]]:
        """Open a watch's stream; see `AsyncTransport.open`."""
        actor = self._current_actor(request)
        call = ObservedCall(request, actor.cancel)
        try:
            actor.submit(call, stream)
            return call, partial(actor.resume, call)
        except BaseException:  # the interrupted caller has no means to close the stream
            call.cancel()
            raise

    def close(self) -> None:
        """Fail all pending calls, and close the connections."""
        self.is_closed = True
        own_actor = self._actors.get(current_domain())
        _stop_all(self._actors)
        if own_actor and not sys.is_finalizing():
            own_actor.join(CLOSE_S)
            logger.flush()  # a forked child may exit without running the exit handlers

    def _current_actor(self, request: AnyRequest) -> ClerkActor:
        domain = current_domain()
        actor = self._actors.get(domain)
        if actor is None and not self.is_closed:
            check_public_key(self.target, self._make_error)
            # An actor owns nothing before its first request, so the loser of a race is dropped.
            new = self._new_actor(self.target, self.timeout, self._make_error)
            new.when_stopping(partial(self._actors.pop, domain))
            actor = self._actors.setdefault(domain, new)
        # After the exit handlers, no other thread runs, so a call from `__del__` would hang.
        if actor is None or self.is_closed or sys.is_finalizing():
            raise _error(self._make_error, Failed(ErrorCode.CLOSED), request)
        self._latest = actor
        return actor


class ClerkActor:
    """A thread that owns one client's core and sockets. Any thread may call its public methods.

    Attributes:
        core: The actor's core, once its thread has started. Other threads may only read it.
        futures: Completes the futures of `Clerk.submit`.
    """

    def __init__(self, target: Target, timeout: float, make_error: ErrorFactory) -> None:
        self.core: ClerkCore | None = None
        self.futures = Relay("kvorum-futures")
        self._target = target
        self._timeout = timeout
        self._make_error = make_error
        self._process, _ = current_domain()
        self._on_stopping: Callable[[], object] = lambda: None

        self._inbox = Inbox[_Message]()
        self._is_started = False
        self._is_stopping = False
        self._first_thread = threading.Lock()
        self._stopped = threading.Lock()  # released when the thread exits
        self._stopped.acquire()

        # Only the actor's thread changes these.
        self._get_ident = threading.get_ident  # gevent may replace it later
        self._thread_id: int | None = None
        self._pending: dict[Call, ReadCall | None] = {}  # the calls that the core has
        self._stop_reason: ErrorCode | None = None

    # On the application's threads

    def when_stopping(self, callback: Callable[[], object]) -> None:
        """Set a function that the actor's thread calls before it fails the pending calls."""
        self._on_stopping = callback

    def submit(self, call: Call, stream: Stream | None = None) -> None:
        """Send a call's request. A watch passes the stream that receives its events."""
        if call.request.timeout is not None:
            to_seconds(call.request.timeout, "timeout")  # raises for a wrong type, on this thread
        if not self._is_started:
            start_thread(self._run, "kvorum-clerk")
            self._is_started = True
        self._post(self._on_submit, call, monotonic(), stream)

    def resume(self, call: Call) -> None:
        """Let the server continue a watch's stream."""
        self._post(self._on_resume, call)

    def cancel(self, call: Call) -> None:
        """Close a watch's stream."""
        self._post(self._on_cancel, call)

    def check_may_block(self) -> None:
        if self._get_ident() == self._thread_id:
            raise RuntimeError(
                "a finalizer or signal handler that runs on the clerk's own thread cannot wait for"
                " a request; use clerk.submit instead"
            )

    def stop(self) -> None:
        """Make the thread fail all pending calls and exit, unless the caller is a forked child."""
        if self._process.is_current:
            self._is_stopping = True
            self._inbox.wake()
        else:
            abandon(self)

    def join(self, timeout: float) -> None:
        """After `stop`, wait until the connections are closed and the futures are complete."""
        is_own_thread = self._get_ident() == self._thread_id
        if not is_own_thread and self._is_started and self._stopped.acquire(timeout=timeout):
            self._stopped.release()
            self.futures.join(timeout)

    def _post(self, handler: Callable[..., None], call: Call, *arguments: Any) -> None:  # noqa: ANN401
        self._inbox.put((handler, call, arguments))
        if self._stop_reason:  # the thread may have exited before this message arrived
            self._fail_inbox(self._stop_reason)

    # On the actor's thread

    def _run(self) -> None:
        # Concurrent or interrupted first calls may each have started a thread.
        if not self._first_thread.acquire(blocking=False):
            return
        self._thread_id = self._get_ident()
        reason = ErrorCode.INTERNAL
        try:
            reason = self._serve()
        except Exception:  # noqa: BLE001 - the callers get an error
            logger.exception("the clerk's thread has failed, and the next call starts a new one")
        finally:
            self._on_stopping()
            self._stop_reason = reason
            self._fail_pending(reason)
            self._fail_inbox(reason)
            self._inbox.close()
            self._thread_id = None  # another thread may get the same ID
            self._stopped.release()

    def _serve(self) -> ErrorCode:
        """Run until the actor is stopped, and return the error for the calls that remain."""
        try:
            self._connect()
        except OSError, zmq.ZMQError:
            return ErrorCode.NO_DESCRIPTOR
        try:
            while not self._is_stopping:
                self._turn()
                readable = self._sleep()
                self._deliver(self._connections.receive(readable))
        finally:
            unfinished = self._connections.close()
        self._deliver(unfinished)
        return ErrorCode.CLOSED

    def _connect(self) -> None:
        poll = self._poll = new_poll()

        def watch(descriptor: int) -> None:
            poll.register(descriptor, select.POLLIN)

        self._wakeup = self._inbox.open()
        watch(self._wakeup)
        self._connections = Connections(self._target, watch, poll.unregister)
        self.core = self._connections.core

    def _turn(self) -> None:
        """Pass the inbox to the core, send its requests, and deliver its results."""
        messages = self._inbox.messages
        connections = self._connections
        needs_turn = True
        while needs_turn:
            while messages:
                handler, call, arguments = messages.popleft()
                handler(call, *arguments)
            completed = connections.step()
            connections.flush()
            needs_turn = connections.recheck()
            self._deliver(completed)

    def _on_submit(self, call: Call, submitted_at: float, stream: Stream | None) -> None:
        self._pending[call] = None  # first, so that the call ends even if the core has a bug
        core = self._connections.core
        self._pending[call] = core.submit(call, call.request, submitted_at, self._timeout, stream)

    def _on_resume(self, call: Call) -> None:
        if read := self._pending.get(call):
            self._connections.core.resume(read)

    def _on_cancel(self, call: Call) -> None:
        if read := self._pending.pop(call, None):
            self._connections.core.cancel(read)

    def _sleep(self) -> Iterable[int] | None:
        """Block until a response arrives, a message is posted or a timer expires.

        Returns the sockets' descriptors that are readable. After a timeout it returns None, and the
        caller checks all sockets.
        """
        # After a key rotation, an idle client's sockets would repeat a failing handshake forever.
        limit_s = RETIREMENT_CHECK_S if self._connections.follows_rotation else SLEEP_S_MAX
        wait_s = min(limit_s, self._connections.due() - monotonic())
        self._inbox.expect_wakeup()
        if self._inbox.messages or self._is_stopping:
            wait_s = 0
        events = self._poll.poll(math.ceil(max(0, wait_s) * 1000))
        park_if_forked()
        if not events:
            return None
        readable = [descriptor for descriptor, _ in events]
        if self._wakeup in readable:
            readable.remove(self._wakeup)
            self._inbox.on_wakeup()
        return readable

    def _deliver(self, completed: list[Completion]) -> None:
        for call, outcome in completed:
            if isinstance(outcome, Ok):
                call.complete(outcome)
            else:
                call.complete(self._connections.error(self._make_error, outcome, call.request))
            self._pending.pop(call, None)

    def _fail_pending(self, reason: ErrorCode) -> None:
        """End the calls of a core that has failed, and so cannot tell which ones it has sent."""
        for call in self._pending:
            is_read = isinstance(call.request, Request) and call.request.consistency is not None
            outcome = Failed(reason) if is_read else Unknown(reason)
            call.complete(_error(self._make_error, outcome, call.request))
        self._pending.clear()

    def _fail_inbox(self, reason: ErrorCode) -> None:
        for _, call, _ in self._inbox.drain():
            call.complete(_error(self._make_error, Failed(reason), call.request))


def _stop_all(actors: dict[Domain, ClerkActor]) -> None:
    for actor in actors.copy().values():
        actor.stop()


def _error(make_error: ErrorFactory, outcome: Failed | Unknown, request: AnyRequest) -> Exception:
    command = request.command if isinstance(request, Request) else None
    diagnosis = CLERK_BUG if outcome.code is ErrorCode.INTERNAL else ""
    return make_error(outcome, command, SizeLimits(), diagnosis)
