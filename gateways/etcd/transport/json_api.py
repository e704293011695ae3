"""The etcd API as JSON over HTTP/1.1, used by clients such as Patroni and curl.

Field names match the .proto files, bytes are base64-encoded and 64-bit integers are strings.
"""

import asyncio
import json
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterator, Mapping, Sequence
from contextlib import aclosing
from typing import Any

from google.protobuf.json_format import MessageToDict, ParseDict
from google.protobuf.message import Message

from ....messages.client import VALUE_BYTES_LIMIT
from ...http import HttpRequest, HttpResponse
from ..calls import (
    CallFailed,
    Context,
    MalformedRequest,
    Method,
    StatusCode,
    StreamMethod,
    UnaryMethod,
)
from ..composite import Composite, Response, is_large, parsed
from ..version import CLUSTER_VERSION, SERVER_VERSION
from .call_metrics import CallMetrics
from .json_requests import decode_requests, decoded_bytes
from .probes import CHECKS, Probes

JSON = "application/json"
GRPC = "application/grpc"

HTTP_STATUS = {
    StatusCode.CANCELLED: 499,
    StatusCode.INVALID_ARGUMENT: 400,
    StatusCode.DEADLINE_EXCEEDED: 504,
    StatusCode.NOT_FOUND: 404,
    StatusCode.ALREADY_EXISTS: 409,
    StatusCode.PERMISSION_DENIED: 403,
    StatusCode.RESOURCE_EXHAUSTED: 429,
    StatusCode.FAILED_PRECONDITION: 400,
    StatusCode.ABORTED: 409,
    StatusCode.OUT_OF_RANGE: 400,
    StatusCode.UNIMPLEMENTED: 501,
    StatusCode.UNAVAILABLE: 503,
    StatusCode.UNAUTHENTICATED: 401,
}
"""etcd's mapping from gRPC status codes to HTTP statuses. All other codes map to 500."""

METADATA_PREFIX = "grpc-metadata-"
"""The prefix of HTTP headers that carry gRPC metadata."""

VERSIONS = {
    "etcdserver": SERVER_VERSION,
    "etcdcluster": CLUSTER_VERSION,
    "storage": CLUSTER_VERSION,
}

NEEDS_HTTP2 = (
    "gRPC needs HTTP/2, but this call has arrived over HTTP/1.1, which the gateway prefers if both"
    " are offered. Let the proxy offer only h2: in HAProxy, use `alpn h2`, without `check-alpn h2`"
)


class MalformedRequestResponse(HttpResponse):
    """The response to a request whose body could not be decoded."""

    __slots__ = ()


class JsonApi:
    """Translates JSON requests into calls to etcd API methods.

    Args:
        methods: The methods to serve.
        metrics: Counts the calls.
        body_bytes_max: Returns the size limit for a body, which also applies to its decoded values.
    """

    def __init__(
        self,
        methods: Sequence[Method],
        metrics: CallMetrics | None = None,
        body_bytes_max: Callable[[], int] = lambda: VALUE_BYTES_LIMIT,
    ) -> None:
        self._body_bytes_max = body_bytes_max
        self._metrics = metrics or CallMetrics(methods)
        self._methods = {method.json_path: method for method in methods if method.json_path}
        self._probes = Probes(self._call)

    async def handle(self, request: HttpRequest) -> HttpResponse:
        """Respond to an HTTP request for an etcd API method, `/version` or a health check."""
        if "origin" in request.headers:
            return _text(403, "browser requests (with an Origin header) are not allowed")
        endpoint, _, _ = request.path.removeprefix("/").partition("/")
        if request.method != "GET" and endpoint in ("version", "health", *CHECKS):
            return _text(405, "Method Not Allowed")._replace(headers=(("Allow", "GET"),))
        if request.path == "/version":
            return _json(200, VERSIONS)
        if request.path == "/health":
            if reason := await self._probes.health_problem(request.query):
                return _json(503, {"health": "false", "reason": reason})
            return _json(200, {"health": "true", "reason": ""})
        if outcome := await self._probes.run(request.path, request.query):
            return _text(*outcome)
        return await self._handle_call(request)

    async def _handle_call(self, request: HttpRequest) -> HttpResponse:
        path = _canonical_path(request.path)
        if not path.startswith("/v3/"):
            if request.headers.get("content-type", "").startswith(GRPC):
                return _grpc_refusal()
            return _text(404, "404 page not found")
        method = self._methods.get(path)
        if method is None:
            return _error_response(CallFailed(StatusCode.NOT_FOUND, "Not Found"))
        if request.method != "POST":
            return _error_response(CallFailed(StatusCode.UNIMPLEMENTED, "Method Not Allowed"))
        if decoded_bytes(request.body) > self._body_bytes_max():
            reason = "the request has too many JSON values: split it, or use gRPC"
            return _error_response(CallFailed(StatusCode.INVALID_ARGUMENT, reason))
        try:
            context = _context(request.headers, request.peer)
            return await _dispatch(method, request.body, context, self._metrics)
        except MalformedRequest as failure:
            return MalformedRequestResponse(*_error_response(failure))
        except CallFailed as failure:
            return _error_response(failure)

    async def _call(self, path: str, fields: dict[str, Any], **metadata: str) -> dict[str, Any]:
        method = self._methods[path]
        assert isinstance(method, UnaryMethod)
        request = ParseDict(fields, method.request())
        return _as_json(await method.handler(request, _context(metadata)._replace(is_probe=True)))


