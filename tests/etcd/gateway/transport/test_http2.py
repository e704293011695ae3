"""HTTP/2 protocol violations, floods and flow control."""

from collections.abc import Iterable

import ngh2
import pytest

from kvorum.gateways.etcd.transport.http2 import (
    PREFACE,
    STREAM_WINDOW_BYTES,
    STREAMS_MAX,
    Http2Connection,
    Http2Error,
)
from tests.etcd.gateway.transport.recorder import receive

DATA, HEADERS, RESET, SETTINGS, PING, CONTINUATION = 0, 1, 3, 4, 6, 9
ACK, END_HEADERS = 1, 4
POST = b"\x83\x86\x84\x41\x01h"
"""The HPACK-encoded headers of a POST to http://h/."""


def frame(kind: int, flags: int, stream: int, payload: bytes = b"") -> bytes:
    return (
        len(payload).to_bytes(3, "big") + bytes([kind, flags]) + stream.to_bytes(4, "big") + payload
    )


def open_stream(number: int) -> bytes:
    """Return the HEADERS frame that opens the client's n-th stream."""
    return frame(HEADERS, END_HEADERS, 2 * number + 1, POST)


def connected() -> Http2Connection:
    """Return a connection that has completed the HTTP/2 handshake."""
    connection = Http2Connection()
    assert receive(connection, PREFACE + frame(SETTINGS, 0, 0) + frame(SETTINGS, ACK, 0)) == []
    return connection


def is_closed_by(
    connection: Http2Connection, frames: Iterable[bytes], *, reads: bool = True
) -> bool:
    """Return whether `frames` close the connection. If `reads` is false, output is not drained."""
    try:
        for received in frames:
            receive(connection, received)
            while reads and connection.data_to_send(2**20):
                pass
            if connection.is_finished:
                return True
    except Http2Error:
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
        pytest.param([frame(PING, 0, 0, bytes(8))] * 2000, False, id="pings with unread acks"),
        pytest.param([frame(SETTINGS, 0, 0, b"\0\3\0\0\0\1")] * 2000, False, id="settings"),
        pytest.param([b"".join(map(open_stream, range(STREAMS_MAX + 1)))], True, id="streams"),
        pytest.param([open_stream(0), *[frame(DATA, 0, 1)] * 20_000], True, id="empty frames"),
        pytest.param(
            (open_stream(n) + frame(RESET, 0, 2 * n + 1, bytes(4)) for n in range(20_000)),
            True,
            id="rapid reset",
        ),
    ],
)
def test_floods_and_protocol_violations_close_the_connection(frames: Iterable[bytes], reads: bool):
    assert is_closed_by(connected(), frames, reads=reads)


@pytest.mark.parametrize(("size", "is_closed"), [(16_000, False), (16_384, True)])
def test_large_metadata_closes_the_connection(size: int, is_closed: bool):
    client = ngh2.Connection(ngh2.Role.CLIENT)
    client.initiate_connection()
    request = {b":method": b"POST", b":scheme": b"http", b":path": b"/", b":authority": b"h"}
    client.send_request([*request.items(), (b"token", b"a" * size)])

    assert is_closed_by(Http2Connection(), [client.data_to_send()]) == is_closed


def test_flow_control_bounds_unacknowledged_request_data():
    connection = connected()
    assert not is_closed_by(connection, [open_stream(0)])
    sent, part = 0, frame(DATA, 0, 1, bytes(16_384))
    while sent < STREAM_WINDOW_BYTES:
        assert receive(connection, part) == [("on_body", 1)]
        sent += 16_384
    assert connection.buffered_bytes == STREAM_WINDOW_BYTES

    connection.acknowledge(1, sent)
    assert connection.data_to_send(2**20)
    assert connection.buffered_bytes == 0
    assert not is_closed_by(connection, [part] * (STREAM_WINDOW_BYTES // 16_384))
    assert receive(connection, part) == []
