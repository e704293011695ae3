"""The JSON encoding of etcd API calls."""

import asyncio
import json
from collections.abc import AsyncGenerator, AsyncIterator

import pytest
from google.protobuf.descriptor_pb2 import UninterpretedOption as Payload
from google.protobuf.json_format import MessageToDict
from google.protobuf.message import Message

from kvorum.gateways.etcd.calls import CallFailed, Context, StatusCode, StreamMethod, UnaryMethod
from kvorum.gateways.etcd.composite import Composite, parsed
from kvorum.gateways.etcd.protobuf import etcdserverpb_pb2 as pb
from kvorum.gateways.etcd.services.errors import NO_LEADER, USER_EMPTY, failed
from kvorum.gateways.etcd.transport.json_api import JsonApi
from kvorum.gateways.http import HttpRequest
from tests.etcd.gateway.in_process import fetch
from tests.etcd.gateway.large_response import large_txn_response


async def put(request: Message, context: Context) -> Message:
    """Echo the request with the call's token added. Fail if its value is empty."""
    assert isinstance(request, Payload)
    if not request.string_value:
        raise CallFailed(StatusCode.NOT_FOUND, "key not found")
    request.identifier_value = context.metadata.get(b"token", b"").decode()
    return request


async def watch(requests: AsyncIterator[Message], context: Context) -> AsyncGenerator[Message]:
    """Apply `put` to each request."""
    async for request in requests:
        yield await put(request, context)


API = JsonApi(
    [
        UnaryMethod("/test.KV/Put", "/v3/kv/put", Payload, put),
        UnaryMethod("/test.Lease/LeaseRevoke", "/v3/lease/revoke", Payload, put),
        StreamMethod("/test.Watch/Watch", "/v3/watch", Payload, watch),
    ]
)


@pytest.mark.parametrize(
    ("path", "body", "status", "expected"),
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
            id="camelCase field names",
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
                {
                    "error": {
                        "code": 5,
                        "grpc_code": 5,
                        "http_code": 404,
                        "message": "key not found",
                    }
                },
            ],
            id="a stream",
        ),
    ],
)
def test_calls_return_one_json_object_per_response(
    path: str, body: str, status: int, expected: object
):
    request = HttpRequest("POST", path, {}, {"grpc-metadata-token": "t"}, body.encode())
    actual_status, text = asyncio.run(fetch(request, API))
    lines = [json.loads(line) for line in text.splitlines()]
    assert (actual_status, lines) == (
        status,
        expected if isinstance(expected, list) else [expected],
    )


@pytest.mark.parametrize(
    ("method", "path", "headers", "body", "status"),
    [
        pytest.param("POST", "/v3/kv/put", {}, b'{"string_value": "YQ', 400, id="truncated JSON"),
        pytest.param("POST", "/v3/kv/put", {}, b'{"string_value": 1}', 400, id="a wrong type"),
        pytest.param("POST", "/v3/kv/put", {}, b"[" * 100_000, 400, id="deeply nested"),
        pytest.param("POST", "/v3/kv/put", {}, b"\xff", 400, id="not UTF-8"),
        pytest.param("POST", "/v3/watch", {}, b"{}", 404, id="a stream that fails at once"),
        pytest.param("POST", "/v3/watch", {}, b"{}" * 300_000, 400, id="too many values"),
        pytest.param("GET", "/v3/kv/put", {}, b"", 501, id="GET"),
        pytest.param("POST", "/v3/kv/pat", {}, b"", 404, id="unknown"),
        pytest.param(
            "POST", "/v3/kv/put", {"origin": "http://x"}, b"{}", 403, id="browser request"
        ),
    ],
)
def test_invalid_requests_get_http_errors(
    method: str, path: str, headers: dict[str, str], body: bytes, status: int
):
    assert asyncio.run(fetch(HttpRequest(method, path, {}, headers, body), API))[0] == status


