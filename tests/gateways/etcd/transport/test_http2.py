"""gateways/etcd/transport/http2.py against clients that break the protocol, or use it up."""

from collections.abc import Iterable

import pytest

from kvorum.gateways.etcd.transport.http2 import (
    PREFACE,
    STREAM_WINDOW_BYTES,
    STREAMS_MAX,
    BodyReceived,
    Http2Broken,
    Http2Connection,
)

DATA, HEADERS, RESET, SETTINGS, PING, CONTINUATION = 0, 1, 3, 4, 6, 9
ACK, END_HEADERS = 1, 4
POST = b"\x83\x86\x84\x41\x01h"
"""The headers of a POST to http://h/, as HPACK has them."""


def frame(kind: int, flags: int, stream: int, payload: bytes = b"") -> bytes:
    """One frame of HTTP/2."""
    return (
        len(payload).to_bytes(3, "big") + bytes([kind, flags]) + stream.to_bytes(4, "big") + payload
    )


def opened(number: int) -> bytes:
    """The headers of the client's n-th request."""
    return frame(HEADERS, END_HEADERS, 2 * number + 1, POST)


def connected() -> Http2Connection:
    """A connection whose client has said hello."""
    connection = Http2Connection()
    assert list(connection.receive(PREFACE + frame(SETTINGS, 0, 0) + frame(SETTINGS, ACK, 0))) == []
    return connection


def is_ended_by(
    connection: Http2Connection, frames: Iterable[bytes], *, reads: bool = True
) -> bool:
    """Whether these end the connection; the client may read what it is answered."""
    try:
        for received in frames:
            list(connection.receive(received))
            while reads and connection.data_to_send(2**20):
                pass
            if connection.is_over:
                return True
    except Http2Broken:
        return True
    return False


@pytest.mark.parametrize(
    ("frames", "reads"),
    [
        pytest.param([b"\xff" * 100], True, id="garbage"),
        pytest.param([frame(DATA, 0, 1, b"a")], True, id="a body without a request"),
        pytest.param([frame(DATA, 0, 1, bytes(20_000))], True, id="a frame longer than allowed"),
        pytest.param(
            [frame(HEADERS, 0, 1, POST), *[frame(CONTINUATION, 0, 1)] * 20],
            True,
            id="continuations",
        ),
        pytest.param(
            [frame(HEADERS, END_HEADERS, 1, POST + b"\0\1a\1b" * 200)], True, id="many headers"
        ),
        pytest.param(
            [frame(HEADERS, END_HEADERS, 1, POST + b"\x40\1a\x7f\0" + b"b" * 127 + b"\xbe" * 200)],
            True,
            id="a small request with large headers",
        ),
        pytest.param(
            [frame(PING, 0, 0, bytes(8))] * 2000, False, id="pings whose answers nobody reads"
        ),
        pytest.param([frame(SETTINGS, 0, 0, b"\0\3\0\0\0\1")] * 2000, False, id="settings"),
        pytest.param([b"".join(map(opened, range(STREAMS_MAX + 1)))], True, id="streams"),
        pytest.param([opened(0), *[frame(DATA, 0, 1)] * 20_000], True, id="empty frames"),
        pytest.param(
            (opened(n) + frame(RESET, 0, 2 * n + 1, bytes(4)) for n in range(20_000)),
            True,
            id="requests that are given up at once",
        ),
    ],
)
def test_a_flood_ends_the_connection(frames: Iterable[bytes], reads: bool):
    """Each of these would cost the server more than its client."""
    assert is_ended_by(connected(), frames, reads=reads)


def test_a_client_waits_until_its_body_is_taken():
    """What nobody has acknowledged is bounded; a client that sends more breaks the protocol."""
    connection = connected()
    assert not is_ended_by(connection, [opened(0)])
    sent, part = 0, frame(DATA, 0, 1, bytes(16_384))
    while sent < STREAM_WINDOW_BYTES:
        (event,) = connection.receive(part)
        assert isinstance(event, BodyReceived)
        sent += 16_384
    assert connection.held_bytes == STREAM_WINDOW_BYTES

    connection.acknowledge(1, sent)
    assert connection.data_to_send(2**20)
    assert connection.held_bytes == 0
    assert not is_ended_by(connection, [part] * (STREAM_WINDOW_BYTES // 16_384))
    assert list(connection.receive(part)) == []
