"""Operations that take several requests, written once for the blocking and the asyncio client.

Such a *procedure* is a generator that yields actions, such as a request. `perform`, in link.py and
its twin, takes each action, and sends the result or throws the error into the generator.
"""

from collections.abc import Generator, Iterator
from contextlib import contextmanager
from typing import Any, NamedTuple

from ..actors.clerk.aio import AsyncTransport
from ..actors.clerk.threaded import Transport
from ..kv.clerk.admin import NodeRequest
from ..kv.clerk.op import Request
from .errors import ErrorCode, NotApplied, OutcomeUnknown

AnyTransport = Transport | AsyncTransport

POLL_S = 0.05
"""The polling interval when waiting for a change, such as a split."""


class Sleep(NamedTuple):
    """An action that waits."""

    seconds: float


_FINAL_REFUSALS = ErrorCode.SPACE_NOT_FOUND, ErrorCode.TOO_MANY_PEERS
"""After these errors, even a change that was accepted cannot finish."""

type ClientProcedure[T] = Generator[
    Request[Any] | NodeRequest[Any] | list[NodeRequest[Any]] | Sleep | None, Any, T
]
"""A procedure that returns a T."""


def call[T](request: Request[T] | NodeRequest[T]) -> ClientProcedure[T]:
    """Execute a request as it is, without the clerk's space and codec."""
    result: T = yield request
    return result


def call_all[T](requests: list[NodeRequest[T]]) -> ClientProcedure[list[T | NotApplied]]:
    """Send requests to several nodes at once, and return each response or error."""
    results: list[T | NotApplied] = yield requests
    return results


def current_transport() -> ClientProcedure[AnyTransport]:
    """Return the clerk's transport, for what it knows about the cluster."""
    transport: AnyTransport = yield None
    return transport


@contextmanager
def after_acceptance(change: str, advice: str) -> Iterator[None]:
    """Surround the requests that follow once the cluster has accepted a change.

    If one of them fails or is refused, its `NotApplied` would seem to be about the change. This
    raises `OutcomeUnknown` instead.

    Args:
        change: Names the change in the error, such as "the split".
        advice: How to find out whether the change has finished.
    """
    try:
        yield
    except NotApplied as error:
        if error.code in _FINAL_REFUSALS:
            raise
        raise OutcomeUnknown(
            f"the cluster has accepted {change}, but it may not have finished; {advice}. A later"
            f" request failed: {error}",
            code=error.code,
        ) from error
