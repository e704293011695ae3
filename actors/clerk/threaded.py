"""The turns of a Clerk: run by a caller that waits, or by the clerk's own thread while none does.

One thread at a time is the runner: it alone touches the brain and the sockets, all others hand it
their calls. A caller that finds no runner becomes it until its own call ends, which saves two
changes of threads. The clerk's own thread runs what is then still on its way (decision 0006).
"""

import math
import os
import select
import threading
import time
import weakref
from collections import deque
from collections.abc import Iterable
from concurrent.futures import Future
from contextlib import suppress
from queue import Empty, SimpleQueue
from typing import Any, Generic, Protocol, TypeVar, cast

from ...client.arguments import Target, level_of
from ...client.errors import ClerkClosed, error_of, key_in
from ...kv.client.op import Request, in_space
from ...kv.client.outcomes import Failed, Ok, Outcome, Settled
from ...kv.client.read_calls import ReadCall
from ...kv.client.writing import ACKNOWLEDGE_S
from ...kv.commands import encode
from ...kv.commands.validate import SizeLimits
from ...messages.client import Operation
from ...messages.errors import ErrorCode
from .connections import Connections

CLOSE_S = 5.0

NOBODY = 0
"""No thread has this identity."""

T = TypeVar("T")


class Pending(Protocol):
    """A call that has not ended; one or no thread waits for it."""

    request: Request[Any]

    def settle(self, outcome: Outcome, limits: SizeLimits) -> None:
        """The call ended; limits are the cluster's, for the sentence. A second time is nothing."""


Token = TypeVar("Token", bound=Pending)


_FIRST_TO_WAIT = threading.Lock()
"""Held for a moment by a thread that begins to wait for a Waiter."""


class Waiter(Generic[T]):
    """A call that a thread, or a few, may wait for; a tenth of a Future's price."""

    __slots__ = ("_limits", "_lock", "_outcome", "request")

    def __init__(self, request: Request[T]) -> None:
        self.request = request
        self._outcome: Outcome | None = None
        self._limits = SizeLimits()
        self._lock: threading.Lock | None = None

    @property
    def has_ended(self) -> bool:
        """Whether result() returns at once."""
        return self._outcome is not None

    def settle(self, outcome: Outcome, limits: SizeLimits) -> None:
        """The call ended. Outcome first, then the lock: result() looks the other way round."""
        if self._outcome is None:
            self._limits = limits
            self._outcome = outcome
            if self._lock is not None:
                self._lock.release()

    def result(self) -> T:
        """What the call returns, when it has ended; raises what went wrong."""
        if self._outcome is None:
            with _FIRST_TO_WAIT:
                if self._lock is None:
                    lock = threading.Lock()
                    lock.acquire()
                    self._lock = lock
            if self._outcome is None:
                with self._lock:  # settle() releases it once, and each thread for the next
                    pass
        outcome = self._outcome
        assert outcome is not None
        if isinstance(outcome, Ok):
            return cast("T", self.request.returns(*outcome))
        raise error_of(outcome, self.request.command, self._limits)


class Promise(Future[T]):
    """A call as a future."""

    def __init__(self, request: Request[T]) -> None:
        super().__init__()
        self.request = request
        self.set_running_or_notify_cancel()  # it is on its way: it cannot be taken back

    def settle(self, outcome: Outcome, limits: SizeLimits) -> None:
        """The call ended."""
        if self.done():
            return
        if isinstance(outcome, Ok):
            self.set_result(self.request.returns(*outcome))
        else:
            self.set_exception(error_of(outcome, self.request.command, limits))


Submitted = tuple[Pending, Operation, float] | tuple[int, ReadCall]


