"""Encoding and validation of the client protocol."""

from random import Random

import msgpack
import pytest

from kvorum.messages.client import (
    VALUE_BYTES_LIMIT,
    Counters,
    ListedMember,
    Welcome,
    WriteRequest,
    reported_protocol,
)
from kvorum.messages.client_codec import (
    OPERATIONS_MAX,
    REPLY_BYTES_MAX,
    REQUEST_BYTES_MAX,
    TAGS,
    decode_reply,
    decode_request,
    encode,
    request_bytes_max,
)
from kvorum.messages.codec import INTEGER_MAX, CodecError
from tests.messages.examples import EVENTS, REPLIES, REQUESTS, UPDATE

GOLDEN = [
    (REQUESTS[1], "950202 cf7fffffffffffffff ce001b7740 00"),
    (REQUESTS[2], "9603030402 92 9301c4016bc40176 9302c4016cc400 00"),
    (REQUESTS[3], "9603030606 90 00"),
    (REQUESTS[4], "95040500 92 9201c4016b 9201c4016c 00"),
    (REQUESTS[-1], "930c0507"),
    (
        REPLIES[0],
        "9c410101 a66b766f72756d 02 ae3132372e302e302e313a37313031 cd01f4 cd03e8 ce001b7740 000000",
    ),
    (REPLIES[2], "954303054d 92 93023c90 93053d 92 933d00c0 933d0609"),
    (REPLIES[3], "9544054d0094c40176c0 930005c40176 920e09"),
    (REPLIES[5], "9546030401a0"),
    (REPLIES[6], "93470792 92a66672616d657305 92a76261746368657300"),
    (
        REPLIES[8],
        "9c4a0809 9192a4726f6c6503 92920201920328 90 91980702000301000405 9090 90 00 00",
    ),
    (REPLIES[-1], "934d0507"),
]


def type_name(value: object) -> str:
    return type(value).__name__


@pytest.mark.parametrize("message", REQUESTS, ids=type_name)
def test_requests_round_trip(message):
    assert repr(decode_request(encode(message))) == repr(message)


@pytest.mark.parametrize("message", REPLIES, ids=type_name)
def test_responses_round_trip(message):
    assert repr(decode_reply(encode(message))) == repr(message)


@pytest.mark.parametrize(("message", "frame"), GOLDEN, ids=type_name)
def test_the_wire_format_is_stable(message, frame):
    assert encode(message) == bytes.fromhex(frame)


def test_every_message_has_a_unique_tag_and_an_example():
    examples = {type(message) for message in [*REQUESTS, *REPLIES]}
    assert len(set(TAGS.values())) == len(TAGS) == len(examples)


@pytest.mark.parametrize("message", [*REQUESTS, *REPLIES], ids=type_name)
def test_a_message_in_the_wrong_direction_is_rejected(message):
    decode = decode_reply if type(message) in map(type, REQUESTS) else decode_request

    with pytest.raises(CodecError, match="expected a re"):
        decode(encode(message))


def grown(value):
    """Append two fields to each record in a message, as a later version might."""
    if not isinstance(value, tuple):
        return value
    items = [grown(item) for item in value]
    return [*items, "later", [1, [b"x"]]] if hasattr(value, "_fields") else items


@pytest.mark.parametrize("message", REPLIES, ids=type_name)
def test_additional_fields_of_a_response_and_of_its_records_are_ignored(message):
    frame = pack([TAGS[type(message)], *grown(message)])

    assert repr(decode_reply(frame)) == repr(message)


def test_missing_fields_of_a_response_get_their_defaults():
    welcome = Welcome(1, 4, "kvorum", 2, "", 9, 9, 9, lineage=5, nodes=3, is_only_voter=1)

    decoded = decode_reply(pack([65, *welcome[:-2]]))

    assert decoded == welcome._replace(nodes=0, is_only_voter=0)


def test_a_record_gets_its_defaults_although_the_response_has_grown():
    member = [4, "voter", "node4", "a:1", "a:2"]

    decoded = decode_reply(pack([72, 1, [member], "later"]))

    assert decoded == (1, (ListedMember(4, "voter", "node4", "a:1", "a:2", zone=""),))


@pytest.mark.parametrize("message", REQUESTS, ids=type_name)
def test_a_request_has_exactly_its_fields(message):
    for fields in message[:-1], (*message, 0):
        with pytest.raises(CodecError, match="number of fields"):
            decode_request(pack([TAGS[type(message)], *fields]))


def test_counters_never_grow_because_incompatible_clients_read_them():
    assert Counters._fields == ("request_id", "counters")


def write_request(operations: object, first_sequence: int = 1) -> object:
    return [3, 1, first_sequence, 1, operations, 0]


def pack(case: object) -> bytes:
    frame: bytes = case if isinstance(case, bytes) else msgpack.packb(case)
    return frame


PUT = [1, b"k", b"v", None]
MALFORMED_REQUESTS = {
    "empty frame": b"",
    "not msgpack": b"\xc1",
    "not an array": 5,
    "empty array": [],
    "unknown tag": [99, 1],
    "boolean tag": [True, 1, 1, 0],
    "missing field": [1, 1, 1],
    "extra field": [1, 1, 1, 0, 0],
    "map": [6, {}],
    "map in an operation": write_request([[1, b"k", {}]]),
    "extension type": [6, msgpack.ExtType(1, b"")],
    "boolean integer": [6, True],
    "negative integer": [6, -1],
    "integer over 63 bits": [6, INTEGER_MAX + 1],
    "operations not an array": write_request(5),
    "operation not an array": write_request([5]),
    "empty operation": write_request([[]]),
    "bytes opcode": write_request([[b"", b"k", b"v"]]),
    "boolean opcode": write_request([[True, b"k", b"v"]]),
    "oversized value": write_request([[1, b"k", bytes(VALUE_BYTES_LIMIT + 1)]]),
    "too many operations": write_request([PUT] * (OPERATIONS_MAX + 1)),
    "negative sequence number": write_request([PUT], first_sequence=-1),
    "reads not an array": [4, 1, 0, 5, 0],
    "read not an array": [4, 1, 0, [b"k"], 0],
    "oversized frame": encode(REQUESTS[0]) + bytes(REQUEST_BYTES_MAX),
    "trailing bytes": encode(REQUESTS[0]) + b"\x00",
}


