"""A clerk's link to its cluster, and the drivers of procedures."""

import asyncio
from collections.abc import Awaitable, Callable, Generator
from functools import partial
from typing import Any

from ..actors.clerk.aio import AsyncTransport
from ..actors.clerk.connections import Target
from .base import BaseLink, Linked
from .errors import KvorumError, NotApplied, make_error
from .lease import AsyncLeaseKeeper
from .procedures import ClientProcedure, Sleep


class AsyncLink(BaseLink[AsyncTransport]):
    """The link that `AsyncClerk` uses."""

    lease_keeper: AsyncLeaseKeeper

    def _open(self, target: Target, timeout: float) -> None:
        self.transport = AsyncTransport(target, timeout, make_error)
        self.lease_keeper = AsyncLeaseKeeper(self.transport)


async def perform[T](client: Linked[AsyncTransport], procedure: ClientProcedure[T]) -> T:
    """Run a procedure with a clerk or its `admin`, and return the result."""
    transport = client._transport  # noqa: SLF001 - not for applications
    return await drive(procedure, partial(_take_action, transport))


async def drive[S, T](procedure: Generator[S, Any, T], take: Callable[[S], Awaitable[object]]) -> T:
    """Run a procedure, passing it the result or the error of `take` for each of its actions."""
    try:
        action = next(procedure)
        while True:
            try:
                outcome = await take(action)
            except KvorumError as error:
                action = procedure.throw(error)
            else:
                action = procedure.send(outcome)
    except StopIteration as end:
        result: T = end.value
        return result


async def _take_action(transport: AsyncTransport, action: Any) -> object:  # noqa: ANN401 - any action
    if action is None:
        return transport
    if isinstance(action, Sleep):
        await asyncio.sleep(action.seconds)
        return None
    if not isinstance(action, list):
        return await transport.call(action)
    results = []
    for call in [transport.start(request) for request in action]:
        try:
            results.append(await transport.wait(call))
        except NotApplied as error:
            results.append(error)
    return results
