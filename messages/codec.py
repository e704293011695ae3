"""Encodes and decodes peer messages.

A message is the msgpack array `[tag, *fields]`, as specified in docs/wire.md. Bytes from a peer are
untrusted until `decode` has validated them. `encode` only asserts, because its input is our own.
"""

from collections.abc import Callable
from itertools import repeat
from typing import Any, NoReturn, get_type_hints

import msgpack

from .packing import pack
from .peer import (
    COMMAND,
    MEMBERSHIP,
    NOOP,
    AppendEntries,
    AppendEntriesReply,
    Entry,
    Heartbeat,
    HeartbeatReply,
    InstallSnapshot,
    InstallSnapshotReply,
    Membership,
    PeerAddress,
    PeerMessage,
    PreVote,
    PreVoteReply,
    ReadIndex,
    ReadIndexReply,
    RequestVote,
    RequestVoteReply,
    StateChunk,
    StateHashReply,
    StateHashRequest,
    StateRequest,
    StoreHeartbeat,
    StoreRemoved,
    StoreReport,
    SupportedLevel,
    TimeoutNow,
    TransferLeader,
)

FRAME_BYTES_MAX = 21 * 1024 * 1024
"""The largest frame. Longer ones are rejected before parsing, so senders must split batches."""

ENTRY_BYTES_MAX = 17 * 1024 * 1024
"""The largest entry payload or snapshot chunk. `propose` refuses larger payloads."""

ENTRIES_MAX = 4096
"""The most entries in one AppendEntries."""

MEMBERS_MAX = 64
"""The most voters and learners in a membership."""

REMOVED_MAX = 4096
"""The most removed IDs in a membership. A group that reaches this limit must be recreated."""

ARRAY_LEN_MAX = max(ENTRIES_MAX, REMOVED_MAX)
"""The longest array in any message."""

GROUP_MAX = 2**32 - 1
INTEGER_MAX = 2**63 - 1
"""The default upper limit for integer fields: the largest signed 64-bit integer."""

TAGS: dict[type, int] = {  # part of the wire format: append only, never renumber
    RequestVote: 1,
    RequestVoteReply: 2,
    PreVote: 3,
    PreVoteReply: 4,
    AppendEntries: 5,
    AppendEntriesReply: 6,
    Heartbeat: 7,
    HeartbeatReply: 8,
    ReadIndex: 9,
    ReadIndexReply: 10,
    InstallSnapshot: 11,
    InstallSnapshotReply: 12,
    TransferLeader: 13,
    TimeoutNow: 14,
    StateHashRequest: 16,  # 15 is PeerHello (messages/hello.py)
    StateHashReply: 17,
    SupportedLevel: 18,
    PeerAddress: 19,
    StateRequest: 20,
    StateChunk: 21,
    StoreReport: 22,
    StoreHeartbeat: 23,
    StoreRemoved: 24,
}


class CodecError(Exception):
    """The bytes are not a valid message. The receiver counts and drops them."""


def encode(message: PeerMessage) -> bytes:
    """Serialize a message. This function is thread-safe."""
    frame = pack((TAGS[type(message)], *message))
    # Fail here, because peers would reject an oversized message and we would resend it forever.
    assert len(frame) <= FRAME_BYTES_MAX
    if type(message) is AppendEntries:
        assert len(message.entries) <= ENTRIES_MAX
        if len(frame) > ENTRY_BYTES_MAX:  # otherwise no payload can exceed the limit
            assert max(len(entry.payload) for entry in message.entries) <= ENTRY_BYTES_MAX
    elif type(message) is InstallSnapshot:
        assert len(message.data) <= ENTRY_BYTES_MAX
    return frame


def decode(data: bytes) -> PeerMessage:
    """Parse and validate a message.

    Raises:
        CodecError: The bytes are not a valid message. No input raises any other exception.
    """
    array = _parse(data)
    if not (type(array) is tuple and array and type(array[0]) is int and array[0] in _BY_TAG):
        raise CodecError("message is not an array that starts with a known tag")

    message_type, rules, check_fields = _BY_TAG[array[0]]
    if len(array) != 1 + len(rules):
        raise CodecError(f"{message_type.__name__} has the wrong number of fields")
    fields = [
        value if type(value) is exact and low <= value <= high else read(value)
        for value, (exact, low, high, read) in zip(array[1:], rules, strict=True)
    ]
    message: PeerMessage = tuple.__new__(message_type, fields)
    if check_fields is not None:
        check_fields(message)
    return message


def encode_membership(membership: Membership) -> bytes:
    """Serialize a membership, for a MEMBERSHIP entry or for storage."""
    error = membership_error(membership)
    assert not error, error
    return pack(membership)


def decode_membership(data: bytes) -> Membership:
    """Parse and validate a membership.

    Raises:
        CodecError: The bytes are not a valid membership.
    """
    return _read_membership(_parse(data))


def membership_error(membership: Membership) -> str:
    """Return why a membership is invalid, or an empty string if it is valid."""
    voters, outgoing, learners, learners_next, removed = map(set, membership)
    if any(list(ids) != sorted(set(ids)) for ids in membership):
        return "server IDs must be sorted and unique"
    if len(membership.servers()) > MEMBERS_MAX or len(removed) > REMOVED_MAX:
        return f"more than {MEMBERS_MAX} members or {REMOVED_MAX} removed IDs"
    if not voters and membership.servers():
        return "membership has servers but no voters"
    if learners & (voters | outgoing):
        return "a server is both a learner and a voter"
    if not learners_next <= outgoing - voters:
        return "learners_next may contain only outgoing voters that are being demoted"
    if removed & (voters | learners | learners_next):  # outgoing voters may already be removed
        return "a removed server is still a member"
    return ""


