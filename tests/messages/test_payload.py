"""The format of command entries in the log."""

import msgpack
import pytest

from kvorum.messages.codec import CodecError
from kvorum.messages.payload import Payload, UnsupportedFeatureLevel, decode_payload, encode_payload
from tests.messages.examples import FEATURE_LEVEL, PAYLOADS, PUT


@pytest.mark.parametrize(("payload", "data"), PAYLOADS)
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
