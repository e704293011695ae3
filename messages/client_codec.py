"""Encode and decode the messages between clerks and servers: msgpack arrays [tag, *fields].

As in codec.py, decoding checks everything, and raises CodecError if it is wrong. Only the fields of
operations are not checked here: kv/commands knows them.
"""

from collections.abc import Callable
from typing import Any, get_type_hints

import msgpack

from .client import (
    VALUE_BYTES_LIMIT,
    BatchResult,
    ClientList,
    ClientReply,
    ClientRequest,
    ClientsRequest,
    Counters,
    CountersRequest,
    ErrorCode,
    ErrorResponse,
    Hello,
    ListedMember,
    Login,
    LoginResponse,
    MemberList,
    MembersRequest,
    OpenSession,
    Operation,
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
    TraceRow,
    WatchedRange,
    Welcome,
    WriteRequest,
    WriteResponse,
)
from .codec import ENTRY_BYTES_MAX, INTEGER_MAX, CodecError

REQUEST_BYTES_MAX = ENTRY_BYTES_MAX - 8_192
"""A longer request is refused: with the bytes that a batch adds, it must fit into one entry."""

REPLY_BYTES_MAX = 12 * 1024 * 1024
"""A clerk refuses a longer reply; the server splits values to stay below half of this."""

OPERATIONS_MAX = 4_096
"""The most operations in one frame, and the most results in one reply."""

TEXT_BYTES_MAX = 1_024

TAGS: dict[type, int] = {  # on wire: append, never renumber
    Hello: 1,
    OpenSession: 2,
    WriteRequest: 3,
    ReadRequest: 4,
    StatusRequest: 5,
    CountersRequest: 6,
    MembersRequest: 7,
    RaftViewRequest: 9,
    Login: 8,
    SamplesRequest: 10,
    ClientsRequest: 11,
    Welcome: 65,
    SessionOpened: 66,
    WriteResponse: 67,
    ReadResponse: 68,
    Status: 69,
    ErrorResponse: 70,
    Counters: 71,
    MemberList: 72,
    RaftView: 74,
    LoginResponse: 73,
    Samples: 75,
    ClientList: 76,
}
_FIRST_REPLY = 65


def encode(message: ClientRequest | ClientReply) -> bytes:
    """The frame of a message."""
    frame: bytes = msgpack.packb((TAGS[type(message)], *message))
    return frame


def decode_request(data: bytes) -> ClientRequest:
    """Decode and check a clerk's request."""
    array = _parse(data, REQUEST_BYTES_MAX)
    if array[0] >= _FIRST_REPLY:
        raise CodecError("a reply where a request belongs")
    request: ClientRequest = _read(array)
    return request


def decode_reply(data: bytes) -> ClientReply:
    """Decode and check a server's reply."""
    array = _parse(data, REPLY_BYTES_MAX)
    if array[0] < _FIRST_REPLY:
        raise CodecError("a request where a reply belongs")
    reply: ClientReply = _read(array)
    return reply


def _parse(data: bytes, bytes_max: int) -> tuple[Any, ...]:
    """Parse msgpack; the array must start with a known tag."""
    if len(data) > bytes_max:
        raise CodecError("a frame over its bound")
    try:
        array = msgpack.unpackb(
            data,
            use_list=False,
            max_array_len=OPERATIONS_MAX if bytes_max < REPLY_BYTES_MAX else bytes_max,
            max_bin_len=VALUE_BYTES_LIMIT,
            max_str_len=TEXT_BYTES_MAX,
            max_map_len=0,
            max_ext_len=0,
            object_pairs_hook=_refuse,
            ext_hook=_refuse,
        )
    except ValueError as error:
        raise CodecError("not msgpack, or not within bounds") from error
    if not (type(array) is tuple and array and type(array[0]) is int and array[0] in _BY_TAG):
        raise CodecError("not an array that opens with a known tag")
    return array


def _read(array: tuple[Any, ...]) -> Any:
    """The message in this array, checked.

    The messages of a put, Writes and Wrote, have three integers and one other field. Checking these
    without the rules takes 0.2 us instead of 1.5; if a check fails, the rules raise the error.
    """
    message_type, rules, read_last = _BY_TAG[array[0]]
    if len(array) != len(rules):
        raise CodecError("a field too many or too few")
    if read_last is not None:
        _, a, b, c, last = array
        is_whole = type(a) is type(b) is type(c) is int
        if is_whole and 0 <= a <= INTEGER_MAX and 0 <= b <= INTEGER_MAX and 0 <= c <= INTEGER_MAX:
            return tuple.__new__(message_type, (a, b, c, read_last(last)))
    fields = [read(value) for read, value in zip(rules, array, strict=True)]
    return message_type(*fields[1:])


