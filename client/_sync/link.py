# Generated from client/link.py by `make generate`. Do not edit.
"""A clerk's link to its cluster, and the drivers of procedures."""

import time
from collections.abc import Callable, Generator
from functools import partial
from typing import Any

from ...actors.clerk.connections import Target
from ...actors.clerk.threaded import Transport
from ..base import BaseLink, Linked
from ..errors import KvorumError, NotApplied, make_error
from ..lease import LeaseKeeper
from ..procedures import ClientProcedure, Sleep


class Link(BaseLink[Transport]):
    """The link that `Clerk` uses."""

    lease_keeper: LeaseKeeper

    def _open(self, target: Target, timeout: float) -> None:
        self.transport = Transport(target, timeout, make_error)
        self.lease_keeper = LeaseKeeper(self.transport)


def perform[T](client: Linked[Transport], procedure: ClientProcedure[T]) -> T:
    """Run a procedure with a clerk or its `admin`, and return the result."""
    transport = client._transport  # noqa: SLF001 - not for applications
    return drive(procedure, partial(_take_action, transport))


def drive[S, T](procedure: Generator[S, Any, T], take: Callable[[S], object]) -> T:
    """Run a procedure, passing it the result or the error of `take` for each of its actions."""
    try:
        action = next(procedure)
        while True:
            try:
                outcome = take(action)
            except KvorumError as error:
                action = procedure.throw(error)
            else:
                action = procedure.send(outcome)
    except StopIteration as end:
        result: T = end.value
        return result


def _take_action(transport: Transport, action: Any) -> object:  # noqa: ANN401 - any action
    if action is None:
        return transport
    if isinstance(action, Sleep):
        time.sleep(action.seconds)
        return None
    if not isinstance(action, list):
        return transport.call(action)
    results = []
    for call in [transport.start(request) for request in action]:
        try:
            results.append(transport.wait(call))
        except NotApplied as error:
            results.append(error)
    return results