class ClerkLoop:
    """Runs the turns of one clerk."""

    def __init__(self, target: Target, timeout_s: float) -> None:
        """timeout_s: of calls that do not say how long they may take."""
        self._timeout_s = timeout_s
        self._process = os.getpid()
        self._woken, self._wake = os.pipe()
        # Not closed by our thread: a caller that is about to write would hit a reused descriptor.
        weakref.finalize(self, _close_both, self._woken, self._wake)
        os.set_blocking(self._woken, False)
        os.set_blocking(self._wake, False)
        self._poll = select.poll()
        self._poll.register(self._woken, select.POLLIN)
        self._connections = Connections(target, lambda fd: self._poll.register(fd, select.POLLIN))
        self._router = self._connections.router
        self._inbox: deque[Submitted] = deque()
        self._untold: deque[Settled] = deque()
        # A full fence, too: sockets change threads under it. Only its holder can release it.
        self._running = threading.RLock()
        self._runner = NOBODY
        self._is_in_turn = False
        self._is_asleep = False
        self._is_closing = False
        self._has_ended = False
        self._wishes: SimpleQueue[None] = SimpleQueue()  # that our thread be the runner
        self._is_attentive = False  # our thread looks each second whether anything is due
        self._thread = threading.Thread(target=self._run, name="clerk", daemon=True)
        self._thread.start()

    @property
    def endpoints(self) -> tuple[str, ...]:
        """All servers known."""
        return self._router.endpoints

    @property
    def revision(self) -> int:
        """The highest that an answer told of."""
        return self._router.revision

    def submit(self, token: Token) -> Token:
        """Hand in a call; writes of one thread take effect in this order."""
        command, timeout_s, level, *_ = token.request
        operation = encode(command)
        deadline = time.monotonic() + (self._timeout_s if timeout_s is None else timeout_s)
        if level is None:
            self._hand_in((token, operation, deadline), operation)
        else:
            read = ReadCall(token, operation, deadline)
            self._hand_in((level_of(level), read), operation)
        return token

    def wait_for(self, waiter: Waiter[T]) -> T:
        """The result of a call that was handed in; runs the turns if no other thread does."""
        try:
            if not waiter.has_ended and self._running.acquire(blocking=False):
                self._run_turns(waiter)
        except BaseException:
            self._stop_running()  # an interrupt may come when the lock is taken and not yet used
            raise
        return waiter.result()

    def leave(self, token: Token) -> Token:
        """Nobody waits for this call now: see that some thread runs the turns."""
        if self._runner == NOBODY:  # a runner looks at the inbox after it has stopped
            self._wishes.put(None)
        return token

    def check_may_wait(self) -> None:
        """A callback of a future runs on the runner's thread, which would wait for itself."""
        if threading.get_ident() == self._runner:
            raise RuntimeError("a future's callback must not wait for another call of its clerk")

    def close(self) -> None:
        """End all that waits, and the thread; a fork of its process leaves both alone."""
        if self._is_closing or self._process != os.getpid():
            return
        self._is_closing = True
        self._wishes.put(None)
        os.write(self._wake, b"\0")
        if threading.get_ident() not in (self._thread.ident, self._runner):
            self._thread.join(CLOSE_S)

    def _hand_in(self, submitted: Submitted, operation: Operation) -> None:
        if self._process != os.getpid():
            reason = "a clerk does not survive a fork: make another one in here"
            raise ClerkClosed(key_in(operation), reason)
        if self._is_closing:
            raise ClerkClosed(key_in(operation), ErrorCode.CLOSED.message)
        self._inbox.append(submitted)
        if self._is_asleep:
            self._is_asleep = False
            os.write(self._wake, b"\0")
        if self._has_ended:
            self._refuse_inbox()  # it ended after we looked, and may have missed this

    def _run(self) -> None:
        """Our own thread: the runner when there is work and nobody waits; ends it all."""
        try:
            while not self._is_closing:
                with suppress(Empty):
                    self._wishes.get(timeout=ACKNOWLEDGE_S if self._is_attentive else None)
                if self._running.acquire(blocking=False):
                    self._run_turns(None)
        finally:
            self._is_closing = True
            with self._running:
                self._untold += self._connections.close()
                self._has_ended = True
                self._tell()
                self._refuse_inbox()

    def _run_turns(self, waiter: Waiter[Any] | None) -> None:
        """Run turns until that call has ended, or every call; then let another thread run them."""
        self._runner = threading.get_ident()
        try:
            self._turn()
            while not self._is_over(waiter):
                self._hear(self._sleep())
                if not self._is_over(waiter):
                    self._turn()
        finally:
            self._stop_running()

    def _stop_running(self) -> None:
        """Once more does no harm: an interrupt may come between two steps."""
        if self._runner == threading.get_ident():
            # Interrupted between two steps, nobody knows what the brain has half done.
            self._is_closing |= self._is_in_turn
            self._runner = NOBODY
        is_left = self._router.has_work or self._is_closing
        was_attentive = self._is_attentive
        self._is_attentive = self._router.due(time.monotonic()) != math.inf
        with suppress(RuntimeError):  # we do not hold it any more
            self._running.release()
        if is_left or self._inbox or (self._is_attentive and not was_attentive):
            self._wishes.put(None)

    def _is_over(self, waiter: Waiter[Any] | None) -> bool:
        if self._is_closing:
            return True
        if waiter is not None:
            return waiter.has_ended
        return not (self._inbox or self._router.has_work)

    def _turn(self) -> None:
        self._is_in_turn = True
        inbox, router, connections = self._inbox, self._router, self._connections
        is_news = True
        while is_news:
            while inbox:
                submitted = inbox.popleft()
                if len(submitted) == 3:
                    router.write(*submitted)
                else:
                    router.read(*submitted)
            self._untold += connections.decide()
            connections.speak()
            is_news = connections.listen()
            self._tell()
        self._is_in_turn = False

    def _hear(self, ready: Iterable[int] | None) -> None:
        self._is_in_turn = True
        self._untold += self._connections.hear(ready)
        self._tell()
        self._is_in_turn = False

    def _sleep(self) -> Iterable[int] | None:
        """Until something comes, somebody calls, or time is up; where to look then, None: all."""
        wait_s = self._connections.due() - time.monotonic()
        self._is_asleep = True
        try:
            if self._inbox or self._is_closing:  # a caller that comes after this look will wake us
                return ()
            wait_ms = None if wait_s == math.inf else max(0, math.ceil(wait_s * 1000))
            events = self._poll.poll(wait_ms)
        finally:
            self._is_asleep = False
        if not events:
            return None
        ready = [descriptor for descriptor, _ in events]
        if self._woken in ready:
            os.read(self._woken, 4096)
            ready.remove(self._woken)
        return ready

    def _refuse_inbox(self) -> None:
        with suppress(IndexError):
            while True:
                submitted = self._inbox.popleft()
                token = submitted[0] if len(submitted) == 3 else submitted[1].token
                assert token is not None
                token.settle(Failed(ErrorCode.CLOSED), self._router.limits)

    def _tell(self) -> None:
        """Each is told before it is taken off: one more time does no harm, never would."""
        untold, limits = self._untold, self._router.limits
        while untold:
            token, outcome = untold[0]
            token.settle(outcome, limits)
            untold.popleft()


class SpaceLoop:
    """A clerk's loop, for calls about the keys of one space."""

    def __init__(self, loop: ClerkLoop, space: bytes) -> None:
        self._loop = loop
        self._space = space

    def submit(self, token: Token) -> Token:
        """As that of the loop."""
        token.request = in_space(self._space, token.request)
        return self._loop.submit(token)

    def __getattr__(self, name: str) -> Any:  # noqa: ANN401 - as that of the loop
        return getattr(self._loop, name)


def _close_both(first: int, second: int) -> None:
    os.close(first)
    os.close(second)
