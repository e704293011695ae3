"""messages/payload.py: what lies in the log, and what a program does not take out of it."""

import msgpack
import pytest

from kvorum.messages.codec import INTEGER_MAX, CodecError
from kvorum.messages.payload import (
    EXECUTION,
    OPENING,
    Execution,
    Payload,
    SessionOpen,
    UnsupportedFeatureLevel,
    decode_payload,
    encode_payload,
)

LEVEL = 3
PUT = (1, b"k", b"v")

GOLDEN = [
    (Payload(LEVEL, 0, 0, ()), "94030000 90"),
    (
        Payload(LEVEL, 60_000, 300, (SessionOpen(INTEGER_MAX, 9),)),
        "9403cdea60cd012c 91 9301cf7fffffffffffffff09",
    ),
    (
        Payload(LEVEL, 5, 0, (Execution(7, 2, 1, (PUT, (0,))),)),
        "94030500 91 9502070201 92 9301c4016bc40176 9100",
    ),
]


@pytest.mark.parametrize(("payload", "data"), GOLDEN)
def test_an_entry_has_the_bytes_it_always_had(payload, data):
    """A node that is upgraded reads the log that it wrote before."""
    assert encode_payload(payload) == bytes.fromhex(data)
    assert repr(decode_payload(bytes.fromhex(data), LEVEL)) == repr(payload)


def test_an_entry_of_a_later_level_is_too_new():
    """Whatever follows its level: a later program may have changed all of it."""
    with pytest.raises(
        UnsupportedFeatureLevel, match="needs feature level 4, and this program knows 3: install"
    ):
        decode_payload(msgpack.packb([LEVEL + 1, {"any": "thing"}]), LEVEL)


NOT_PAYLOADS = {
    "nothing": b"",
    "not msgpack": b"\xc1",
    "no array": msgpack.packb(5),
    "an empty array": msgpack.packb([]),
    "a level that is none": msgpack.packb([b"", 0, 0, []]),
    "no requests": msgpack.packb([LEVEL, 0, 0]),
    "requests that are none": msgpack.packb([LEVEL, 0, 0, 5]),
    "a request that is none": msgpack.packb([LEVEL, 0, 0, [5]]),
    "an unknown request": msgpack.packb([LEVEL, 0, 0, [[99, 7, 9]]]),
    "a short opening": msgpack.packb([LEVEL, 0, 0, [[OPENING, 7]]]),
    "a long writing": msgpack.packb([LEVEL, 0, 0, [[EXECUTION, 7, 1, 1, [PUT], 5]]]),
    "trailing bytes": encode_payload(Payload(LEVEL, 0, 0, ())) + b"\x00",
}


@pytest.mark.parametrize("name", NOT_PAYLOADS)
def test_what_no_leader_makes_is_refused(name):
    """One error for all of it."""
    with pytest.raises(CodecError):
        decode_payload(NOT_PAYLOADS[name], LEVEL)


def test_a_request_without_a_number_is_refused():
    """As everything else that no leader makes."""
    with pytest.raises(CodecError):
        decode_payload(msgpack.packb([LEVEL, 0, 0, [[]]]), LEVEL)
