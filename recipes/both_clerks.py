"""Methods that are written once, for a Clerk and for an AsyncClerk.

Such a method is a generator that yields the calls of its clerk and is sent their results. A Clerk's
call is over when it is yielded, and the method returns its result; an AsyncClerk's call is awaited,
and so is the method. With both, an error is raised where the call stands.
"""

import asyncio
import math
import threading
import time
from collections.abc import Awaitable, Callable, Generator
from contextlib import suppress
from functools import wraps
from typing import Any, Concatenate, Generic, ParamSpec, Protocol, Self, TypeVar, cast, overload

from ..client import op
from ..client.async_clerk import AsyncClerk
from ..client.clerk import Clerk
from ..client.errors import Compacted, KvorumError, NotApplied
from ..client.lease import AsyncLease, Lease
from ..kv.client.op import Event

P = ParamSpec("P")
T = TypeVar("T")
T_co = TypeVar("T_co", covariant=True)
AnyClerk = TypeVar("AnyClerk", bound=Clerk | AsyncClerk)

AnyLease = Lease | AsyncLease

Steps = Generator[Any, Any, T]
"""Yields calls, is sent their results, and ends with a T."""


class Recipe(Generic[AnyClerk]):
    """A lock, a queue or another thing that works with both, and the steps that several take."""

    def __init__(self, clerk: AnyClerk) -> None:
        self.clerk = clerk

    def _with_lease(self, ttl: float, take: Callable[[AnyLease], Steps[T]]) -> Steps[T]:
        """Take steps under a new lease, which goes on only if they lead to something."""
        lease = yield self.clerk.lease(ttl)
        found = None
        try:
            found = yield from take(lease)
        finally:
            if not found:
                with suppress(KvorumError):  # it is not renewed any more, so it ends anyway
                    yield lease.revoke()
        return found

    def _wait_for_change(
        self,
        first: bytes,
        last: bytes,
        after: int,
        deadline: float = math.inf,
        *,
        puts: bool = True,
    ) -> Steps[None]:
        """Until a range was changed after that revision; TimeoutError at the deadline."""
        events: list[Event] = []
        while not events:
            timeout = max(0.0, deadline - time.monotonic())
            try:
                after, events = yield self.clerk.call(
                    op.changes(first, last, after, puts=puts, consistency="wait", timeout=timeout)
                )
            except Compacted:
                return  # nobody knows whether it was changed: look again
            except NotApplied:
                if time.monotonic() < deadline:
                    raise
                raise TimeoutError("waited for too long") from None

    def _in_background(self, steps: Steps[None]) -> None:
        """Take steps while the program goes on."""
        if isinstance(self.clerk, AsyncClerk):
            self._task = asyncio.create_task(_run_async(steps))  # a loop keeps weak references
        else:
            threading.Thread(target=_run, args=(steps,), name="recipe", daemon=True).start()


class Method(Protocol[P, T_co]):
    """A method of a Recipe, as type checkers see it."""

    @overload
    def __get__(self, recipe: None, owner: object) -> Self: ...
    @overload
    def __get__(self, recipe: Recipe[Clerk], owner: object) -> Callable[P, T_co]: ...
    @overload
    def __get__(
        self, recipe: Recipe[AsyncClerk], owner: object
    ) -> Callable[P, Awaitable[T_co]]: ...
    @overload
    def __get__(self, recipe: Recipe[Any], owner: object) -> Callable[P, Any]: ...


def for_both_clerks(steps: Callable[Concatenate[Any, P], Steps[T]]) -> Method[P, T]:
    """A method that takes these steps, and returns their result or an awaitable of it."""

    @wraps(steps)
    def method(recipe: Recipe[Any], *given: P.args, **named: P.kwargs) -> object:
        run = _run_async if isinstance(recipe.clerk, AsyncClerk) else _run
        return run(steps(recipe, *given, **named))

    return cast("Method[P, T]", method)


def _run(steps: Steps[T]) -> T:
    try:
        result = next(steps)
        while True:
            result = steps.send(result)
    except StopIteration as end:
        return cast("T", end.value)


async def _run_async(steps: Steps[T]) -> T:
    try:
        call = next(steps)
        while True:
            try:
                result = await call
            except BaseException as error:  # noqa: BLE001 - the steps decide what to do
                call = steps.throw(error)
            else:
                call = steps.send(result)
    except StopIteration as end:
        return cast("T", end.value)
