"""messages/client_codec.py: what a clerk and a server say, and what neither takes for it."""

from random import Random

import msgpack
import pytest

from kvorum.messages.client import (
    VALUE_BYTES_LIMIT,
    BatchResult,
    ClientList,
    ClientReply,
    ClientRequest,
    ClientsRequest,
    Counters,
    CountersRequest,
    ErrorResponse,
    Hello,
    ListedMember,
    Login,
    LoginResponse,
    MemberList,
    MembersRequest,
    OpenSession,
    RaftView,
    RaftViewRequest,
    ReadRequest,
    ReadResponse,
    Result,
    Samples,
    SamplesRequest,
    SessionOpened,
    Status,
    StatusRequest,
    WatchedRange,
    Welcome,
    WriteRequest,
    WriteResponse,
)
from kvorum.messages.client_codec import (
    OPERATIONS_MAX,
    REPLY_BYTES_MAX,
    REQUEST_BYTES_MAX,
    TAGS,
    decode_reply,
    decode_request,
    encode,
)
from kvorum.messages.codec import INTEGER_MAX, CodecError
from kvorum.messages.errors import ErrorCode

REQUESTS: list[ClientRequest] = [
    Hello(1, 1),
    OpenSession(2, INTEGER_MAX, 1_800_000),
    WriteRequest(3, 4, 2, ((1, b"k", b"v"), (2, b"l", b""))),
    WriteRequest(3, 6, 6, ()),
    ReadRequest(5, 0, ((1, b"k"), (1, b"l"))),
    StatusRequest(6),
    CountersRequest(7),
    MembersRequest(8),
    RaftViewRequest(8, 5_000_000, 16),
    Login(8, "ann", "00ff"),
    SamplesRequest(9),
    ClientsRequest(9),
]
REPLIES: list[ClientReply] = [
    Welcome(1, 1, "kvorum", 2, "127.0.0.1:7101", 500, 1_000, 1_800_000),
    SessionOpened(2, 9),
    WriteResponse(
        3,
        5,
        77,
        (
            BatchResult(2, 60, ()),
            BatchResult(
                5, 61, (Result(61, ErrorCode.OK, None), Result(61, ErrorCode.TOO_LARGE, 9))
            ),
        ),
    ),
    ReadResponse(5, 77, 0, (b"v", None, (ErrorCode.OK, 5, b"v"), (ErrorCode.COMPACTED, 9))),
    Status(6, "kvorum", 1, "node1", "leader", 1, 3, 4, 4, 4, 0, 9, 4711),
    ErrorResponse(3, 4, 1, ""),
    Counters(7, (("frames", 5), ("batches", 0))),
    MemberList(8, (ListedMember(4, "joining", "node4", "a:1", "a:2"),)),
    RaftView(8, 9, (("role", 3),), ((2, 1), (3, 40)), (), ((7, 2, 0, 3, 1, 0, 4, 5),)),
    LoginResponse(8, "ann", ""),
    Samples(9, ((1_000, 3, 1),)),
    ClientList(9, ((17, 1_000, 5),), (WatchedRange(b"", b"a", b"b", 2),)),
]
GOLDEN = [
    (REQUESTS[1], "940202 cf7fffffffffffffff ce001b7740"),
    (REQUESTS[2], "9503030402 92 9301c4016bc40176 9302c4016cc400"),
    (REQUESTS[3], "9503030606 90"),
    (REQUESTS[4], "94040500 92 9201c4016b 9201c4016c"),
    (
        REPLIES[0],
        "99410101 a66b766f72756d 02 ae3132372e302e302e313a37313031 cd01f4 cd03e8 ce001b7740",
    ),
    (REPLIES[2], "954303054d 92 93023c90 93053d 92 933d00c0 933d0609"),
    (REPLIES[3], "9544054d0094c40176c0 930005c40176 920e09"),
    (REPLIES[5], "9546030401a0"),
    (REPLIES[6], "93470792 92a66672616d657305 92a76261746368657300"),
    (REPLIES[8], "974a0809 9192a4726f6c6503 92920201920328 90 919807020003010004 05"),
]


@pytest.mark.parametrize("message", REQUESTS, ids=lambda found: type(found).__name__)
def test_a_request_survives_its_bytes(message):
    """Type and fields are the same behind the wire."""
    assert repr(decode_request(encode(message))) == repr(message)


@pytest.mark.parametrize("message", REPLIES, ids=lambda found: type(found).__name__)
def test_a_reply_survives_its_bytes(message):
    """Type and fields are the same behind the wire."""
    assert repr(decode_reply(encode(message))) == repr(message)


@pytest.mark.parametrize(("message", "frame"), GOLDEN, ids=lambda found: type(found).__name__)
def test_a_message_has_the_bytes_it_always_had(message, frame):
    """Clerks in other languages rely on tags and layout."""
    assert encode(message) == bytes.fromhex(frame)


def test_every_message_has_a_tag_of_its_own():
    """A tag is never used for two."""
    assert len(set(TAGS.values())) == len(TAGS) == len({type(at) for at in [*REQUESTS, *REPLIES]})


@pytest.mark.parametrize("message", [*REQUESTS, *REPLIES], ids=lambda found: type(found).__name__)
def test_a_message_for_the_other_side_is_refused(message):
    """A server takes no replies, a clerk no requests."""
    decode = decode_reply if message in REQUESTS else decode_request

    with pytest.raises(CodecError, match="belongs"):
        decode(encode(message))


