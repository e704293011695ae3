"""Injects a fault into one request of a clerk, where the clerk hands it to its transport."""

import asyncio
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from typing import Any, NamedTuple

from kvorum import AsyncClerk, Clerk, Compacted, NotApplied, OutcomeUnknown, Unavailable, op
from kvorum.actors.clerk.calls import ObservedCall
from kvorum.client import Request
from kvorum.kv.commands.leases import Grant
from kvorum.kv.commands.transaction import Transaction

WAIT_S = 30

LATE_REQUESTS_MAX = 5
"""After its timeout, a call may only finish the attempt in progress and clean up."""


class Fault(NamedTuple):
    """How a request fails. In blocking code, `CancelledError` stands for Ctrl-C."""

    error: type[BaseException]
    is_applied: bool = False  # a write takes effect before it fails
    requests: int = 1  # how many consecutive requests fail


FAULTS = [
    Fault(Compacted),
    Fault(Compacted, requests=3),
    Fault(Unavailable),
    Fault(Unavailable, requests=3),
    Fault(OutcomeUnknown),
    Fault(OutcomeUnknown, is_applied=True),
    Fault(asyncio.CancelledError),
    Fault(asyncio.CancelledError, is_applied=True),
]


@dataclass
class Outcome:
    """What the application was told about a call."""

    error: BaseException | None = None

    def allows(self, times_applied: int) -> bool:
        if self.error is None:
            return times_applied == 1
        return times_applied == 0 if isinstance(self.error, NotApplied) else times_applied <= 1


class Trial:
    """One run of a scenario, in which request number `position` gets the fault.

    Attributes:
        other: A clerk without faults, which plays the other clients and checks the results.
        requests: The requests so far, including those of background threads and tasks.
        before_request: Lets a scenario act between the requests of one call.
    """

    def __init__(self, other: Clerk, fault: Fault, position: int) -> None:
        self.other = other
        self.fault = fault
        self.requests: list[Request[Any]] = []
        self.before_request: Callable[[Request[Any]], object] = lambda _: None
        self._positions = range(position, position + fault.requests)
        self._timeout = self._started_at = float("inf")
        self._late_requests = 0
        self._is_cancelled = False

    def attach(self, clerk: Clerk | AsyncClerk) -> None:
        """Intercept the requests of a clerk. Only this method knows the transport's interface."""
        self._application = _caller()
        wrappers: dict[str, Callable[..., Any]] = {"call": self._call, "submit": self._submit}
        if isinstance(clerk, AsyncClerk):
            wrappers = dict.fromkeys(("call", "submit"), self._submit_async)
        wrappers["observe"] = wrappers["submit"]
        wrappers["open"] = partial(self._open, wrappers["submit"])
        for name, wrapper in wrappers.items():
            setattr(clerk._transport, name, partial(wrapper, getattr(clerk._transport, name)))

    @contextmanager
    def attempt(self, *expected: type[Exception]) -> Iterator[Outcome]:
        """Catch the injected error and the `expected` ones. A cancellation must not get lost."""
        outcome, errors = Outcome(), (self.fault.error, *expected)
        try:
            yield outcome
        except errors as error:
            outcome.error = error
        assert self._is_cancelled == isinstance(outcome.error, asyncio.CancelledError)
        self._is_cancelled = False

    def expect_timeout(self, seconds: float) -> None:
        """Fail if requests continue this long after the first. A slow machine adds none."""
        self._timeout = seconds

    def expire_leases(self) -> None:
        self.other.batch(map(op.revoke, self.other.leases()))

    def _intercept(self, request: Request[Any]) -> tuple[Request[Any], BaseException | None]:
        self._started_at = min(self._started_at, time.monotonic())
        self._late_requests += time.monotonic() > self._started_at + self._timeout
        assert self._late_requests <= LATE_REQUESTS_MAX, "the call ignores its timeout"
        self.before_request(request)
        is_hit = len(self.requests) in self._positions
        self.requests.append(request)
        request = _with_long_lease(request)
        if is_hit and self.fault.error is asyncio.CancelledError:
            is_hit = _caller() is self._application
            self._is_cancelled |= is_hit
        if is_hit and self.fault.is_applied and request.consistency is None:
            with suppress(NotApplied):
                self.other.call(request)
        return request, self.fault.error("injected") if is_hit else None

    def _call(self, send, request):
        request, error = self._intercept(request)
        if error is not None:
            raise error
        return send(request)

    def _submit(self, send, request):
        request, error = self._intercept(request)
        if error is None:
            return send(request)
        if isinstance(error, asyncio.CancelledError):
            raise error
        future = Future[Any]()
        future.set_exception(error)
        return future

    def _open(self, submit, send, request, stream):
        """Treat the opening of a stream, and each delivery of events, as a request."""
        resumes, deliver = [], stream.deliver

        def open_stream(request):
            future, resume = send(request, stream)
            resumes.append(resume)
            return future

        def deliver_or_fail(batch, revision, offset):
            is_open.wait(WAIT_S)
            if future.cancelled():
                return
            if batch.changes and not future.done() and (error := self._intercept(request)[1]):
                fail = future.complete if isinstance(future, ObservedCall) else future.set_exception
                assert isinstance(error, Exception)
                fail(error)
            if not future.done():
                deliver(batch, revision, offset)

        is_open, stream.deliver = threading.Event(), deliver_or_fail
        future = submit(open_stream, request)
        is_open.set()
        return future, lambda: [resume() for resume in resumes]

    def _submit_async(self, send, request):
        request, error = self._intercept(request)
        if error is None:
            return send(request)
        future = asyncio.Future[Any]()
        if isinstance(error, asyncio.CancelledError):
            self._application.cancel()
        else:
            future.set_exception(error)
        return future


def _with_long_lease(request: Request[Any]) -> Request[Any]:
    """Only `expire_leases` expires a lease."""
    command = request.command
    if isinstance(command, Grant):
        return op.grant(3600, lease=command.lease)
    if isinstance(command, Transaction) and command.then and isinstance(command.then[0], Grant):
        steps = command.then[0]._replace(ttl_ms=3_600_000), *command.then[1:]
        return request._replace(command=command._replace(then=steps))
    return request


def _caller():
    try:
        return asyncio.current_task()
    except RuntimeError:
        return threading.current_thread()