def test_the_malformed_requests_are_variations_of_valid_ones():
    for valid in (write_request([PUT]), [1, 1, 1, 0], [6, 1], [4, 1, 0, [], 0]):
        decode_request(pack(valid))


@pytest.mark.parametrize("name", MALFORMED_REQUESTS)
def test_a_malformed_request_raises_codec_error(name):
    with pytest.raises(CodecError):
        decode_request(pack(MALFORMED_REQUESTS[name]))


MALFORMED_RESPONSES = {
    "integer for a string": [65, 1, 1, 5, 2, "", 1, 1, 1],
    "oversized string": [65, 1, 1, "x" * 2_000, 2, "", 1, 1, 1],
    "missing field without a default": [66, 1],
    "wrong type before an additional field": [66, 1, "x", 0],
    "map in an additional field": [66, 1, 1, {}],
    "counter with a third element": [71, 1, [["frames", 1, 1]]],
    "values not an array": [68, 1, 1, 0, 5],
    "value is an empty array": [68, 1, 1, 0, [b"v", []]],
    "value without an error code": [68, 1, 1, 0, [[b"v", 5]]],
    "error code without a limit": [68, 1, 1, 0, [[14]]],
    "read error with a bytes limit": [68, 1, 1, 0, [[14, b"v"]]],
    "write error with a bytes limit": [67, 1, 1, 1, [[5, 5, [[5, 6, b"v"]]]]],
    "batches not an array": [67, 1, 1, 1, 5],
    "batch not an array": [67, 1, 1, 1, [5]],
    "batch without results": [67, 1, 1, 1, [[5, 5]]],
    "results not an array": [67, 1, 1, 1, [[5, 5, 5]]],
    "negative sequence number": [67, 1, 1, 1, [[-1, 5, []]]],
    "bytes batch revision": [67, 1, 1, 1, [[5, b"x", []]]],
    "result not an array": [67, 1, 1, 1, [[5, 5, [5]]]],
    "short result": [67, 1, 1, 1, [[5, 5, [[5, 0]]]]],
    "negative result revision": [67, 1, 1, 1, [[5, 5, [[-1, 0, None]]]]],
    "string error code": [67, 1, 1, 1, [[5, 5, [[5, "x", None]]]]],
    "counters not an array": [71, 1, 5],
    "counter not an array": [71, 1, [5]],
    "counter without a value": [71, 1, [["frames"]]],
    "integer counter name": [71, 1, [[5, 5]]],
    "negative counter": [71, 1, [["frames", -1]]],
    "members not an array": [72, 1, 5],
    "member with a missing field": [72, 1, [[4, "voter", "node4", "a:1"]]],
    "rows not an array": [74, 1, 1, [], 5, [], []],
    "row not an array": [74, 1, 1, [], [5], [], []],
    "string in a row": [74, 1, 1, [], [], [], [["x"]]],
    "watches not an array": [76, 1, 5],
    "watch with a missing field": [76, 1, [[b"", b"a", b"b"]]],
    "negative watcher count": [76, 1, [[b"", b"a", b"b", -1]]],
    "oversized frame": bytes(REPLY_BYTES_MAX + 1),
}


@pytest.mark.parametrize("name", MALFORMED_RESPONSES)
def test_a_malformed_response_raises_codec_error(name):
    with pytest.raises(CodecError):
        decode_reply(pack(MALFORMED_RESPONSES[name]))


@pytest.mark.parametrize("seed", range(4))
def test_a_corrupted_frame_is_rejected_or_round_trips(seed):
    random = Random(seed)
    for _ in range(3_000):
        frame = bytearray(encode(random.choice([*REQUESTS, *REPLIES])))
        for _ in range(random.randint(1, 3)):
            frame[random.randrange(len(frame))] = random.randrange(256)
        data = bytes(frame[: random.randint(1, len(frame))])
        for decode in (decode_request, decode_reply):
            try:
                message = decode(data)
            except CodecError:
                continue
            assert repr(decode(encode(message))) == repr(message)  # a value may be NaN


def test_a_put_of_the_largest_value_fits_into_a_request():
    put = (1, b"key", bytes(5 * 2**20), None)

    assert len(encode(WriteRequest(1, 1, 1, (put,)))) <= request_bytes_max(5 * 2**20)


@pytest.mark.parametrize(
    "fields",
    [
        {"changes": ()},
        {"changes": (1,)},
        {"pages": ()},
        {"pages": ((),)},
        {"pages": ((66, -1),)},
        {"updates": (UPDATE[1:],)},
    ],
)
def test_inconsistent_watch_events_are_rejected(fields):
    with pytest.raises(CodecError):
        decode_reply(encode(EVENTS._replace(**fields)))


def test_a_node_reports_its_protocol_among_its_counters():
    assert reported_protocol({"protocol": 99}) == 99
    assert reported_protocol({}) == 0
