"""The payload of a command's log entry: a batch of clerks' requests, and the time that passed.

One entry holds a whole batch, so under load hundreds of writes share what Raft and the disk do for
an entry. The format is independent of the client protocol, which may change without a change to
logs. An entry starts with the feature level that a node needs to understand it.
"""

from typing import Any, NamedTuple

import msgpack

from .client import Operation
from .codec import ENTRY_BYTES_MAX, CodecError

PAYLOAD_BYTES_MAX = 512 * 1024
"""An entry ends at this size; a single larger request gets an entry of its own."""

REQUESTS_MAX = 4_096
"""The most requests in one entry."""


class SessionOpen(NamedTuple):
    """Open this session, unless the replicated clock has passed before_ms."""

    session: int
    before_ms: int


class Execution(NamedTuple):
    """Execute these operations of a session; the fields are those of messages.client.Writes."""

    session: int
    first_sequence: int
    acknowledged_below: int
    operations: tuple[Operation, ...]


class UserExecution(NamedTuple):
    """An execution by a logged-in user (empty: the operator), limited to what that user may do."""

    user: bytes
    session: int
    first_sequence: int
    acknowledged_below: int
    operations: tuple[Operation, ...]


LogRequest = SessionOpen | Execution | UserExecution

OPENING, EXECUTION, USER_EXECUTION = 1, 2, 3
"""The tags of requests in the log: append, never renumber."""

_TYPES = {OPENING: SessionOpen, EXECUTION: Execution, USER_EXECUTION: UserExecution}
_NUMBERS = {request: number for number, request in _TYPES.items()}


class Payload(NamedTuple):
    """What the leader adds, and requests in their order."""

    level: int  # the feature level that a node needs to understand this
    elapsed_ms: int  # since the last entry
    compact: int  # forget what was before this revision; 0: nothing more
    requests: tuple[LogRequest, ...]


class UnsupportedFeatureLevel(Exception):  # noqa: N818 - named as it is said
    """An entry of a later feature level than this program knows."""


def encode_payload(payload: Payload) -> bytes:
    """The payload of a COMMAND entry."""
    level, elapsed_ms, compact, requests = payload
    numbered = [(_NUMBERS[type(request)], *request) for request in requests]
    data: bytes = msgpack.packb((level, elapsed_ms, compact, numbered))
    assert len(data) <= ENTRY_BYTES_MAX
    return data


def decode_payload(data: bytes, level_max: int) -> Payload:
    """Decode an entry; TooNew if its level is above level_max, CodecError if it is damaged."""
    try:
        level, *rest = msgpack.unpackb(data, use_list=False)
        if level > level_max:
            raise UnsupportedFeatureLevel(
                f"the log needs feature level {level}, and this program knows {level_max}:"
                " install the version that the other nodes run"
            )
        elapsed_ms, compact, numbered = rest
        return Payload(level, elapsed_ms, compact, tuple(map(_request, numbered)))
    except (ValueError, TypeError, LookupError) as error:
        raise CodecError("not the payload of a command") from error


def _request(raw: tuple[Any, ...]) -> Any:  # noqa: ANN401 - one of _TYPES
    return _TYPES[raw[0]]._make(raw[1:])  # type: ignore[attr-defined]
