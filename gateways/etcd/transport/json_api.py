"""etcd's API as JSON over HTTP/1.1: the same methods, as Patroni and curl call them.

Names are those of the .proto files, bytes are in base64 and 64-bit integers are strings.
"""

import json
from collections.abc import AsyncGenerator, AsyncIterator, Iterable, Iterator
from contextlib import aclosing
from typing import Any

from google.protobuf.json_format import MessageToDict, ParseDict, ParseError
from google.protobuf.message import Message

from ...http import HttpRequest, HttpResponse
from ..calls import CallFailed, Context, Method, StatusCode, StreamMethod, UnaryMethod

JSON = "application/json"

HTTP_STATUS = {
    StatusCode.CANCELLED: 408,
    StatusCode.INVALID_ARGUMENT: 400,
    StatusCode.DEADLINE_EXCEEDED: 504,
    StatusCode.NOT_FOUND: 404,
    StatusCode.ALREADY_EXISTS: 409,
    StatusCode.PERMISSION_DENIED: 403,
    StatusCode.RESOURCE_EXHAUSTED: 429,
    StatusCode.FAILED_PRECONDITION: 412,
    StatusCode.ABORTED: 409,
    StatusCode.OUT_OF_RANGE: 400,
    StatusCode.UNIMPLEMENTED: 501,
    StatusCode.UNAVAILABLE: 503,
    StatusCode.UNAUTHENTICATED: 401,
}
"""As etcd answers; 500 for all others."""

METADATA_PREFIX = "grpc-metadata-"
"""Of headers that stand for metadata of gRPC."""

STATUS_PATH = "/v3/maintenance/status"
RANGE_PATH = "/v3/kv/range"


class JsonApi:
    """A handler for an HTTP server."""

    def __init__(self, methods: Iterable[Method]) -> None:
        self._methods = {method.json_path: method for method in methods}

    async def answer(self, request: HttpRequest) -> HttpResponse:
        """The answer to any request."""
        if "origin" in request.headers:
            return _text(403, "a page in a browser may not use this port")
        if request.path == "/version":
            return await self._version()
        if request.path == "/health":
            return await self._health()
        method = self._methods.get(_present_path(request.path))
        if method is None:
            return _text(404, "Not Found")
        if request.method != "POST":
            return _text(405, "Method Not Allowed")
        try:
            messages = list(_messages(request.body, method.request))
            return await _answer(method, messages, _context(request))
        except CallFailed as failed:
            return _failure(failed)

    async def _version(self) -> HttpResponse:
        """Clients of etcd ask for it before anything else."""
        try:
            status = await self._ask(STATUS_PATH, {})
        except CallFailed as failed:
            return _failure(failed)
        version = status["version"]
        cluster = ".".join([*version.split(".")[:2], "0"])
        return _json(200, {"etcdserver": version, "etcdcluster": cluster})

    async def _health(self) -> HttpResponse:
        """Whether a linearizable read succeeds; if only users may read, whether a node leads."""
        try:
            await self._ask(RANGE_PATH, {"key": "aGVhbHRo", "keys_only": True}, hasleader="true")
        except CallFailed as failed:
            if failed.code != StatusCode.INVALID_ARGUMENT:  # "user name is empty"
                return _json(503, {"health": "false"})
        return _json(200, {"health": "true"})

    async def _ask(self, path: str, fields: dict[str, Any], **metadata: str) -> dict[str, Any]:
        method = self._methods[path]
        assert isinstance(method, UnaryMethod)
        request = ParseDict(fields, method.request())
        return _as_json(await method.answer(request, Context(metadata, "")))


def _present_path(path: str) -> str:
    """Clients also use the paths of etcd's earlier versions."""
    return path.replace("/v3beta/", "/v3/", 1).replace("/v3/kv/lease/", "/v3/lease/", 1)


async def _answer(method: Method, requests: list[Message], context: Context) -> HttpResponse:
    if isinstance(method, StreamMethod):
        return HttpResponse(200, JSON, _results(method, requests, context))
    request = requests[0] if requests else method.request()
    return _json(200, _as_json(await method.answer(request, context)))


async def _results(
    method: StreamMethod, requests: list[Message], context: Context
) -> AsyncGenerator[bytes, None]:
    """The answers of a stream, one object a line."""
    try:
        async with aclosing(method.answer(_each(requests), context)) as answers:
            async for answer in answers:
                yield _line({"result": _as_json(answer)})
    except CallFailed as failed:
        status = _http_status(failed)
        error = {"grpc_code": failed.code, "http_code": status, "message": failed.sentence}
        yield _line({"error": error})


async def _each(requests: list[Message]) -> AsyncIterator[Message]:
    for request in requests:
        yield request


def _messages(body: bytes, kind: type[Message]) -> Iterator[Message]:
    """The objects in the body of a request, one after the other."""
    try:
        text, decoder = body.decode().strip(), json.JSONDecoder()
        end = 0
        while end < len(text):
            fields, end = decoder.raw_decode(text, end)
            yield ParseDict(fields, kind(), ignore_unknown_fields=True)
            while text[end : end + 1].isspace():
                end += 1
    except (ValueError, TypeError, ParseError, RecursionError) as error:
        raise CallFailed(StatusCode.INVALID_ARGUMENT, str(error)) from None


def _context(request: HttpRequest) -> Context:
    headers = request.headers.items()
    return Context({name.removeprefix(METADATA_PREFIX): value for name, value in headers}, "")


def _as_json(message: Message) -> dict[str, Any]:
    return MessageToDict(message, preserving_proto_field_name=True)


def _failure(failed: CallFailed) -> HttpResponse:
    sentence = failed.sentence
    told = {"error": sentence, "message": sentence, "code": failed.code}
    return _json(_http_status(failed), told)


def _http_status(failed: CallFailed) -> int:
    return HTTP_STATUS.get(failed.code, 500)


def _json(status: int, told: dict[str, Any]) -> HttpResponse:
    return HttpResponse(status, JSON, _line(told))


def _line(told: dict[str, Any]) -> bytes:
    return json.dumps(told, separators=(",", ":")).encode() + b"\n"


def _text(status: int, sentence: str) -> HttpResponse:
    return HttpResponse(status, "text/plain", f"{sentence}\n".encode())
