"""The job for a blocking handler of an `AsyncClerk`, or for an async handler of a `Clerk`.

A handler does not show whether it will await the job's methods. For example,
`lambda job: send(job, server)` is called on a thread, but may return a coroutine that then runs on
the worker's event loop. The methods of a `MixedJob` therefore work in both ways.
"""

import asyncio
import threading
from collections.abc import Awaitable, Callable, Coroutine, Generator, Sequence
from functools import partial
from typing import Any, Self

from ...client.errors import UsageError
from ...concurrency.forks import current_process
from ...concurrency.tasks import on_thread
from ...kv.clerk.op import Duration, Request
from ...kv.commands.transaction import Compare
from ..error_text import describe_failure
from ._sync.job import Job
from .attempt import AsyncJobAttempt
from .keys import delay_ms


class _Finished:
    """The result of a call that has already taken effect. Awaiting it is optional."""

    def __await__(self) -> Generator[None]:
        yield from ()


class MixedJob[V = bytes](Job[V]):
    """A blocking `Job` whose methods can also be awaited."""

    _attempt: Any  # a blocking attempt, or a `LoopAttempt`

    def done(self, *writes: Request[Any]) -> Awaitable[None]:  # type: ignore[override]
        return self._attempt.done(writes) or _Finished()

    def requeue(self, *, delay: Duration = 0) -> Awaitable[None]:  # type: ignore[override]
        return self._attempt.requeue(delay_ms(delay)) or _Finished()

    def fail(self, error: Exception | str = "") -> Awaitable[None]:  # type: ignore[override]
        return self._attempt.fail(describe_failure(error)) or _Finished()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, _type: object, error: BaseException | None, *_: object) -> None:
        if error is not None:  # the attempt must fail even if `on_thread` gets no thread
            self._attempt.expect_ending()
        await on_thread(partial(self.__exit__, _type, error))


class LoopAttempt:
    """Forwards to an attempt on the worker's event loop, and blocks until that has finished.

    On the loop's own thread, which must not block, each method returns a coroutine instead.
    """

    def __init__(self, attempt: AsyncJobAttempt) -> None:
        self._attempt = attempt
        self._loop = asyncio.get_running_loop()
        self._thread = threading.current_thread()
        self._process = current_process()

    def state(self) -> str:
        return self._attempt.state()

    def peek_state(self) -> str:
        return self._attempt.peek_state()

    def fence(self) -> Compare:
        return self._attempt.fence()

    def expect_ending(self) -> None:
        self._attempt.expect_ending()

    def done(self, writes: Sequence[Request[Any]]) -> Awaitable[None] | None:
        return self._run(partial(self._attempt.done, writes))

    def requeue(self, wait_ms: int) -> Awaitable[None] | None:
        return self._run(partial(self._attempt.requeue, wait_ms))

    def fail(self, error: str) -> Awaitable[None] | None:
        return self._run(partial(self._attempt.fail, error))

    def leave_block(self, error: str | None, *, is_interrupt: bool) -> None:
        if threading.current_thread() is self._thread:
            raise TypeError("`with job` would block the event loop; use `async with job`")
        if self._process.is_current:
            self._run(partial(self._attempt.leave_block, error, is_interrupt=is_interrupt))

    def _run(self, method: Callable[[], Coroutine[Any, Any, None]]) -> Awaitable[None] | None:
        if not self._process.is_current:
            raise UsageError("a job cannot be used in a process that its handler has forked")
        if threading.current_thread() is self._thread:
            return method()
        return asyncio.run_coroutine_threadsafe(method(), self._loop).result()
