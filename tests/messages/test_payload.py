"""messages/payload.py: what lies in the log, and what a program does not take out of it."""

import msgpack
import pytest

from kvorum.messages.codec import INTEGER_MAX, CodecError
from kvorum.messages.payload import (
    Payload,
    SessionOpen,
    SessionWrite,
    UnsupportedFeatureLevel,
    decode_payload,
    encode_payload,
)

FEATURE_LEVEL = 3
PUT = (1, b"k", b"v")

GOLDEN = [
    (Payload(FEATURE_LEVEL, 0, 0, ()), "96030000 90 ce001c0000 c2"),
    (
        Payload(FEATURE_LEVEL, 60_000, 300, (SessionOpen(INTEGER_MAX, 9),)),
        "9603cdea60cd012c 91 9301cf7fffffffffffffff09 ce001c0000 c2",
    ),
    (
        Payload(
            FEATURE_LEVEL, 5, 0, (SessionWrite(7, 2, 1, (PUT, (0,)), b"u"),), 9, is_over_quota=True
        ),
        "96030500 91 9602070201 92 9301c4016bc40176 9100 c40175 09 c3",
    ),
]


@pytest.mark.parametrize(("payload", "data"), GOLDEN)
def test_an_entry_has_the_bytes_it_always_had(payload, data):
    """A node that is upgraded reads the log that it wrote before."""
    assert encode_payload(payload) == bytes.fromhex(data)
    assert repr(decode_payload(bytes.fromhex(data), FEATURE_LEVEL)) == repr(payload)


def test_an_entry_of_a_later_level_is_too_new():
    """Whatever follows its level: a later program may have changed all of it."""
    with pytest.raises(
        UnsupportedFeatureLevel, match=r"requires feature level 4, .* supports only 3; install"
    ):
        decode_payload(msgpack.packb([FEATURE_LEVEL + 1, {"any": "thing"}]), FEATURE_LEVEL)


NOT_PAYLOADS = {
    "nothing": b"",
    "not msgpack": b"\xc1",
    "no array": msgpack.packb(5),
    "an empty array": msgpack.packb([]),
    "a level that is none": msgpack.packb([b"", 0, 0, []]),
    "no requests": msgpack.packb([FEATURE_LEVEL, 0, 0]),
    "requests that are none": msgpack.packb([FEATURE_LEVEL, 0, 0, 5, 9, False]),
    "a request that is none": msgpack.packb([FEATURE_LEVEL, 0, 0, [5], 9, False]),
    "an unknown request": msgpack.packb([FEATURE_LEVEL, 0, 0, [[99, 7, 9]], 9, False]),
    "a short opening": msgpack.packb([FEATURE_LEVEL, 0, 0, [[1, 7]], 9, False]),
    "a long writing": msgpack.packb(
        [FEATURE_LEVEL, 0, 0, [[2, 7, 1, 1, [PUT], None, 5]], 9, False]
    ),
    "trailing bytes": encode_payload(Payload(FEATURE_LEVEL, 0, 0, ())) + b"\x00",
}


@pytest.mark.parametrize("name", NOT_PAYLOADS)
def test_what_no_leader_makes_is_refused(name):
    """One error for all of it."""
    with pytest.raises(CodecError):
        decode_payload(NOT_PAYLOADS[name], FEATURE_LEVEL)


def test_a_request_without_a_number_is_refused():
    """As everything else that no leader makes."""
    with pytest.raises(CodecError):
        decode_payload(msgpack.packb([FEATURE_LEVEL, 0, 0, [[]], 9, False]), FEATURE_LEVEL)