@pytest.mark.parametrize("path", ["/v3beta/kv/put", "/v3/kv/lease/revoke"])
def test_older_paths_are_served(path: str):
    request = HttpRequest("POST", path, {}, {}, b'{"string_value": "YQ=="}')
    assert asyncio.run(fetch(request, API))[0] == 200


def large_put_response() -> Composite[pb.PutResponse]:
    previous = pb.PutResponse(prev_kv={"key": b"a", "value": bytes(200_000)})
    return Composite(pb.PutResponse, b"", "prev_kv", [previous.SerializeToString()])


@pytest.mark.parametrize("build", [large_txn_response, large_put_response])
def test_large_response_is_converted_piece_by_piece(build):
    response = build()

    async def unary(_: Message, __: Context):
        return response

    async def stream(_: AsyncIterator[Message], __: Context):
        yield response

    api = JsonApi(
        [UnaryMethod("", "/v3/one", Payload, unary), StreamMethod("", "/v3/many", Payload, stream)]
    )
    expected = MessageToDict(parsed(response), preserving_proto_field_name=True)
    for path, line in (("/v3/one", expected), ("/v3/many", {"result": expected})):
        _, text = asyncio.run(fetch(HttpRequest("POST", path, {}, {}, b""), api))
        assert (json.loads(text), text.count("\n")) == (line, 1)


@pytest.mark.parametrize(
    ("path", "query", "status", "text"),
    [
        ("/livez", {}, 200, "ok"),
        ("/livez", {"verbose": ""}, 200, "[+]serializable_read ok\nok"),
        ("/readyz/data_corruption", {}, 503, "[-]data_corruption failed: alarm activated: CORRUPT"),
        (
            "/readyz/linearizable_read",
            {},
            503,
            "[-]linearizable_read failed: etcdserver: no leader",
        ),
        ("/readyz/non_learner", {}, 503, "[-]non_learner failed: not supported for learner"),
        ("/readyz", {"exclude": "data_corruption,linearizable_read,non_learner"}, 200, "ok"),
        ("/livez/non_learner", {}, 404, "404 page not found"),
    ],
)
def test_a_live_member_can_be_unready(path: str, query: dict[str, str], status: int, text: str):
    async def respond(request: Message, _: Context) -> Message:
        if isinstance(request, pb.AlarmRequest):
            return pb.AlarmResponse(alarms=[pb.AlarmMember(alarm=request.alarm)])
        if isinstance(request, pb.RangeRequest) and not request.serializable:
            raise failed(NO_LEADER)
        return pb.StatusResponse(isLearner=True)

    api = JsonApi(
        [
            UnaryMethod("", "/v3/kv/range", pb.RangeRequest, respond),
            UnaryMethod("", "/v3/maintenance/alarm", pb.AlarmRequest, respond),
            UnaryMethod("", "/v3/maintenance/status", pb.StatusRequest, respond),
        ]
    )
    assert asyncio.run(fetch(HttpRequest("GET", path, query, {}, b""), api)) == (
        status,
        text + "\n",
    )


@pytest.mark.parametrize(("error", "status"), [(USER_EMPTY, 200), (NO_LEADER, 503)])
def test_the_health_check_needs_a_leader_but_no_credentials(error, status: int):

    async def refuse(_: Message, __: Context) -> Message:
        raise failed(error)

    api = JsonApi(
        [
            UnaryMethod("", "/v3/kv/range", pb.RangeRequest, refuse),
            UnaryMethod("", "/v3/maintenance/alarm", pb.AlarmRequest, refuse),
        ]
    )

    assert asyncio.run(api.handle(HttpRequest("GET", "/health", {}, {}, b""))).status == status


def test_a_grpc_call_over_http1_gets_a_grpc_error_that_explains_it():
    request = HttpRequest("POST", "/test.KV/Put", {}, {"content-type": "application/grpc"}, b"")

    response = asyncio.run(API.handle(request))

    # Without a body, a proxy ends the stream with these headers, which makes them its trailers.
    assert response[:3] == (200, "application/grpc", b"")
    headers = dict(response.headers)
    assert headers["grpc-status"] == "12" and "alpn h2" in headers["grpc-message"]
