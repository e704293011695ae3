"""A clerk's link to its cluster, and the drivers of operations that take several steps."""

import asyncio
from collections.abc import Awaitable, Callable, Generator
from functools import partial
from typing import Any, TypeVar

from ..actors.clerk.aio import AsyncTransport
from ..actors.clerk.connections import Target
from .base import BaseLink, Linked
from .errors import KvorumError, NotApplied, make_error
from .lease import AsyncLeaseKeeper
from .steps import ClientSteps, Sleep

S = TypeVar("S")
T = TypeVar("T")


class AsyncLink(BaseLink[AsyncTransport]):
    """The link that `AsyncClerk` uses."""

    lease_keeper: AsyncLeaseKeeper

    def _open(self, target: Target, timeout: float) -> None:
        self.transport = AsyncTransport(target, timeout, make_error)
        self.lease_keeper = AsyncLeaseKeeper(self.transport)


async def perform(client: Linked[AsyncTransport], steps: ClientSteps[T]) -> T:
    """Perform an operation's steps with a clerk or its `admin`, and return the result."""
    transport = client._transport  # noqa: SLF001 - not for applications
    return await drive(steps, partial(_take_step, transport))


async def drive(steps: Generator[S, Any, T], take: Callable[[S], Awaitable[object]]) -> T:
    """Run a generator, passing it the result or the error of `take` for each of its steps."""
    try:
        step = next(steps)
        while True:
            try:
                outcome = await take(step)
            except KvorumError as error:
                step = steps.throw(error)
            else:
                step = steps.send(outcome)
    except StopIteration as end:
        result: T = end.value
        return result


async def _take_step(transport: AsyncTransport, step: Any) -> object:  # noqa: ANN401 - any step
    if step is None:
        return transport
    if isinstance(step, Sleep):
        await asyncio.sleep(step.seconds)
        return None
    if not isinstance(step, list):
        return await transport.call(step)
    results = []
    for call in [transport.start(request) for request in step]:
        try:
            results.append(await transport.wait(call))
        except NotApplied as error:
            results.append(error)
    return results
