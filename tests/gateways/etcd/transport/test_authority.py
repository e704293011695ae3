"""Requests whose :authority is none, as Go's clients of etcd send them."""

import pytest

from kvorum.gateways.etcd.transport.authority import characters_in
from kvorum.gateways.etcd.transport.http2 import PREFACE, Http2Connection, RequestOpened

SETTINGS = bytes.fromhex("000000040000000000")

HEADERS = "8386449060a924882d9dcb6571af9b8b1b4754c541{}4082497f864d833505b11f"
"""POST, http, /etcdserverpb.KV/Range, an authority, and te: trailers."""

AUTHORITIES = {
    "#initially=[http://127.0.0.1:2379]": """
        9bffa35464987451ea0ffdce94d7718602275702e05c3704cbaffff3
    """,
    "unix://localhost:11342762074109250940": """
        9ab6a379b8c3141c83a273a13702165a13ae080eb4103e26c0fb40
    """,
}
"""With their Huffman codes (RFC 7541)."""


@pytest.mark.parametrize("authority", AUTHORITIES)
@pytest.mark.parametrize("step", [1, 1_000])
def test_a_request_is_taken_whatever_its_authority(authority, step):
    """Also if it comes byte by byte, and so is the next one, which refers to the first."""
    first = bytes.fromhex(HEADERS.format(AUTHORITIES[authority]))
    second = bytes.fromhex("8386bfc0be")  # the same headers, by their places in the table
    sent = PREFACE + SETTINGS + _headers(1, first) + _headers(3, second)

    connection = Http2Connection()
    events = [
        event
        for place in range(0, len(sent), step)
        for event in connection.receive(sent[place : place + step])
    ]

    assert [event.stream for event in events if isinstance(event, RequestOpened)] == [1, 3]


def test_the_characters_of_a_huffman_code_are_counted():
    """RFC 7541, C.4.1: www.example.com."""
    assert characters_in(bytes.fromhex("f1e3c2e5f23a6ba0ab90f4ff")) == 15


def _headers(stream: int, block: bytes) -> bytes:
    return len(block).to_bytes(3, "big") + b"\1\4" + stream.to_bytes(4, "big") + block
