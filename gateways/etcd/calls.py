"""The types that connect etcd services to their transports: methods, call context and errors."""

from collections.abc import (
    AsyncGenerator,
    AsyncIterator,
    Awaitable,
    Callable,
    Coroutine,
    Mapping,
    Sequence,
)
from enum import IntEnum
from typing import Any, NamedTuple

from google.protobuf.message import Message
from prometheus_client.core import Metric

from ...messages.client import VALUE_BYTES_LIMIT
from .composite import Response


class StatusCode(IntEnum):
    """gRPC status codes."""

    OK = 0
    CANCELLED = 1
    UNKNOWN = 2
    INVALID_ARGUMENT = 3
    DEADLINE_EXCEEDED = 4
    NOT_FOUND = 5
    ALREADY_EXISTS = 6
    PERMISSION_DENIED = 7
    RESOURCE_EXHAUSTED = 8
    FAILED_PRECONDITION = 9
    ABORTED = 10
    OUT_OF_RANGE = 11
    UNIMPLEMENTED = 12
    INTERNAL = 13
    UNAVAILABLE = 14
    DATA_LOSS = 15
    UNAUTHENTICATED = 16


class CallFailed(Exception):  # noqa: N818 - an expected outcome
    """Raised by a handler to fail a call with a gRPC status code and an error message."""

    def __init__(self, code: StatusCode, message: str) -> None:
        super().__init__(code, message)
        self.code, self.message = code, message


class MalformedRequest(CallFailed):
    """A request could not be decoded."""


class Context(NamedTuple):
    """The metadata (with lowercase keys) and the client identity of a call."""

    metadata: Mapping[bytes, bytes]
    peer: str
    common_name: str = ""
    """The common name in the client's verified TLS certificate, or empty if there is none."""
    is_probe: bool = False
    """Whether the gateway makes the call itself, for a health check."""


Unary = Callable[[Message, Context], Coroutine[Any, Any, Response]]
"""The handler of a unary RPC.

The call is cancelled if the client cancels, disconnects or exceeds its deadline.
"""

Stream = Callable[[AsyncIterator[Message], Context], AsyncGenerator[Response]]
"""The handler of a streaming RPC: an async generator that yields responses.

It is paused while the client reads too slowly, and closed when the client disconnects.
"""


class UnaryMethod(NamedTuple):
    """An RPC method with one request and one response."""

    path: str
    """The gRPC path, such as "/etcdserverpb.KV/Range"."""
    json_path: str
    """The JSON API path, such as "/v3/kv/range", or "" if only gRPC serves the method."""
    request: type[Message]
    handler: Unary
    may_block: bool = False
    """Whether a call may wait for another call, so that queuing one behind it could deadlock."""


class StreamMethod(NamedTuple):
    """An RPC method that streams its responses. The first fields match those of `UnaryMethod`."""

    path: str
    json_path: str
    request: type[Message]
    handler: Stream
    is_bidirectional: bool = True


Method = UnaryMethod | StreamMethod


async def _no_metrics() -> list[Metric]:
    return []


class Api(NamedTuple):
    """The handlers and limits that the gateway's gRPC and JSON servers use to serve requests.

    Attributes:
        methods: The RPC methods.
        request_bytes_max: Returns the current size limit for write requests.
        node_metrics: Fetches the metrics of the gateway's node, as far as they are available.
    """

    methods: Sequence[Method]
    request_bytes_max: Callable[[], int] = lambda: VALUE_BYTES_LIMIT
    node_metrics: Callable[[], Awaitable[list[Metric]]] = _no_metrics
