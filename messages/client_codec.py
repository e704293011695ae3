"""Encodes and decodes the client protocol as msgpack arrays `[tag, *fields]`.

Decoding validates everything except the fields of operations (see kv/commands/validate.py).
"""

from collections.abc import Callable
from functools import partial
from itertools import chain
from typing import Any, get_type_hints

import msgpack

from .client import (
    VALUE_BYTES_LIMIT,
    BatchResult,
    BootstrapRequest,
    Busy,
    Change,
    CheckWatches,
    ClientList,
    ClientReply,
    ClientRequest,
    ClientsRequest,
    CloseWatch,
    ContinueWatch,
    CounterList,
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
    OpenWatch,
    Operation,
    PeerList,
    PeersRequest,
    RaftView,
    RaftViewRequest,
    ReadRequest,
    ReadResponse,
    Result,
    Samples,
    SamplesRequest,
    Sealed,
    SessionOpened,
    Status,
    StatusRequest,
    TraceRow,
    WatchedRange,
    WatchEvents,
    WatchUpdate,
    Welcome,
    WriteRequest,
    WriteResponse,
)
from .codec import INTEGER_MAX, CodecError
from .packing import pack

REQUEST_OVERHEAD_BYTES = 512 * 1024
"""A request may exceed the largest value by this much, for its keys and other operations."""

REQUEST_BYTES_MAX = VALUE_BYTES_LIMIT + REQUEST_OVERHEAD_BYTES
"""The largest request that any configuration allows. Such a request fits into one log entry."""

REQUEST_BYTES_MIN = 2 * 1024 * 1024

REQUEST_HEADER_BYTES = 1_024
"""An upper bound on the size of a request without its operations."""

REPLY_BYTES_MAX = 2 * VALUE_BYTES_LIMIT + 8 * 1024 * 1024
"""The size limit for a response. A watch event can carry both a new and a previous value."""

OPERATIONS_MAX = 256
"""The most operations in one request, which limits how long one request delays other clients."""

ARRAY_LENGTH_MAX = 4_096
"""The most elements of any array in a request."""

TEXT_BYTES_MAX = 1_024

TAGS: dict[type, int] = {  # part of the wire format: never reuse a tag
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
    CloseWatch: 12,
    PeersRequest: 13,
    BootstrapRequest: 14,
    OpenWatch: 15,
    ContinueWatch: 16,
    CheckWatches: 17,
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
    Busy: 77,
    Sealed: 78,
    PeerList: 79,
    WatchEvents: 81,
}
_FIRST_REPLY_TAG = 65

_Reader = Callable[[object], object]


def request_bytes_max(value_bytes_max: int) -> int:
    """Return the size of the largest request that a node accepts, given its limit for values."""
    return max(REQUEST_BYTES_MIN, value_bytes_max + REQUEST_OVERHEAD_BYTES)


def encode(message: ClientRequest | ClientReply) -> bytes:
    """Encode a request or a response as one frame."""
    return pack((TAGS[type(message)], *message))


def decode_request(frame: bytes) -> ClientRequest:
    """Decode a client's request, or raise CodecError if it is malformed."""
    array = _unpack(frame, REQUEST_BYTES_MAX, ARRAY_LENGTH_MAX)
    if array[0] >= _FIRST_REPLY_TAG:
        raise CodecError("expected a request, got a response")
    request: ClientRequest = _read_message(array)
    if len(getattr(request, "operations", ())) > OPERATIONS_MAX:
        raise CodecError(f"a request holds at most {OPERATIONS_MAX} operations")
    return request


def decode_reply(frame: bytes) -> ClientReply:
    """Decode a server's response, or raise CodecError if it is malformed."""
    array = _unpack(frame, REPLY_BYTES_MAX, REPLY_BYTES_MAX)
    if array[0] < _FIRST_REPLY_TAG:
        raise CodecError("expected a response, got a request")
    reply: ClientReply = _read_message(array)
    if type(reply) is WatchEvents:
        _check_indexes(reply)
    return reply


def _unpack(frame: bytes, bytes_max: int, array_length_max: int) -> tuple[Any, ...]:
    if len(frame) > bytes_max:
        raise CodecError(f"the frame exceeds {bytes_max} bytes")
    try:
        array = msgpack.unpackb(
            frame,
            use_list=False,
            max_array_len=array_length_max,
            max_bin_len=VALUE_BYTES_LIMIT,
            max_str_len=TEXT_BYTES_MAX,
            max_map_len=0,
            max_ext_len=0,
            object_pairs_hook=_reject,
            ext_hook=_reject,
        )
    except ValueError as error:
        raise CodecError("the frame is not valid msgpack or exceeds a size limit") from error
    if not (type(array) is tuple and array and type(array[0]) is int and array[0] in _SCHEMAS):
        raise CodecError("the frame is not an array that starts with a known tag")
    return array


def _read_message(array: tuple[Any, ...]) -> Any:
    message_type, length, integer_fields, other_fields = _SCHEMAS[array[0]]
    _, *fields = array
    if len(fields) != length:
        raise CodecError("the message has the wrong number of fields")
    for index in integer_fields:  # checked inline: a call per field would dominate decoding a put
        field = fields[index]
        if type(field) is not int or not 0 <= field <= INTEGER_MAX:
            raise CodecError("expected a non-negative 64-bit integer")
    for index, read in other_fields:
        fields[index] = read(fields[index])
    return tuple.__new__(message_type, fields)


