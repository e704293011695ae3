"""Encodes and decodes the client protocol as msgpack arrays `[tag, *fields]`.

Decoding validates everything except the fields of operations (see kv/commands/validate.py).

A request has exactly its fields. A response can grow: a client ignores additional fields at its
end, and gives missing ones their defaults. The same holds for the records inside it.
"""

from operator import attrgetter
from types import EllipsisType
from typing import Any, get_args

import msgpack
import msgspec

from .client import (
    VALUE_BYTES_LIMIT,
    BootstrapRequest,
    Busy,
    CheckWatches,
    ClientList,
    ClientReply,
    ClientRequest,
    ClientsRequest,
    CloseWatch,
    ContinueWatch,
    Counters,
    CountersRequest,
    DefragmentRequest,
    DefragmentResponse,
    ErrorResponse,
    Forward,
    HealthRequest,
    HealthResponse,
    Hello,
    Introduction,
    Login,
    LoginResponse,
    MemberList,
    MembersRequest,
    OpenSession,
    OpenWatch,
    PeerList,
    PeersRequest,
    RaftView,
    RaftViewRequest,
    ReadRequest,
    ReadResponse,
    Samples,
    SamplesRequest,
    Sealed,
    SessionOpened,
    Status,
    StatusRequest,
    WatchEvents,
    Welcome,
    Workload,
    WorkloadRequest,
    WriteRequest,
    WriteResponse,
)
from .codec import CodecError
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
    Forward: 24,
    DefragmentRequest: 26,
    Introduction: 30,
    WorkloadRequest: 31,
    HealthRequest: 32,
    Welcome: 65,
    SessionOpened: 66,
    WriteResponse: 67,
    ReadResponse: 68,
    Status: 69,
    ErrorResponse: 70,
    Counters: 71,
    HealthResponse: 90,
    MemberList: 72,
    RaftView: 74,
    LoginResponse: 73,
    Samples: 75,
    ClientList: 76,
    Busy: 77,
    Sealed: 78,
    PeerList: 79,
    WatchEvents: 81,
    DefragmentResponse: 86,
    Workload: 91,
}
_FIRST_REPLY_TAG = 65

_TYPES: dict[int, Any] = {tag: message_type for message_type, tag in TAGS.items()}
_CODE = attrgetter("code")


def request_bytes_max(value_bytes_max: int) -> int:
    """Return the size of the largest request that a node accepts, given its limit for values."""
    return max(REQUEST_BYTES_MIN, value_bytes_max + REQUEST_OVERHEAD_BYTES)


def encode(message: ClientRequest | ClientReply) -> bytes:
    """Encode a request or a response as one frame."""
    return pack((TAGS[type(message)], *message))


def decode_request(frame: bytes) -> ClientRequest:
    """Decode a client's request, or raise CodecError if it is malformed."""
    request: ClientRequest = _decode(frame, REQUEST_BYTES_MAX, ARRAY_LENGTH_MAX, is_reply=False)
    operations = getattr(request, "operations", ())
    if len(operations) > OPERATIONS_MAX:
        raise CodecError(f"a request holds at most {OPERATIONS_MAX} operations")
    for operation in operations:
        if not operation or type(operation[0]) is not int:
            raise CodecError("an operation is not an array that starts with an opcode")
    return request


def decode_reply(frame: bytes) -> ClientReply:
    """Decode a server's response, or raise CodecError if it is malformed."""
    reply: ClientReply = _decode(frame, REPLY_BYTES_MAX, REPLY_BYTES_MAX, is_reply=True)
    if type(reply) is ReadResponse:
        for value in reply.values:
            if type(value) is tuple and value[:1] != (0,):  # an array that does not start with OK
                _check_error(value[:2])
    elif isinstance(reply, (WriteResponse, Sealed)):
        for batch in reply.batches:
            for result in filter(_CODE, batch.results):
                _check_error((result.code, result.value))
    elif type(reply) is WatchEvents:
        _check_indexes(reply)
    return reply


def _decode(frame: bytes, bytes_max: int, array_length_max: int, *, is_reply: bool) -> Any:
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
    if not (type(array) is tuple and array and type(array[0]) is int and array[0] in _TYPES):
        raise CodecError("the frame is not an array that starts with a known tag")
    tag, fields = array[0], array[1:]
    if (tag >= _FIRST_REPLY_TAG) is not is_reply:
        raise CodecError(f"expected a {'response' if is_reply else 'request'}, got tag {tag}")
    message_type = _TYPES[tag]
    if not is_reply and len(fields) != len(message_type._fields):
        raise CodecError("the request has the wrong number of fields")
    try:
        try:
            return msgspec.convert(fields, message_type, builtin_types=(bytes,))
        except msgspec.ValidationError:
            if not is_reply:
                raise
        # Only a later version adds fields, so other responses are spared the search for them.
        known = _without_unknown_fields(fields, message_type)
        return msgspec.convert(known, message_type, builtin_types=(bytes,))
    except msgspec.ValidationError as error:
        raise CodecError(f"malformed {message_type.__name__}: {error}") from error


def _without_unknown_fields(value: object, annotation: object) -> object:
    """Cut each record in `value` down to the fields that its named tuple declares."""
    if not isinstance(value, tuple):
        return value
    if hasattr(annotation, "_fields"):
        known = zip(value, annotation.__annotations__.values(), strict=False)
        return tuple(_without_unknown_fields(field, kind) for field, kind in known)
    match get_args(annotation):
        case (kind, EllipsisType()):
            return tuple(_without_unknown_fields(item, kind) for item in value)
    return value


def _reject(*_: object) -> object:
    raise CodecError("maps and extension types are not allowed")


def _check_error(fields: tuple[object, ...]) -> None:
    if list(map(type, fields)) != [int, int]:
        raise CodecError("an error must be a code and a number")


def _check_indexes(message: WatchEvents) -> None:
    for update in message.updates:
        if update.page >= len(message.pages):
            raise CodecError("a watch update refers to a missing page")
    for page in message.pages:
        if not page or max(page[1:], default=-1) >= len(message.changes):
            raise CodecError("a page has no size, or refers to a missing change")
