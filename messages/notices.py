"""What regions tell each other about the transactions that they share."""

from enum import IntEnum
from typing import Annotated, NamedTuple

from msgspec import DecodeError, Meta, msgpack

from .codec import INTEGER_MAX, CodecError

_Number = Annotated[int, Meta(ge=0, le=INTEGER_MAX)]


class NoticeKind(IntEnum):
    """The numbers are part of the log and wire formats."""

    RESOLVE = 0  # to the decider: abort the transaction, unless it has committed
    COMMIT = 1  # to a participant
    ABORT = 2  # to a participant
    FORGET = 3  # to the decider: this participant no longer needs the decision


class Notice(NamedTuple):
    """A message from one region to another. It may be lost, delayed or duplicated."""

    kind: NoticeKind
    transaction: _Number
    region: _Number  # the other one: the target at the sender, and the source at the receiver
    epoch: _Number = 0  # only for RESOLVE


Addressed = tuple[_Number, Notice]
"""A target region, and a notice as that region receives it."""


def encode_notices(notices: list[Addressed]) -> bytes:
    """Encode the contents of a `RegionNotices` message."""
    return msgpack.encode(notices)


def decode_notices(data: bytes) -> list[Addressed]:
    """Decode and validate the contents of a `RegionNotices` message, or raise CodecError."""
    try:
        return msgpack.decode(data, type=list[Addressed])
    except DecodeError as error:
        raise CodecError("malformed transaction notices") from error