def _parse(data: bytes) -> object:
    """Parse untrusted msgpack data, with limits on how much memory the data can allocate.

    Arrays become tuples. In the worst measured cases, 3 kB of nested array headers briefly take 32
    MiB (1024 levels of 4096 pointers), and a full frame of single-integer arrays takes 900 MiB.
    """
    if len(data) > FRAME_BYTES_MAX:
        raise CodecError(f"frame of {len(data)} bytes exceeds the limit of {FRAME_BYTES_MAX}")
    try:
        return msgpack.unpackb(
            data,
            use_list=False,
            raw=False,
            max_array_len=ARRAY_LEN_MAX,
            max_bin_len=ENTRY_BYTES_MAX,
            max_str_len=0,
            max_map_len=0,
            max_ext_len=0,
            object_pairs_hook=_reject,  # otherwise 1 MB of empty maps would take 70 MB
            ext_hook=_reject,
        )
    except ValueError as error:
        raise CodecError("invalid msgpack, or a size limit was exceeded") from error


def _reject(*_: object) -> NoReturn:
    raise CodecError("msgpack maps and extension types are not allowed")


def _check_append(message: AppendEntries) -> None:
    if message.entries and message.entries[-1].term > message.term:  # terms never decrease
        raise CodecError("entry term is higher than the message term")
    if message.entries and message.entries[0].term < message.prev_log_term:
        raise CodecError("entry term is lower than prev_log_term")


def _check_chunk(message: InstallSnapshot) -> None:
    if not message.data and (message.offset or not message.done):
        raise CodecError("empty chunk in a non-empty snapshot")
    if not message.membership.voters:
        raise CodecError("snapshot membership has no voters")
    if message.last_included_term > message.term:
        raise CodecError("snapshot term is higher than the message term")


def _read_entries(value: object) -> tuple[Entry, ...]:
    """Validate a slice of a log, whose terms must be positive and non-decreasing (§5.3)."""
    if type(value) is not tuple or len(value) > ENTRIES_MAX:
        raise CodecError(f"entries must be an array of at most {ENTRIES_MAX} items")
    term_min = 1
    for raw in value:
        if type(raw) is not tuple or len(raw) != 3:
            raise CodecError("entry must be [term, kind, payload]")
        term, kind, payload = raw
        if type(term) is not int or type(kind) is not int or type(payload) is not bytes:
            raise CodecError("an entry's term and kind must be integers, and its payload bytes")
        if not term_min <= term <= INTEGER_MAX:
            raise CodecError("entry term is out of range or decreases")
        if kind != COMMAND:
            _check_payload(kind, payload)
        term_min = term
    # Twice as fast as Entry(*raw), and entries dominate decoding time.
    return tuple(map(tuple.__new__, repeat(Entry), value))


def _check_payload(kind: int, payload: bytes) -> None:
    """Validate the payload of an entry that is not a command."""
    if kind == MEMBERSHIP:
        if not decode_membership(payload).voters:
            raise CodecError("membership entry has no voters")
    elif kind != NOOP or payload:
        raise CodecError("unknown entry kind, or a no-op with a payload")


def _read_membership(value: object) -> Membership:
    if type(value) is not tuple or len(value) != len(Membership._fields):
        raise CodecError("membership must be an array of five arrays of server IDs")
    membership = Membership(*map(_read_server_ids, value))
    if error := membership_error(membership):
        raise CodecError(error)
    return membership


def _read_server_ids(value: object) -> tuple[int, ...]:
    if type(value) is not tuple:
        raise CodecError("server IDs must be an array")
    if not all(type(item) is int and 1 <= item <= INTEGER_MAX for item in value):
        raise CodecError("server ID must be a positive 63-bit integer")
    return value


def _read_data(value: object) -> bytes:
    if type(value) is not bytes:
        raise CodecError("data must be a msgpack bin")
    return value


_COMPOSITE: dict[object, Callable[[object], object]] = {
    bytes: _read_data,
    Membership: _read_membership,
    tuple[Entry, ...]: _read_entries,
}

_Rule = tuple[type[int] | None, int, int, Callable[[object], object]]
"""How to validate one message field: (type, minimum, maximum, reader).

A value of exactly that type (int or bool) within the range is accepted. Any other value is passed
to the reader function, which parses it or raises CodecError.
"""


def _rule(name: str, annotation: object) -> _Rule:

    def reject(_: object) -> NoReturn:
        raise CodecError(f"{name} has the wrong type or is out of range")

    low = 1 if name in {"source", "target", "transferee"} else 0
    high = GROUP_MAX if name == "group" else INTEGER_MAX
    if annotation is int or annotation is bool:
        return annotation, low, high, reject
    return None, 0, 0, _COMPOSITE[annotation]


def _rules(message_type: type) -> tuple[_Rule, ...]:
    return tuple(_rule(*field) for field in get_type_hints(message_type).items())


_CHECKS: dict[type, Callable[[Any], None]] = {
    AppendEntries: _check_append,
    InstallSnapshot: _check_chunk,
}

_BY_TAG = {
    tag: (message_type, _rules(message_type), _CHECKS.get(message_type))
    for message_type, tag in TAGS.items()
}