def _refuse(*_: object) -> object:
    raise CodecError("a map or an extension")


def _read_integer(value: object) -> int:
    if type(value) is int and 0 <= value <= INTEGER_MAX:
        return value
    raise CodecError("not an integer within its range")


def _read_text(value: object) -> str:
    if type(value) is str:
        return value
    raise CodecError("not a text")


def _read_operations(value: object) -> tuple[Operation, ...]:
    """Arrays that start with a number; no operation at all only acknowledges results."""
    if type(value) is not tuple:
        raise CodecError("operations are not an array")
    for raw in value:
        if type(raw) is not tuple or not raw or type(raw[0]) is not int:
            raise CodecError("an operation is not an array that opens with a number")
    return value


def _read_values(value: object) -> tuple[Any, ...]:
    if type(value) is not tuple:
        raise CodecError("values are not an array")
    for found in value:
        if type(found) is tuple:
            _check_reason(*(found or (None,)))
    return value


def _read_executed(value: object) -> tuple[BatchResult, ...]:
    if type(value) is not tuple:
        raise CodecError("what was executed is not an array")
    return tuple([_read_together(raw) for raw in value])


def _read_together(raw: object) -> BatchResult:
    """Operations that were executed together."""
    if type(raw) is not tuple or len(raw) != 3 or type(raw[2]) is not tuple:
        raise CodecError("what was executed together is not [sequence, revision, results]")
    last_sequence, revision, results = raw
    _read_integer(last_sequence)
    _read_integer(revision)
    return BatchResult(last_sequence, revision, tuple([_read_result(result) for result in results]))


def _read_result(raw: object) -> Result:
    if type(raw) is not tuple or len(raw) != 3:
        raise CodecError("a result is not [revision, reason, value]")
    _read_integer(raw[0])
    _check_reason(*raw[1:])
    return Result(*raw)


def _check_reason(reason: object, *told: object) -> None:
    """Check a reason; every reason but NONE must be followed by a limit."""
    if _read_integer(reason) != ErrorCode.NONE:
        _read_integer(told[0] if told else None)


def _read_counted(value: object) -> tuple[tuple[str, int], ...]:
    if type(value) is not tuple:
        raise CodecError("counters are not an array")
    for raw in value:
        if type(raw) is not tuple or len(raw) != 2:
            raise CodecError("a counter is not [text, integer]")
        _read_text(raw[0])
        _read_integer(raw[1])
    return value


def _read_members(value: object) -> tuple[ListedMember, ...]:
    if type(value) is not tuple:
        raise CodecError("members are not an array")
    for raw in value:
        if type(raw) is not tuple or len(raw) != len(ListedMember._fields):
            raise CodecError("a member is not [node, kind, name, client, peer]")
        _read_integer(raw[0])
        for text in raw[1:]:
            _read_text(text)
    return tuple(map(ListedMember._make, value))


def _read_rows(value: object) -> tuple[TraceRow, ...]:
    if type(value) is not tuple:
        raise CodecError("rows are not an array")
    for row in value:
        if type(row) is not tuple or set(map(type, row)) != {int}:
            raise CodecError("a row is not an array of integers")
        _read_integer(min(row))
        _read_integer(max(row))
    return value


def _read_watches(value: object) -> tuple[WatchedRange, ...]:
    if type(value) is not tuple:
        raise CodecError("watches are not an array")
    for raw in value:
        if type(raw) is not tuple or tuple(map(type, raw)) != (bytes, bytes, bytes, int):
            raise CodecError("a watch is not [space, first, last, clients]")
        _read_integer(raw[-1])
    return tuple(map(WatchedRange._make, value))


_READERS: dict[object, Callable[[object], object]] = {
    int: _read_integer,
    str: _read_text,
    tuple[Operation, ...]: _read_operations,
    tuple[Any, ...]: _read_values,
    tuple[BatchResult, ...]: _read_executed,
    tuple[tuple[str, int], ...]: _read_counted,
    tuple[ListedMember, ...]: _read_members,
    tuple[TraceRow, ...]: _read_rows,
    tuple[WatchedRange, ...]: _read_watches,
}

_Reader = Callable[[object], object]


def _rules(message_type: type) -> tuple[type, tuple[_Reader, ...], _Reader | None]:
    """Readers for the tag and all fields; the last one again, if it follows three integers."""
    kinds = (int, *get_type_hints(message_type).values())
    readers = tuple(_READERS[kind] for kind in kinds)
    is_common = kinds[:-1] == (int,) * 4
    return message_type, readers, readers[-1] if is_common else None


_BY_TAG = {tag: _rules(message_type) for message_type, tag in TAGS.items()}
