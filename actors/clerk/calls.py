"""The objects through which a `ClerkActor` hands results to the application's threads.

The actor must never wait for a lock that the application's thread takes. A signal handler may run
while that thread holds it, and either raise an exception or wait for a request of its own.
"""

import threading
from collections import deque
from collections.abc import Callable
from concurrent.futures import Future, InvalidStateError
from contextlib import suppress
from functools import partial
from typing import Any, Self

from ...concurrency.errors import copy_error
from ...concurrency.relay import Relay
from ...concurrency.threads import start_thread
from ...kv.clerk.admin import NodeRequest
from ...kv.clerk.op import Request
from ...kv.clerk.outcomes import Ok

FUTURE_LOCK_S = 0.1
"""A thread that holds a future's lock for longer than this has probably been interrupted."""


class PendingCall[T]:
    """The pending result of a call. Like a Future, but about ten times cheaper."""

    __slots__ = ("_outcome", "_ready", "request")

    def __init__(self, request: Request[T] | NodeRequest[T]) -> None:
        self.request = request
        self._outcome: Ok | Exception | None = None
        self._ready = threading.Lock()
        self._ready.acquire()

    def done(self) -> bool:
        """Return whether the request has completed, successfully or not."""
        return self._outcome is not None

    def result(self) -> T:
        """Wait for the call, and return its result or raise its error."""
        if self._outcome is None:
            with self._ready:  # `complete` releases it, and each waiter releases it again
                pass
        outcome = self._outcome
        assert outcome is not None
        if isinstance(outcome, Ok):
            result: T = self.request.returns(*outcome)
            return result
        raise copy_error(outcome)

    def complete(self, outcome: Ok | Exception) -> None:
        if self._outcome is None:
            self._outcome = outcome
            self._ready.release()

    def __repr__(self) -> str:
        return f"<PendingCall {'done' if self.done() else 'pending'}>"


class ObservedCall[T](PendingCall[T]):
    """A call of a watch or a lease, with those methods of a Future that they need.

    A real Future takes a lock in each method, and swallows an exception that interrupts a callback.
    """

    def __init__(self, request: Request[T], on_cancel: Callable[[Call], None]) -> None:
        super().__init__(request)
        self._on_cancel = on_cancel
        self._is_cancelled = False
        self._callbacks = deque[Callable[[Any], object]]()

    def add_done_callback(self, callback: Callable[[Self], object]) -> None:
        self._callbacks.append(callback)
        if self.done():
            self._run_callback()

    def exception(self) -> Exception | None:
        return self._outcome if isinstance(self._outcome, Exception) else None

    def cancel(self) -> None:
        if not self._is_cancelled:
            self._on_cancel(self)
            self._is_cancelled = True

    def cancelled(self) -> bool:
        return self._is_cancelled

    def complete(self, outcome: Ok | Exception) -> None:
        super().complete(outcome)
        while self._callbacks:
            self._run_callback()

    def _run_callback(self) -> None:
        try:
            callback = self._callbacks.popleft()
        except IndexError:  # the other thread was first
            return
        callback(self)


class FutureCall[T](Future[T]):
    """The future that `Clerk.submit` returns. It cannot be cancelled."""

    def __init__(self, request: Request[T], relay: Relay) -> None:
        super().__init__()
        self._relay = relay
        self.request = request
        self.set_running_or_notify_cancel()

    def complete(self, outcome: Ok | Exception) -> None:
        self._relay.post(partial(self._complete_on_relay, outcome))

    def _complete_on_relay(self, outcome: Ok | Exception) -> None:
        # A signal handler's exception, such as Celery's soft time limit, can leave this lock held
        # forever. That must not block the other futures.
        if self._condition.acquire(timeout=FUTURE_LOCK_S):
            self._condition.release()  # the callbacks must run without it
            self._set_outcome(outcome)
        else:
            start_thread(partial(self._set_outcome, outcome), "kvorum-future")

    def _set_outcome(self, outcome: Ok | Exception) -> None:
        with suppress(InvalidStateError):  # already completed
            if not isinstance(outcome, Ok):
                self.set_exception(outcome)
                return
            try:
                result = self.request.returns(*outcome)
            except Exception as error:  # noqa: BLE001 - raised by `result`
                self.set_exception(error)
            else:
                self.set_result(result)


Call = PendingCall[Any] | FutureCall[Any]
"""Its `complete` method hands a result or an error to the caller, and ignores any later one."""
