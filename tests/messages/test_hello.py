"""messages/hello.py: what nodes say before they take part, and what does not pass for it."""

import msgpack
import pytest

from kvorum.messages.codec import INTEGER_MAX, CodecError
from kvorum.messages.envelope import hello_in, opened, seal, seal_hello, unseal
from kvorum.messages.hello import (
    BIRTH_MAX,
    NODE_IDS,
    TAG,
    LifeStage,
    PeerHello,
    birth_of,
    decode_hello,
    encode_hello,
)
from kvorum.messages.peer import Heartbeat

QUESTION = PeerHello(5, 1, 2, 77, False, 11, LifeStage.WAITING, ())
ANSWER = PeerHello(5, 2, 1, 77, True, 21, LifeStage.FOUNDER, ((1, 11), (2, 21)))
GOLDEN = "990f0502014dc315a7666f756e6465729292010b920215"


@pytest.mark.parametrize("hello", [QUESTION, ANSWER])
def test_a_hello_survives_its_bytes(hello):
    """In an envelope of its cluster, as one of its nodes to another."""
    envelope = unseal(seal_hello("5f3a91c2d07b", hello))

    assert (envelope.cluster, envelope.source, envelope.target) == ("5f3a91c2d07b", *hello[1:3])
    assert repr(hello_in(envelope)) == repr(hello)


def test_a_hello_has_the_bytes_it_always_had():
    """docs/wire.md promises them to nodes in other languages."""
    assert encode_hello(ANSWER) == bytes.fromhex(GOLDEN)


def test_rafts_messages_are_no_hellos():
    """And a hello is no message of Raft's."""
    (frame,) = seal("5f3a91c2d07b", 1, 2, (3, 4), [Heartbeat(0, 1, 2, 3, 4, 5)])
    assert hello_in(unseal(frame)) is None
    with pytest.raises(CodecError):
        opened(unseal(seal_hello("5f3a91c2d07b", QUESTION)))


def test_a_hello_under_another_name_is_refused():
    """The envelope names the sender, and the hello has to agree."""
    envelope = unseal(seal_hello("5f3a91c2d07b", QUESTION))._replace(source=3)
    with pytest.raises(CodecError, match="another name"):
        hello_in(envelope)


WRONG: dict[str, list[object]] = {
    "nodes": [-1, 2**32, "5", True],
    "source": [0, INTEGER_MAX + 1, None],
    "target": [0, 1.0],
    "number": [-1, b"7"],
    "is_answer": [0, None],
    "birth": [0, BIRTH_MAX + 1],
    "stage": ["voter", 1, b"new", {}],
    "births": [
        5,
        [1],
        [[1]],
        [[1, "11"]],
        [[1, True]],
        [[0, 11]],
        [[1, 0]],
        [[1, BIRTH_MAX + 1]],
        [[2, 21], [1, 11]],
        [[1, 11], [1, 12]],
        [[node, 1] for node in range(1, 66)],
    ],
}


@pytest.mark.parametrize("field", WRONG)
def test_a_field_that_makes_no_sense_is_refused(field):
    """C5: one error for all of it."""
    for wrong in WRONG[field]:
        fields = ANSWER._asdict() | {field: wrong}
        with pytest.raises(CodecError):
            decode_hello(msgpack.packb((TAG, *fields.values())))


@pytest.mark.parametrize(
    "data", [b"", b"\xc1", msgpack.packb(5), msgpack.packb((TAG, 1)), msgpack.packb((1, *ANSWER))]
)
def test_bytes_that_are_no_hello_are_refused(data):
    """Not msgpack, no array, fields missing, another tag."""
    with pytest.raises(CodecError):
        decode_hello(data)


def test_only_the_birth_of_a_founder_must_be_looked_up():
    """The id of a later server holds its birth number."""
    births = ((1, 77),)
    assert [birth_of(server, births) for server in (1, 2, 1 + 5 * NODE_IDS)] == [77, None, 5]
