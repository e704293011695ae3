"""Encoding and validation of the frames between nodes."""

import zlib
from random import Random

import msgpack
import pytest

from kvorum.messages.codec import ENTRIES_MAX, FRAME_BYTES_MAX, CodecError
from kvorum.messages.envelope import (
    CRC_BYTES,
    ENVELOPE_BYTES_MAX,
    VERSION,
    pack_messages,
    unpack_envelope,
    unpack_messages,
)
from kvorum.messages.hello import INCARNATION_MAX
from kvorum.messages.peer import COMMAND, AppendEntries, Entry, Heartbeat

HEARTBEAT = Heartbeat(0, 1, 2, 3, 4, 5)
INCARNATIONS = (INCARNATION_MAX, 1)


def frame_with(array):
    """Encode any value as a frame with a valid checksum."""
    body = msgpack.packb(array, unicode_errors="surrogateescape")
    return zlib.crc32(body).to_bytes(CRC_BYTES, "big") + body


def test_messages_round_trip_in_order():
    messages = [HEARTBEAT._replace(read_round=number) for number in range(5)]

    (frame,) = pack_messages("kvorum", 1, 2, INCARNATIONS, messages)

    envelope = unpack_envelope(frame)
    assert (envelope.cluster, envelope.source, envelope.target) == ("kvorum", 1, 2)
    assert envelope.incarnations == INCARNATIONS
    assert unpack_messages(envelope) == messages


def test_no_messages_produce_no_frame():
    assert list(pack_messages("kvorum", 1, 2, INCARNATIONS, [])) == []


def test_many_or_large_messages_take_several_frames():
    large = Entry(1, COMMAND, bytes(FRAME_BYTES_MAX // 5))
    appends = [AppendEntries(0, 1, 2, 3, item, 1, 0, (large, large)) for item in range(8)]
    many = [HEARTBEAT] * (ENTRIES_MAX + 1)

    frames = list(pack_messages("kvorum", 1, 2, INCARNATIONS, [*appends, *many]))

    assert len(frames) > 3
    assert all(len(frame) <= ENVELOPE_BYTES_MAX for frame in frames)
    assert [item for frame in frames for item in unpack_messages(unpack_envelope(frame))] == [
        *appends,
        *many,
    ]


VALID_FIELDS = [VERSION, "kvorum", 1, 2, INCARNATIONS, []]
REFUSED = {
    "nothing": b"",
    "not msgpack": zlib.crc32(b"\xc1").to_bytes(CRC_BYTES, "big") + b"\xc1",
    "cluster is not UTF-8": frame_with([VERSION, "\udcff", *VALID_FIELDS[2:]]),
    "wrong checksum": bytes(CRC_BYTES) + msgpack.packb(VALID_FIELDS),
    "too large": bytes(ENVELOPE_BYTES_MAX + 1),
    "no array": frame_with(5),
    "a field too few": frame_with(VALID_FIELDS[:5]),
    "another version": frame_with([VERSION + 1, *VALID_FIELDS[1:]]),
    "cluster is not a string": frame_with([VERSION, b"kvorum", *VALID_FIELDS[2:]]),
    "messages is not an array": frame_with([*VALID_FIELDS[:5], 5]),
    "source is not an integer": frame_with([VERSION, "kvorum", "1", *VALID_FIELDS[3:]]),
    "target is not an integer": frame_with([VERSION, "kvorum", 1, None, *VALID_FIELDS[4:]]),
    "incarnations is not an array": frame_with([*VALID_FIELDS[:4], 5, []]),
    "one incarnation": frame_with([*VALID_FIELDS[:4], [1], []]),
    "incarnation is not an integer": frame_with([*VALID_FIELDS[:4], [1, "2"], []]),
    "a message that is text": frame_with([*VALID_FIELDS[:5], ["x"]]),
}


@pytest.mark.parametrize("name", REFUSED)
def test_a_malformed_frame_is_refused(name):
    with pytest.raises(CodecError):
        unpack_envelope(REFUSED[name])


def test_a_flipped_bit_anywhere_is_refused():
    (frame,) = pack_messages("kvorum", 1, 2, INCARNATIONS, [HEARTBEAT])
    random = Random(1)

    for _ in range(500):
        offset, bit = random.randrange(len(frame)), 1 << random.randrange(8)
        damaged = frame[:offset] + bytes([frame[offset] ^ bit]) + frame[offset + 1 :]
        with pytest.raises(CodecError):
            unpack_envelope(damaged)


def test_a_message_must_match_its_envelope():
    (frame,) = pack_messages("kvorum", 7, 2, INCARNATIONS, [HEARTBEAT])

    with pytest.raises(CodecError, match="differs from the envelope"):
        unpack_messages(unpack_envelope(frame))


def test_an_invalid_message_in_a_valid_envelope_is_refused():
    with pytest.raises(CodecError):
        unpack_messages(unpack_envelope(frame_with([*VALID_FIELDS[:5], [b"\xc1"]])))
    assert FRAME_BYTES_MAX < ENVELOPE_BYTES_MAX
