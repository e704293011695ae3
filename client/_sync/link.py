# Generated from client/link.py by `make generate`. Do not edit.
"""A clerk's link to its cluster, and the drivers of operations that take several steps."""

import time
from collections.abc import Callable, Generator
from functools import partial
from typing import Any, TypeVar

from ...actors.clerk.connections import Target
from ...actors.clerk.threaded import Transport
from ..base import BaseLink, Linked
from ..errors import KvorumError, NotApplied, make_error
from ..lease import LeaseKeeper
from ..steps import ClientSteps, Sleep

S = TypeVar("S")
T = TypeVar("T")


class Link(BaseLink[Transport]):
    """The link that `Clerk` uses."""

    lease_keeper: LeaseKeeper

    def _open(self, target: Target, timeout: float) -> None:
        self.transport = Transport(target, timeout, make_error)
        self.lease_keeper = LeaseKeeper(self.transport)


def perform(client: Linked[Transport], steps: ClientSteps[T]) -> T:
    """Perform an operation's steps with a clerk or its `admin`, and return the result."""
    transport = client._transport  # noqa: SLF001 - not for applications
    return drive(steps, partial(_take_step, transport))


def drive(steps: Generator[S, Any, T], take: Callable[[S], object]) -> T:
    """Run a generator, passing it the result or the error of `take` for each of its steps."""
    try:
        step = next(steps)
        while True:
            try:
                outcome = take(step)
            except KvorumError as error:
                step = steps.throw(error)
            else:
                step = steps.send(outcome)
    except StopIteration as end:
        result: T = end.value
        return result


def _take_step(transport: Transport, step: Any) -> object:  # noqa: ANN401 - any step
    if step is None:
        return transport
    if isinstance(step, Sleep):
        time.sleep(step.seconds)
        return None
    if not isinstance(step, list):
        return transport.call(step)
    results = []
    for call in [transport.start(request) for request in step]:
        try:
            results.append(transport.wait(call))
        except NotApplied as error:
            results.append(error)
    return results
