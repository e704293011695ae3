"""gRPC framing, timeouts and status trailers."""

import pytest
from google.protobuf.wrappers_pb2 import BytesValue

from kvorum.gateways.etcd.calls import CallFailed, StatusCode
from kvorum.gateways.etcd.transport.grpc import (
    MessageBuffer,
    failure_trailers,
    framed,
    read_headers,
)

CALL = (
    (b":path", b"/a.B/C"),
    (b"content-type", b"application/grpc+proto"),
    (b"hasleader", b"true"),
)


@pytest.mark.parametrize(
    ("timeout", "seconds"),
    [
        (b"5S", 5.0),
        (b"99999999n", 0.099999999),
        (b"2H", 7200.0),
        (b"1500m", 1.5),
        (b"123456789S", None),
        (b"5", None),
        (b"-5S", None),
    ],
)
def test_the_timeout_header_is_parsed_and_ignored_if_invalid(timeout: bytes, seconds: float | None):
    headers = read_headers((*CALL, (b"grpc-timeout", timeout)))
    assert headers is not None
    assert (headers.path, headers.metadata["hasleader"]) == ("/a.B/C", "true")
    assert headers.timeout_s == pytest.approx(seconds)


def test_error_messages_are_percent_encoded():
    trailers = failure_trailers(CallFailed(StatusCode.NOT_FOUND, "50% of é\nare: gone"))
    assert dict(trailers) == {
        b"grpc-status": b"5",
        b"grpc-message": b"50%25 of %C3%A9%0Aare: gone",
    }


def test_messages_are_reassembled_from_chunks_of_any_size():
    messages = [BytesValue(value=b"first"), BytesValue(), BytesValue(value=b"last")]
    body = b"".join(map(framed, messages))
    for size in (1, 7, len(body)):
        buffer = MessageBuffer(BytesValue, bytes_max=7)
        decoded = []
        for start in range(0, len(body), size):
            buffer.add(body[start : start + size])
            while (message := buffer.next()) is not None:
                decoded.append(message)
        assert decoded == messages


@pytest.mark.parametrize(
    ("body", "code"),
    [
        pytest.param(b"\1\0\0\0\1", StatusCode.UNIMPLEMENTED, id="compressed"),
        pytest.param(b"\0\0\0\0\x08", StatusCode.RESOURCE_EXHAUSTED, id="too long"),
        pytest.param(b"\0\0\0\0\1\xff", StatusCode.INTERNAL, id="garbage"),
    ],
)
def test_invalid_messages_are_rejected(body: bytes, code: StatusCode):
    """An oversized message is rejected from its length prefix, before the body arrives."""
    buffer = MessageBuffer(BytesValue, bytes_max=7)
    buffer.add(body)
    with pytest.raises(CallFailed) as failed:
        buffer.next()
    assert failed.value.code is code
