"""gRPC framing, timeouts and status trailers."""

from gzip import compress

import pytest
from google.protobuf.wrappers_pb2 import BytesValue

from kvorum.gateways.etcd.calls import CallFailed, StatusCode
from kvorum.gateways.etcd.transport.grpc import (
    failure_trailers,
    framed,
    parse_timeout,
    read_message,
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
    assert parse_timeout(timeout) == pytest.approx(seconds)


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
        unread, decoded = b"", []
        for start in range(0, len(body), size):
            unread += body[start : start + size]
            while (read := read_message(unread, 7, {}))[1]:
                decoded.append(read[0])
                unread = unread[read[1] :]
        assert decoded == [message.SerializeToString() for message in messages]


GZIP = {b"grpc-encoding": b"gzip"}


def compressed(data: bytes) -> bytes:
    return b"\1" + len(data).to_bytes(4) + data


@pytest.mark.parametrize(
    ("body", "encoding", "code"),
    [
        pytest.param(b"\1\0\0\0\1", b"snappy", StatusCode.UNIMPLEMENTED, id="compressed"),
        pytest.param(b"\0\0\0\1\0", b"", StatusCode.RESOURCE_EXHAUSTED, id="too long"),
        pytest.param(compressed(b"garbage"), b"gzip", StatusCode.INTERNAL, id="not gzip"),
        pytest.param(compressed(compress(b"a")[:-1]), b"gzip", StatusCode.INTERNAL, id="truncated"),
        pytest.param(compressed(compress(b"a") + b"b"), b"gzip", StatusCode.INTERNAL, id="extra"),
    ],
)
def test_invalid_messages_are_rejected(body: bytes, encoding: bytes, code: StatusCode):
    """An oversized message is rejected from its length prefix, before the body arrives."""
    with pytest.raises(CallFailed) as failed:
        read_message(body, 255, {b"grpc-encoding": encoding})
    assert failed.value.code is code


def test_the_size_limit_applies_while_decompressing():
    assert read_message(compressed(compress(bytes(255))), 255, GZIP)[0] == bytes(255)
    # Decompressing all of this would find the damage at its end.
    bomb = compress(bytes(100_000))[:-8] + bytes(8)
    with pytest.raises(CallFailed, match="larger than max"):
        read_message(compressed(bomb), 255, GZIP)
