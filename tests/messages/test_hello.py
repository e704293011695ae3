"""Encoding and validation of the bootstrap handshake."""

import msgpack
import pytest

from kvorum.messages.codec import INTEGER_MAX, CodecError
from kvorum.messages.envelope import (
    pack_hello,
    pack_messages,
    unpack_envelope,
    unpack_hello,
    unpack_messages,
)
from kvorum.messages.hello import (
    INCARNATION_MAX,
    NODE_IDS,
    TAG,
    decode_hello,
    encode_hello,
    incarnation_of,
)
from kvorum.messages.peer import Heartbeat
from tests.messages.examples import HELLO_REQUEST, HELLO_RESPONSE

GOLDEN = "9b0f0502014dc315a7696e697469616c9292010b920215a0c2"


@pytest.mark.parametrize("hello", [HELLO_REQUEST, HELLO_RESPONSE])
def test_a_hello_round_trips(hello):
    envelope = unpack_envelope(pack_hello("5f3a91c2d07b", hello))

    assert (envelope.cluster, envelope.source, envelope.target) == ("5f3a91c2d07b", *hello[1:3])
    assert repr(unpack_hello(envelope)) == repr(hello)


def test_the_encoding_matches_the_wire_specification():
    assert encode_hello(HELLO_RESPONSE) == bytes.fromhex(GOLDEN)


def test_hellos_and_raft_messages_are_not_confused():
    (frame,) = pack_messages("5f3a91c2d07b", 1, 2, (3, 4), [Heartbeat(0, 1, 2, 3, 4, 5)])
    assert unpack_hello(unpack_envelope(frame)) is None
    with pytest.raises(CodecError):
        unpack_messages(unpack_envelope(pack_hello("5f3a91c2d07b", HELLO_REQUEST)))


def test_a_hello_must_match_its_envelope():
    envelope = unpack_envelope(pack_hello("5f3a91c2d07b", HELLO_REQUEST))._replace(source=3)
    with pytest.raises(CodecError, match="differs from the envelope"):
        unpack_hello(envelope)


INVALID_VALUES: dict[str, list[object]] = {
    "nodes": [-1, 2**32, "5", True],
    "source": [0, INTEGER_MAX + 1, None],
    "target": [0, 1.0],
    "number": [-1, b"7"],
    "is_response": [0, None],
    "incarnation": [0, INCARNATION_MAX + 1],
    "stage": ["voter", 1, b"new", {}],
    "starts_closed": [1, None],
    "initial_admin": [None, "ab", 64 * "g"],
    "initial_members": [
        5,
        [1],
        [[1]],
        [[1, "11"]],
        [[1, True]],
        [[0, 11]],
        [[1, 0]],
        [[1, INCARNATION_MAX + 1]],
        [[2, 21], [1, 11]],
        [[1, 11], [1, 12]],
        [[node, 1] for node in range(1, 66)],
    ],
}


@pytest.mark.parametrize("field", INVALID_VALUES)
def test_an_invalid_field_is_refused(field):
    for value in INVALID_VALUES[field]:
        fields = HELLO_RESPONSE._asdict() | {field: value}
        with pytest.raises(CodecError):
            decode_hello(msgpack.packb((TAG, *fields.values())))


@pytest.mark.parametrize(
    "data",
    [b"", b"\xc1", msgpack.packb(5), msgpack.packb((TAG, 1)), msgpack.packb((1, *HELLO_RESPONSE))],
)
def test_malformed_bytes_are_refused(data):
    with pytest.raises(CodecError):
        decode_hello(data)


def test_only_initial_members_need_an_incarnation_lookup():
    """The server ID of a later member contains its incarnation."""
    initial_members = ((1, 77),)
    assert [incarnation_of(server, initial_members) for server in (1, 2, 1 + 5 * NODE_IDS)] == [
        77,
        None,
        5,
    ]
