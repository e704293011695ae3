"""gateways/etcd/transport/json_api.py: the same methods as etcd's clients call them with JSON."""

import asyncio
import json
from collections.abc import AsyncGenerator, AsyncIterator

import pytest
from google.protobuf.descriptor_pb2 import UninterpretedOption as Letter
from google.protobuf.message import Message

from kvorum.gateways.etcd.calls import CallFailed, Context, StatusCode, StreamMethod, UnaryMethod
from kvorum.gateways.etcd.protobuf.etcdserverpb_pb2 import RangeRequest
from kvorum.gateways.etcd.services.errors import NO_LEADER, USER_EMPTY, failed
from kvorum.gateways.etcd.transport.json_api import JsonApi
from kvorum.gateways.http import HttpRequest, HttpResponse


async def put(request: Message, context: Context) -> Message:
    """Answer the same, with what the metadata say; refuse an empty letter."""
    assert isinstance(request, Letter)
    if not request.string_value:
        raise CallFailed(StatusCode.NOT_FOUND, "key not found")
    request.identifier_value = context.metadata.get("token", "")
    return request


async def watch(
    requests: AsyncIterator[Message], context: Context
) -> AsyncGenerator[Message, None]:
    """Answer each as put does."""
    async for request in requests:
        yield await put(request, context)


API = JsonApi(
    [
        UnaryMethod("/test.KV/Put", "/v3/kv/put", Letter, put),
        UnaryMethod("/test.Lease/LeaseRevoke", "/v3/lease/revoke", Letter, put),
        StreamMethod("/test.Watch/Watch", "/v3/watch", Letter, watch),
    ]
)


async def answer_to(request: HttpRequest) -> tuple[int, str]:
    """The status and the whole body."""
    response: HttpResponse = await API.answer(request)
    if isinstance(response.body, bytes):
        return response.status, response.body.decode()
    return response.status, b"".join([part async for part in response.body]).decode()


@pytest.mark.parametrize(
    ("path", "body", "status", "answer"),
    [
        pytest.param(
            "/v3/kv/put",
            '{"string_value": "YQ==", "negative_int_value": "-9007199254740993", "unknown": 1}',
            200,
            {
                "identifier_value": "t",
                "negative_int_value": "-9007199254740993",
                "string_value": "YQ==",
            },
            id="bytes in base64, integers as strings",
        ),
        pytest.param(
            "/v3/kv/put",
            '{"stringValue": "YQ=="}',
            200,
            {"identifier_value": "t", "string_value": "YQ=="},
            id="names as JavaScript has them",
        ),
        pytest.param(
            "/v3/kv/put",
            "",
            404,
            {"error": "key not found", "message": "key not found", "code": 5},
            id="failed",
        ),
        pytest.param(
            "/v3/watch",
            '{"string_value": "YQ=="} {}',
            200,
            [
                {"result": {"identifier_value": "t", "string_value": "YQ=="}},
                {"error": {"grpc_code": 5, "http_code": 404, "message": "key not found"}},
            ],
            id="a stream",
        ),
    ],
)
def test_methods(path: str, body: str, status: int, answer: object):
    """Each answers objects of JSON; a stream one a line."""
    request = HttpRequest("POST", path, {}, {"grpc-metadata-token": "t"}, body.encode())
    found, told = asyncio.run(answer_to(request))
    lines = [json.loads(line) for line in told.splitlines()]
    assert (found, lines) == (status, answer if isinstance(answer, list) else [answer])


@pytest.mark.parametrize(
    ("method", "path", "headers", "body", "status"),
    [
        pytest.param("POST", "/v3/kv/put", {}, b'{"string_value": "YQ', 400, id="half an object"),
        pytest.param("POST", "/v3/kv/put", {}, b'{"string_value": 1}', 400, id="a wrong type"),
        pytest.param("POST", "/v3/kv/put", {}, b"[" * 100_000, 400, id="a deep one"),
        pytest.param("POST", "/v3/kv/put", {}, b"\xff", 400, id="not UTF-8"),
        pytest.param("GET", "/v3/kv/put", {}, b"", 405, id="GET"),
        pytest.param("POST", "/v3/kv/pat", {}, b"", 404, id="unknown"),
        pytest.param(
            "POST", "/v3/kv/put", {"origin": "http://x"}, b"{}", 403, id="a page in a browser"
        ),
    ],
)
def test_refusals(method: str, path: str, headers: dict[str, str], body: bytes, status: int):
    """By HTTP's own codes, before any method is called."""
    assert asyncio.run(answer_to(HttpRequest(method, path, {}, headers, body)))[0] == status


@pytest.mark.parametrize("path", ["/v3beta/kv/put", "/v3/kv/lease/revoke"])
def test_older_paths_are_served(path: str):
    """Clients still use them, as etcd still serves them."""
    request = HttpRequest("POST", path, {}, {}, b'{"string_value": "YQ=="}')
    assert asyncio.run(answer_to(request))[0] == 200


@pytest.mark.parametrize(("fault", "status"), [(USER_EMPTY, 200), (NO_LEADER, 503)])
def test_a_cluster_that_serves_only_users_is_healthy(fault, status: int):
    """A load balancer has no password."""

    async def refuse(_: Message, __: Context) -> Message:
        raise failed(fault)

    api = JsonApi([UnaryMethod("/test.KV/Range", "/v3/kv/range", RangeRequest, refuse)])

    assert asyncio.run(api.answer(HttpRequest("GET", "/health", {}, {}, b""))).status == status
