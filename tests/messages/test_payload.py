"""The format of command entries in the log."""

import msgpack
import pytest

from kvorum.messages.codec import INTEGER_MAX, CodecError
from kvorum.messages.payload import (
    Payload,
    Quotas,
    SessionOpen,
    SessionWrite,
    UnsupportedFeatureLevel,
    decode_payload,
    encode_payload,
)

FEATURE_LEVEL = 3
PUT = (1, b"k", b"v")

GOLDEN = [
    (
        Payload(FEATURE_LEVEL, 0, 0, ()),
        "dc0010030000 90 ce01000000 c2 c2 00 93000000 90909090 00 00 00",
    ),
    (
        Payload(FEATURE_LEVEL, 60_000, 300, (SessionOpen(INTEGER_MAX, 9),)),
        (
            "dc001003cdea60cd012c919501cf7fffffffffffffff09c0c400 ce01000000 c2c200"
            " 93000000909090900000 00"
        ),
    ),
    (
        Payload(
            FEATURE_LEVEL,
            5,
            0,
            (SessionWrite(7, 2, 1, (PUT, (0,)), b"u"),),
            9,
            is_over_quota=True,
            lease_grace_ms=4,
            quotas=Quotas(1, 2, 3),
            renewed=(8,),
            operations=((43,),),
            voters=((1, True),),
            peer_flags=((7, 1),),
            full=3,
            wall_ms=4,
        ),
        (
            "dc0010030500919602070201929301c4016bc401769100c40175 09c3c204 93010203 9108 91912b"
            " 919201c3 91920701 00 03 04"
        ),
    ),
]


@pytest.mark.parametrize(("payload", "data"), GOLDEN)
def test_the_log_format_is_stable(payload, data):
    assert encode_payload(payload) == bytes.fromhex(data)
    assert repr(decode_payload(bytes.fromhex(data), FEATURE_LEVEL)) == repr(payload)


def test_an_entry_that_was_written_without_peer_flags_can_still_be_read():
    data = bytes.fromhex("9c030000 90 ce01000000 c2 c2 00 93000000 90 90 919201c3")
    assert decode_payload(data, FEATURE_LEVEL) == Payload(3, 0, 0, (), voters=((1, True),))


def test_a_higher_feature_level_is_detected_before_the_rest_is_parsed():
    with pytest.raises(
        UnsupportedFeatureLevel, match=r"requires feature level 4, .* supports only 3; install"
    ):
        decode_payload(msgpack.packb([FEATURE_LEVEL + 1, {"any": "thing"}]), FEATURE_LEVEL)


MALFORMED = {
    "empty": b"",
    "not msgpack": b"\xc1",
    "not an array": msgpack.packb(5),
    "empty array": msgpack.packb([]),
    "bytes feature level": msgpack.packb([b"", 0, 0, []]),
    "missing fields": msgpack.packb([FEATURE_LEVEL, 0, 0]),
    "requests not an array": msgpack.packb([FEATURE_LEVEL, 0, 0, 5, 9, False, False]),
    "request not an array": msgpack.packb([FEATURE_LEVEL, 0, 0, [5], 9, False, False]),
    "unknown request tag": msgpack.packb([FEATURE_LEVEL, 0, 0, [[99, 7, 9]], 9, False, False]),
    "short SessionOpen": msgpack.packb([FEATURE_LEVEL, 0, 0, [[1, 7]], 9, False, False]),
    "long SessionWrite": msgpack.packb(
        [FEATURE_LEVEL, 0, 0, [[2, 7, 1, 1, [PUT], None, 5]], 9, False, False]
    ),
    "trailing bytes": encode_payload(Payload(FEATURE_LEVEL, 0, 0, ())) + b"\x00",
}


@pytest.mark.parametrize("name", MALFORMED)
def test_a_malformed_payload_raises_codec_error(name):
    with pytest.raises(CodecError):
        decode_payload(MALFORMED[name], FEATURE_LEVEL)


def test_a_request_without_a_tag_raises_codec_error():
    with pytest.raises(CodecError):
        decode_payload(msgpack.packb([FEATURE_LEVEL, 0, 0, [[]], 9, False, False]), FEATURE_LEVEL)