def _grpc_refusal() -> HttpResponse:
    """Return a gRPC error that has only headers, so that a proxy can pass it on to its client."""
    headers = ("grpc-status", str(int(StatusCode.UNIMPLEMENTED))), ("grpc-message", NEEDS_HTTP2)
    return HttpResponse(200, GRPC, b"", headers)


def _canonical_path(path: str) -> str:
    """Map the paths of older etcd versions, which some clients still use, to the current ones."""
    return path.replace("/v3beta/", "/v3/", 1).replace("/v3/kv/lease/", "/v3/lease/", 1)


async def _dispatch(
    method: Method, body: bytes, context: Context, metrics: CallMetrics
) -> HttpResponse:
    decoded = decode_requests(body, method.request)
    request = next(decoded, None) or method.request()
    if isinstance(method, StreamMethod):
        lines = _stream_responses(method, _paced(request, decoded), context, metrics)
        try:
            first = await anext(lines, b"")
        except CallFailed as failure:
            return HttpResponse(_http_status(failure), JSON, _error_line(failure))
        return HttpResponse(200, JSON, _stream_body(first, lines))
    with metrics.counting(method):
        response = await method.handler(request, context)
    if is_large(response):
        return HttpResponse(200, JSON, _large_line(response))
    return _json(200, _as_json(response))


async def _stream_responses(
    method: StreamMethod, requests: AsyncIterator[Message], context: Context, metrics: CallMetrics
) -> AsyncGenerator[bytes]:
    """Yield a stream's responses as newline-delimited JSON."""
    with metrics.counting(method):
        async with aclosing(method.handler(requests, context)) as responses:
            async for response in responses:
                if is_large(response):
                    async for piece in _large_line(response, b'{"result":', b"}"):
                        yield piece
                else:
                    yield _line({"result": _as_json(response)})
                del response  # an idle stream must not keep its spooled data alive


async def _stream_body(first: bytes, rest: AsyncGenerator[bytes]) -> AsyncGenerator[bytes]:
    try:
        async with aclosing(rest):
            yield first
            async for piece in rest:
                yield piece
    except CallFailed as failure:
        yield _error_line(failure)


def _error_line(failure: CallFailed) -> bytes:
    before_3_6 = {"grpc_code": failure.code, "http_code": _http_status(failure)}
    return _line({"error": {"code": failure.code, "message": failure.message, **before_3_6}})


async def _large_line(
    response: Composite[Any], before: bytes = b"", after: bytes = b""
) -> AsyncGenerator[bytes]:
    """Yield a large response as one line of JSON, in pieces, enclosed in `before` and `after`.

    Other asyncio tasks can run between the pieces.
    """
    for piece in _json_pieces(response):
        yield before + piece
        before = b""
        await asyncio.sleep(0)
    yield after + b"\n"


def _json_pieces(response: Composite[Any]) -> Iterator[bytes]:
    """Convert a response to JSON, one part at a time."""
    if not is_large(response):
        yield _dumps(_as_json(response))
        return
    message_type, field = response.message_type, response.field
    is_list = message_type.DESCRIPTOR.fields_by_name[field].is_repeated
    head = _as_json(message_type.FromString(response.head))
    yield _dumps(head | {field: []}).removesuffix(b"]}" if is_list else b"[]}")
    for index, part in enumerate(filter(len, response.parts)):
        separator = b"," if index else b""
        if isinstance(part, Composite):
            yield from filter(None, [separator])
            yield from _json_pieces(part)
        else:
            entries = _dumps(_as_json(message_type.FromString(part[:]))[field])
            yield separator + (entries[1:-1] if is_list else entries)
    yield b"]}" if is_list else b"}"


async def _paced(first: Message, others: Iterator[Message]) -> AsyncIterator[Message]:
    """Yield a stream's requests, and let other tasks run between them."""
    yield first
    for request in others:
        await asyncio.sleep(0)
        yield request


def _context(headers: Mapping[str, str], peer: str = "") -> Context:
    metadata = {
        name.removeprefix(METADATA_PREFIX).encode(): value.encode()
        for name, value in headers.items()
    }
    return Context(metadata, peer)


def _as_json(response: Response) -> dict[str, Any]:
    return MessageToDict(parsed(response), preserving_proto_field_name=True)


def _error_response(failure: CallFailed) -> HttpResponse:
    message = failure.message
    payload = {
        "error": message,
        "message": message,
        "code": failure.code,
    }  # etcd 3.6 dropped "error"
    return _json(_http_status(failure), payload)


def _http_status(failure: CallFailed) -> int:
    return HTTP_STATUS.get(failure.code, 500)


def _json(status: int, payload: dict[str, Any]) -> HttpResponse:
    return HttpResponse(status, JSON, _line(payload))


def _line(payload: dict[str, Any]) -> bytes:
    return _dumps(payload) + b"\n"


def _dumps(payload: object) -> bytes:
    return json.dumps(payload, separators=(",", ":")).encode()


def _text(status: int, message: str) -> HttpResponse:
    return HttpResponse(status, "text/plain", f"{message}\n".encode())
