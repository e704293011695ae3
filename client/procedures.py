"""Operations that take several requests, written once for the blocking and the asyncio client.

Such a *procedure* is a generator that yields actions, such as a request. `perform`, in link.py and
its twin, takes each action, and sends the result or throws the error into the generator.
"""

from collections.abc import Generator
from typing import Any, NamedTuple, TypeVar

from ..actors.clerk.aio import AsyncTransport
from ..actors.clerk.threaded import Transport
from ..kv.clerk.admin import NodeRequest
from ..kv.clerk.op import Request
from .errors import NotApplied

T = TypeVar("T")

AnyTransport = Transport | AsyncTransport

POLL_S = 0.05
"""The polling interval when waiting for a change, such as a split."""


class Sleep(NamedTuple):
    """An action that waits."""

    seconds: float


ClientProcedure = Generator[
    Request[Any] | NodeRequest[Any] | list[NodeRequest[Any]] | Sleep | None, Any, T
]
"""A procedure that returns a T."""


def call(request: Request[T] | NodeRequest[T]) -> ClientProcedure[T]:
    """Execute a request as it is, without the clerk's space and codec."""
    result: T = yield request
    return result


def call_all(requests: list[NodeRequest[T]]) -> ClientProcedure[list[T | NotApplied]]:
    """Send requests to several nodes at once, and return each response or error."""
    results: list[T | NotApplied] = yield requests
    return results


def current_transport() -> ClientProcedure[AnyTransport]:
    """Return the clerk's transport, for what it knows about the cluster."""
    transport: AnyTransport = yield None
    return transport
