"""Requests with the invalid `:authority` values that etcd's Go clients send."""

import pytest

from kvorum.gateways.etcd.transport.authority import huffman_length, with_plain_authority
from kvorum.gateways.etcd.transport.http2 import PREFACE, Http2Connection
from tests.etcd.gateway.transport.recorder import receive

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
"""Each authority with its Huffman encoding (RFC 7541)."""


@pytest.mark.parametrize("authority", AUTHORITIES)
@pytest.mark.parametrize("step", [1, 1_000])
def test_requests_with_an_invalid_authority_are_accepted(authority, step):
    """The second request refers to the first one's entries in the dynamic table."""
    first = bytes.fromhex(HEADERS.format(AUTHORITIES[authority]))
    second = bytes.fromhex("8386bfc0be")  # the same headers, as table indexes
    sent = PREFACE + SETTINGS + _headers(1, first) + _headers(3, second)

    connection = Http2Connection()
    events = [
        event
        for offset in range(0, len(sent), step)
        for event in receive(connection, sent[offset : offset + step])
    ]

    assert [stream for name, stream in events if name == "on_request"] == [1, 3]


def test_huffman_length_matches_the_rfc_example():
    """RFC 7541, C.4.1: www.example.com."""
    assert huffman_length(bytes.fromhex("f1e3c2e5f23a6ba0ab90f4ff")) == 15


def test_an_authority_that_is_too_long_to_rewrite_is_not_decoded(monkeypatch):
    """Decoding invalid codes takes quadratic time."""
    monkeypatch.delattr("kvorum.gateways.etcd.transport.authority.huffman_length")
    block = b"\x01\xff\x81\x7e" + b"\xff" * 16_256
    assert with_plain_authority(block) == block


def _headers(stream: int, block: bytes) -> bytes:
    return len(block).to_bytes(3, "big") + b"\1\4" + stream.to_bytes(4, "big") + block
