"""The objects behind a `Job` or a `Run` in a child process. They forward to the parent."""

import math
import threading
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from operator import attrgetter, methodcaller
from typing import Any

from ...client.errors import UsageError
from ...client.lease import BaseLease, Terms
from ...concurrency.forks import current_process
from ...concurrency.tasks import on_thread
from ...kv.clerk import op
from ...kv.clerk.op import Request
from ...kv.clerk.op.requests import bind
from ...kv.clerk.op.values import Codec
from ...kv.commands.transaction import Compare
from .channel import Answer, Channel, Question


class CallEnded(UsageError):
    """The parent no longer answers questions about a call."""


class Parent:
    """Asks the parent process questions during one call. Any thread of the child may use it.

    Attributes:
        is_interrupted: Whether an exception, as from a SIGALRM handler, has left an answer unread.
            The channel is then unusable, because that answer would be taken for the next message.
    """

    def __init__(self, channel: Channel) -> None:
        self.is_interrupted = False
        self._channel = channel
        self._process = current_process()
        self._lock = threading.RLock()  # a signal handler's call must fail, and not hang
        self._is_open = True

    def ask(self, function: Callable[[Any], Any]) -> Any:  # noqa: ANN401 - any result
        """Let the parent apply a function to the call's target, and return or raise the outcome."""
        if not self._process.is_current:
            raise CallEnded("a job cannot be used in a process that its handler has forked")
        answer: Answer | None = None
        with self._lock:
            if self.is_interrupted:
                raise CallEnded("a job cannot be used after one of its methods was interrupted")
            if self._is_open:
                self.is_interrupted = True
                self._channel.send(Question(function))
                answer = self._channel.receive()
                self.is_interrupted = False
        if answer is None:
            raise CallEnded("a job cannot be used after its handler has returned")
        if answer.error:
            raise answer.error
        return answer.result

    def end_call(self) -> None:
        """Keep the function's leftover threads from reading the messages of the next call."""
        with self._lock:
            self._is_open = False


class ParentLease(BaseLease):
    """A lease that the parent process renews."""

    def __init__(self, parent: Parent, lease_id: int, ttl: float) -> None:
        super().__init__(lease_id, Terms(ttl, math.inf, math.inf))
        self._parent = parent

    @property
    def is_lost(self) -> bool:
        try:
            return bool(self._parent.ask(attrgetter("is_lost")))
        except CallEnded:
            return True


class ParentAttempt:
    """Forwards to the `JobAttempt` in the parent process."""

    def __init__(self, parent: Parent, codec: Codec[Any]) -> None:
        self._parent = parent
        self._codec = codec
        self._process = current_process()
        self._is_ending_expected = False

    def state(self) -> str:
        return self._ask_for_state("state")

    def peek_state(self) -> str:
        return self._ask_for_state("peek_state")

    def _ask_for_state(self, method: str) -> str:
        try:
            return str(self._parent.ask(methodcaller(method)))
        except CallEnded:
            return "lost"

    def fence(self) -> Compare:
        fence: Compare = self._parent.ask(methodcaller("fence"))
        return fence

    def expect_ending(self) -> None:
        """Tell the parent not to complete the job when the handler returns."""
        # A call that waits for the cluster holds the channel, so asking again could block the loop.
        if not self._is_ending_expected:
            with suppress(CallEnded):
                self._parent.ask(methodcaller("expect_ending"))
            self._is_ending_expected = True

    def done(self, writes: Sequence[Request[Any]]) -> None:
        try:
            # A request holds closures, so only its encoded command can be pickled.
            encoded: Any = bind(op.txn(then=writes), b"", self._codec).command
        except Exception:
            self.expect_ending()
            raise
        self._parent.ask(methodcaller("done", [Request(command) for command in encoded.then]))

    def requeue(self, wait_ms: int) -> None:
        self._parent.ask(methodcaller("requeue", wait_ms))

    def fail(self, error: str) -> None:
        self._parent.ask(methodcaller("fail", error))

    def leave_block(self, error: str | None, *, is_interrupt: bool) -> None:
        if self._process.is_current:
            self._parent.ask(methodcaller("leave_block", error, is_interrupt=is_interrupt))


class AsyncParentAttempt:
    """A `ParentAttempt` that does not block the event loop while the parent sends a write."""

    def __init__(self, attempt: ParentAttempt) -> None:
        self._attempt = attempt

    def state(self) -> str:
        return self._attempt.state()

    def peek_state(self) -> str:
        return self._attempt.peek_state()

    def fence(self) -> Compare:
        return self._attempt.fence()

    async def done(self, writes: Sequence[Request[Any]]) -> None:
        self._attempt.expect_ending()
        await on_thread(partial(self._attempt.done, writes))

    async def requeue(self, wait_ms: int) -> None:
        self._attempt.expect_ending()
        await on_thread(partial(self._attempt.requeue, wait_ms))

    async def fail(self, error: str) -> None:
        self._attempt.expect_ending()
        await on_thread(partial(self._attempt.fail, error))

    async def leave_block(self, error: str | None, *, is_interrupt: bool) -> None:
        if error is not None:
            self._attempt.expect_ending()
        await on_thread(partial(self._attempt.leave_block, error, is_interrupt=is_interrupt))