def _reject(*_: object) -> object:
    raise CodecError("maps and extension types are not allowed")


def _read_integer(value: object) -> int:
    if type(value) is int and 0 <= value <= INTEGER_MAX:
        return value
    raise CodecError("expected a non-negative 64-bit integer")


def _read_text(value: object) -> str:
    if type(value) is str:
        return value
    raise CodecError("expected a string")


def _read_array(value: object, length: int | None = None) -> tuple[Any, ...]:
    if type(value) is not tuple or (length is not None and len(value) != length):
        raise CodecError("expected an array" + (f" of {length} fields" if length else ""))
    return value


def _read_operations(value: object) -> tuple[Operation, ...]:
    operations = _read_array(value)
    for operation in operations:
        if type(operation) is not tuple or not operation or type(operation[0]) is not int:
            raise CodecError("an operation is not an array that starts with an opcode")
    return operations


def _read_values(value: object) -> tuple[Any, ...]:
    values = _read_array(value)
    for result in values:
        # Skip the call for an array that starts with OK, which is 0.
        if type(result) is tuple and (not result or type(result[0]) is not int or result[0]):
            _check_code(*(result or (None,)))
    return values


def _read_batches(value: object) -> tuple[BatchResult, ...]:
    return tuple(map(_read_batch, _read_array(value)))


def _read_batch(value: object) -> BatchResult:
    last_sequence, revision, results = _read_array(value, 3)
    if results != ():
        results = tuple(map(_read_result, _read_array(results)))
    fields = _read_integer(last_sequence), _read_integer(revision), results
    return tuple.__new__(BatchResult, fields)


def _read_result(value: object) -> Result:
    revision, code, result = fields = _read_array(value, 3)
    if type(code) is not int or code:
        _check_code(code, result)
    _read_integer(revision)
    return tuple.__new__(Result, fields)


def _check_code(code: object, *rest: object) -> None:
    """Raise CodecError unless an error code and the value after it, `rest[0]`, are integers."""
    _read_integer(code)
    _read_integer(rest[0] if rest else None)


def _read_counters(value: object) -> CounterList:
    pairs = (_read_array(pair, 2) for pair in _read_array(value))
    return tuple([(_read_text(name), _read_integer(count)) for name, count in pairs])


def _read_members(value: object) -> tuple[ListedMember, ...]:
    rows = (_read_array(row, len(ListedMember._fields)) for row in _read_array(value))
    return tuple(
        [ListedMember(_read_integer(node), *map(_read_text, rest)) for node, *rest in rows]
    )


def _read_rows(value: object) -> tuple[TraceRow, ...]:
    rows = _read_array(value)
    if set(map(type, rows)) - {tuple} or not all(rows):
        raise CodecError("expected an array of integers")
    fields = [0, *chain.from_iterable(rows)]
    if set(map(type, fields)) != {int} or min(fields) < 0 or max(fields) > INTEGER_MAX:
        raise CodecError("expected an array of non-negative 64-bit integers")
    return rows


def _read_changes(value: object) -> tuple[Change, ...]:
    changes = _read_array(value)
    if set(map(type, changes)) - {tuple} or set(map(len, changes)) - {2}:
        raise CodecError("a change must be an array of [row, previous row]")
    return changes


def _read_updates(value: object) -> tuple[WatchUpdate, ...]:
    rows = _read_rows(value)
    if set(map(len, rows)) - {len(WatchUpdate._fields)}:
        raise CodecError("a watch update has the wrong number of fields")
    return tuple(map(partial(tuple.__new__, WatchUpdate), rows))


def _check_indexes(message: WatchEvents) -> None:
    for update in message.updates:
        if update.page >= len(message.pages):
            raise CodecError("a watch update refers to a missing page")
    for _, *indexes in message.pages:
        if indexes and max(indexes) >= len(message.changes):
            raise CodecError("a page refers to a missing change")


def _read_watches(value: object) -> tuple[WatchedRange, ...]:
    rows = _read_array(value)
    for row in rows:
        if tuple(map(type, _read_array(row))) != (bytes, bytes, bytes, int):
            raise CodecError("a watched range must be an array of [space, start, end, clients]")
        _read_integer(row[-1])
    return tuple(map(WatchedRange._make, rows))


_READERS: dict[object, _Reader] = {
    str: _read_text,
    tuple[Operation, ...]: _read_operations,
    tuple[Any, ...]: _read_values,
    tuple[BatchResult, ...]: _read_batches,
    CounterList: _read_counters,
    tuple[ListedMember, ...]: _read_members,
    tuple[TraceRow, ...]: _read_rows,
    tuple[WatchedRange, ...]: _read_watches,
    tuple[Change, ...]: _read_changes,
    tuple[WatchUpdate, ...]: _read_updates,
}


def _schema(message_type: type) -> tuple[type, int, list[int], list[tuple[int, _Reader]]]:
    """Return how to validate the fields of a message type.

    The result is (the type, its number of fields, the indexes of its integer fields, an (index,
    validator) pair for each remaining field).
    """
    hints = list(enumerate(get_type_hints(message_type).values()))
    integers = [index for index, hint in hints if hint is int]
    others = [(index, _READERS[hint]) for index, hint in hints if hint is not int]
    return message_type, len(hints), integers, others


_SCHEMAS = {tag: _schema(message_type) for message_type, tag in TAGS.items()}
