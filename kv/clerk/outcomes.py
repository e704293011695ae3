"""The three ways a call can end: applied, not applied, or unknown."""

from collections.abc import Callable
from functools import partial
from typing import Any, NamedTuple

from ...messages.errors import ErrorCode

NEVER = float("inf")

REJECTED = {
    ErrorCode.UNSUPPORTED,
    ErrorCode.TOO_LARGE,
    ErrorCode.COMPACTED,
    ErrorCode.FUTURE_REVISION,
    ErrorCode.NOT_A_NUMBER,
    ErrorCode.SPACE_NOT_FOUND,
    ErrorCode.TOO_MANY_SPACES,
    ErrorCode.LEASE_NOT_FOUND,
    ErrorCode.KEY_NOT_FOUND,
    ErrorCode.PERMISSION_DENIED,
    ErrorCode.DISK_FULL,
    ErrorCode.QUOTA_EXCEEDED,
    ErrorCode.SPACE_QUOTA_EXCEEDED,
    ErrorCode.LEASE_QUOTA_EXCEEDED,
    ErrorCode.WATCH_QUOTA_EXCEEDED,
    ErrorCode.SHARE_EXCEEDED,
    ErrorCode.SHARDED,
    ErrorCode.REGION_SEALED,
    ErrorCode.REGION_GONE,
    ErrorCode.WRONG_REGION,
    ErrorCode.CROSS_SHARD,
    ErrorCode.LEASE_NOT_PINNED,
    ErrorCode.REGION_BUSY,
    ErrorCode.INVALID_MOVE,
    ErrorCode.NOT_SPLITTABLE,
    ErrorCode.NOT_ADJACENT,
    ErrorCode.TOO_MANY_PEERS,
    ErrorCode.QUORUM_AT_RISK,
    ErrorCode.MEMBER_BUSY,
    ErrorCode.LAST_VOTER,
    ErrorCode.MEMBER_EXISTS,
    ErrorCode.REGION_AT_RISK,
    ErrorCode.IMPORTING,
    ErrorCode.NOT_EMPTY,
    ErrorCode.BAD_REQUEST,
    ErrorCode.LOCKED,
    ErrorCode.CONFLICT,
}
"""The codes with which a server can reject one operation."""


class Ok(NamedTuple):
    """The operation was applied. `revision` is the store's revision at that moment."""

    value: Any
    revision: int


new_ok: Callable[[tuple[Any, int]], Ok] = partial(tuple.__new__, Ok)
"""Converts (value, revision) to an `Ok`, in a third of the time that calling the class takes."""


class Failed(NamedTuple):
    """The operation was not applied and never will be.

    Attributes:
        code: Why the operation failed.
        limit: A number for the error message, such as the size limit that was exceeded, or 0.
        region: The region of a sharded space that did not respond in time, or 0.
    """

    code: ErrorCode
    limit: int = 0
    region: int = 0


class Unknown(NamedTuple):
    """The write's outcome is unknown: it may have been applied, or may be applied later."""

    code: ErrorCode
    region: int = 0  # as in `Failed`


Outcome = Ok | Failed | Unknown

Token = Any
"""An opaque value that the caller submits with a call, and gets back with the call's outcome."""

Completion = tuple[Token, Outcome]


def rejected(code: int, limit: int) -> Failed:
    """Return the outcome of an operation that a server rejected with the error `code`.

    `limit` is a number for the error message, such as the size limit that was exceeded, or 0.
    """
    # An unknown code comes from a newer server.
    return Failed(ErrorCode(code) if code in REJECTED else ErrorCode.BAD_VERSION, limit)
