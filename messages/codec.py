"""Encodes and decodes peer messages.

A message is the msgpack array `[tag, *fields]`, as specified in docs/internals/wire.md. Bytes from
a peer are untrusted until `decode` has validated them. `encode` only asserts, because its input is
our own.
"""

from types import GenericAlias
from typing import Annotated, Any, get_type_hints

from msgspec import DecodeError, Meta, msgpack

from .peer import (
    COMMAND,
    MEMBERSHIP,
    NOOP,
    AppendEntries,
    AppendEntriesReply,
    CommitNotice,
    Entry,
    FullDisk,
    Heartbeat,
    HeartbeatReply,
    InstallSnapshot,
    InstallSnapshotReply,
    LimitWrites,
    Membership,
    PeerAddress,
    PeerMessage,
    Ping,
    PreVote,
    PreVoteReply,
    ReadIndex,
    ReadIndexReply,
    RegionNotices,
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
    ZoneReport,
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
    RegionNotices: 25,
    Ping: 26,
    CommitNotice: 27,
    FullDisk: 28,
    ZoneReport: 29,
    LimitWrites: 30,
}


class CodecError(Exception):
    """The bytes are not a valid message. The receiver counts and drops them."""


def encode(message: PeerMessage) -> bytes:
    """Serialize a message. This function is thread-safe."""
    frame = msgpack.encode((TAGS[type(message)], *message))
    # Fail here, because peers would reject an oversized message and we would resend it forever.
    frame_bytes = len(frame)
    assert frame_bytes <= FRAME_BYTES_MAX
    if type(message) is AppendEntries:
        assert len(message.entries) <= ENTRIES_MAX
        if frame_bytes > ENTRY_BYTES_MAX:  # otherwise no payload can exceed the limit
            assert max(len(entry.payload) for entry in message.entries) <= ENTRY_BYTES_MAX
    elif type(message) is InstallSnapshot:
        chunk_bytes = len(message.data)
        assert chunk_bytes <= ENTRY_BYTES_MAX
    return frame


def decode(data: bytes) -> PeerMessage:
    """Parse and validate a message.

    Raises:
        CodecError: The bytes are not a valid message. No input raises any other exception.
    """
    if len(data) > FRAME_BYTES_MAX:
        raise CodecError(f"frame of {len(data)} bytes exceeds the limit of {FRAME_BYTES_MAX}")
    if len(data) < 2 or data[0] not in _SHORT_ARRAYS or data[1] not in _BY_TAG:
        raise CodecError("message is not an array that starts with a known tag")
    message_type, decoder = _BY_TAG[data[1]]
    try:
        message: PeerMessage = tuple.__new__(message_type, decoder.decode(data)[1:])
    except DecodeError as error:
        raise CodecError(f"malformed {message_type.__name__}") from error
    if type(message) is AppendEntries:
        _check_append(message)
    elif isinstance(message, (InstallSnapshot, StateChunk, CommitNotice)):
        message = message._replace(membership=_checked_membership(message.membership))
        if type(message) is InstallSnapshot:
            _check_chunk(message)
    return message


def encode_membership(membership: Membership) -> bytes:
    """Serialize a membership, for a MEMBERSHIP entry or for storage."""
    error = membership_error(membership)
    assert not error, error
    return msgpack.encode(membership)


def decode_membership(data: bytes) -> Membership:
    """Parse and validate a membership.

    Raises:
        CodecError: The bytes are not a valid membership.
    """
    try:
        return _checked_membership(_MEMBERSHIP.decode(data))
    except DecodeError as error:
        raise CodecError("malformed membership") from error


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


def _check_append(message: AppendEntries) -> None:
    term_min = 1
    for term, kind, payload in message.entries:
        if not term_min <= term <= INTEGER_MAX:  # §5.3
            raise CodecError("entry term is out of range or decreases")
        if len(payload) > ENTRY_BYTES_MAX:
            raise CodecError("entry exceeds the size limit")
        if kind != COMMAND:
            _check_payload(kind, payload)
        term_min = term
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


def _check_payload(kind: int, payload: bytes) -> None:
    """Validate the payload of an entry that is not a command."""
    if kind == MEMBERSHIP:
        if not decode_membership(payload).voters:
            raise CodecError("membership entry has no voters")
    elif kind != NOOP or payload:
        raise CodecError("unknown entry kind, or a no-op with a payload")


def _checked_membership(fields: tuple[tuple[int, ...], ...]) -> Membership:
    membership = Membership(*fields)
    if error := membership_error(membership):
        raise CodecError(error)
    return membership


ServerId = Annotated[int, Meta(ge=1, le=INTEGER_MAX)]
_ServerIds = Annotated[tuple[ServerId, ...], Meta(max_length=REMOVED_MAX)]
_Membership = tuple[_ServerIds, _ServerIds, _ServerIds, _ServerIds, _ServerIds]

_BOUNDED_TYPES: dict[object, object] = {
    **dict.fromkeys(
        ("with_space", "writers"), Annotated[tuple[ServerId, ...], Meta(max_length=MEMBERS_MAX)]
    ),
    "group": Annotated[int, Meta(ge=0, le=GROUP_MAX)],
    "source": ServerId,
    "target": ServerId,
    "transferee": ServerId,
    "membership": _Membership,
    "entries": Annotated[tuple[Entry, ...], Meta(max_length=ENTRIES_MAX)],
    int: Annotated[int, Meta(ge=0, le=INTEGER_MAX)],
    bytes: Annotated[bytes, Meta(max_length=ENTRY_BYTES_MAX)],
    bool: bool,
}
"""What a field may contain, by its name or else its type. msgspec checks this while it parses."""


def _decoder(message_type: type) -> msgpack.Decoder[Any]:
    fields = get_type_hints(message_type).items()
    bounded = [_BOUNDED_TYPES.get(name) or _BOUNDED_TYPES[kind] for name, kind in fields]
    return msgpack.Decoder(GenericAlias(tuple, (int, *bounded)))


_SHORT_ARRAYS = range(0x90, 0xA0)  # msgpack's one-byte array headers
_MEMBERSHIP = msgpack.Decoder(_Membership)
_BY_TAG = {tag: (message_type, _decoder(message_type)) for message_type, tag in TAGS.items()}