OPERATION = [1, b"k", b"v"]
NOT_REQUESTS = {
    "nothing": b"",
    "not msgpack": b"\xc1",
    "no array": msgpack.packb(5),
    "an empty array": msgpack.packb([]),
    "an unknown tag": msgpack.packb([99, 1]),
    "a truth value for a tag": msgpack.packb([True, 1, 1]),
    "a field too few": msgpack.packb([1, 1]),
    "a field too many": msgpack.packb([1, 1, 1, 1]),
    "a map": msgpack.packb([5, {}]),
    "a map in an operation": msgpack.packb([3, 1, 1, 1, [[1, b"k", {}]]]),
    "an extension": msgpack.packb([5, msgpack.ExtType(1, b"")]),
    "a truth value for an integer": msgpack.packb([5, True]),
    "a negative number": msgpack.packb([5, -1]),
    "a number over 63 bits": msgpack.packb([5, INTEGER_MAX + 1]),
    "operations that are none": msgpack.packb([3, 1, 1, 1, 5]),
    "an operation that is none": msgpack.packb([3, 1, 1, 1, [5]]),
    "an operation without a number": msgpack.packb([3, 1, 1, 1, [[]]]),
    "a number that is none": msgpack.packb([3, 1, 1, 1, [[b"", b"k", b"v"]]]),
    "a truth value for a number": msgpack.packb([3, 1, 1, 1, [[True, b"k", b"v"]]]),
    "a value over every limit": msgpack.packb(
        [3, 1, 1, 1, [[1, b"k", bytes(VALUE_BYTES_LIMIT + 1)]]]
    ),
    "too many operations": msgpack.packb([3, 1, 1, 1, [OPERATION] * (OPERATIONS_MAX + 1)]),
    "a negative number before operations": msgpack.packb([3, 1, -1, 1, [OPERATION]]),
    "reads that are none": msgpack.packb([4, 1, 0, 5]),
    "a read that is a key": msgpack.packb([4, 1, 0, [b"k"]]),
    "a frame over its bound": encode(REQUESTS[0]) + bytes(REQUEST_BYTES_MAX),
    "trailing bytes": encode(REQUESTS[0]) + b"\x00",
}


@pytest.mark.parametrize("name", NOT_REQUESTS)
def test_what_is_no_request_is_refused(name):
    """C5: one error for all of it, nothing else escapes."""
    with pytest.raises(CodecError):
        decode_request(NOT_REQUESTS[name])


NOT_REPLIES = {
    "a text that is none": msgpack.packb([65, 1, 1, 5, 2, "", 1, 1, 1]),
    "a long text": msgpack.packb([65, 1, 1, "x" * 2_000, 2, "", 1, 1, 1]),
    "values that are none": msgpack.packb([68, 1, 1, 0, 5]),
    "a value that is an empty array": msgpack.packb([68, 1, 1, 0, [b"v", []]]),
    "an array that opens with no reason": msgpack.packb([68, 1, 1, 0, [[b"v", 5]]]),
    "a reason without its limit": msgpack.packb([68, 1, 1, 0, [[14]]]),
    "a reason with a limit that is none": msgpack.packb([68, 1, 1, 0, [[14, b"v"]]]),
    "a rejection with a limit that is none": msgpack.packb([67, 1, 1, 1, [[5, 5, [[5, 6, b"v"]]]]]),
    "what was executed is none": msgpack.packb([67, 1, 1, 1, 5]),
    "one that was executed is none": msgpack.packb([67, 1, 1, 1, [5]]),
    "executed without results": msgpack.packb([67, 1, 1, 1, [[5, 5]]]),
    "executed with a result for results": msgpack.packb([67, 1, 1, 1, [[5, 5, 5]]]),
    "executed up to no number": msgpack.packb([67, 1, 1, 1, [[-1, 5, []]]]),
    "executed at no revision": msgpack.packb([67, 1, 1, 1, [[5, b"x", []]]]),
    "a result that is none": msgpack.packb([67, 1, 1, 1, [[5, 5, [5]]]]),
    "a short result": msgpack.packb([67, 1, 1, 1, [[5, 5, [[5, 0]]]]]),
    "a result of no revision": msgpack.packb([67, 1, 1, 1, [[5, 5, [[-1, 0, None]]]]]),
    "a result of no reason": msgpack.packb([67, 1, 1, 1, [[5, 5, [[5, "x", None]]]]]),
    "counters that are none": msgpack.packb([71, 1, 5]),
    "a counter that is none": msgpack.packb([71, 1, [5]]),
    "a short counter": msgpack.packb([71, 1, [["frames"]]]),
    "a counter without a name": msgpack.packb([71, 1, [[5, 5]]]),
    "a counter of no number": msgpack.packb([71, 1, [["frames", -1]]]),
    "members that are none": msgpack.packb([72, 1, 5]),
    "a member with a field too few": msgpack.packb([72, 1, [[4, "voter", "node4", "a:1"]]]),
    "rows that are none": msgpack.packb([74, 1, 1, [], 5, [], []]),
    "a row that is none": msgpack.packb([74, 1, 1, [], [5], [], []]),
    "a row of no numbers": msgpack.packb([74, 1, 1, [], [], [], [["x"]]]),
    "watches that are none": msgpack.packb([76, 1, [], 5]),
    "a watch with a field too few": msgpack.packb([76, 1, [], [[b"", b"a", b"b"]]]),
    "a watch of no clients": msgpack.packb([76, 1, [], [[b"", b"a", b"b", -1]]]),
    "a reply over its bound": bytes(REPLY_BYTES_MAX + 1),
}


@pytest.mark.parametrize("name", NOT_REPLIES)
def test_what_is_no_reply_is_refused(name):
    """C5: a hostile server cannot crash a clerk either."""
    with pytest.raises(CodecError):
        decode_reply(NOT_REPLIES[name])


@pytest.mark.parametrize("seed", range(4))
def test_mutated_frames_are_refused_or_are_messages(seed):
    """Flipped, cut and grown frames: CodecError, or something that survives its own bytes."""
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
