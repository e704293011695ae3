"""How a call ends: done, certainly not done, or nobody can know; nothing rounds the last (C1)."""

from typing import Any, NamedTuple

from ...messages.errors import ErrorCode

REJECTED = {
    ErrorCode.UNSUPPORTED,
    ErrorCode.TOO_LARGE,
    ErrorCode.COMPACTED,
    ErrorCode.FUTURE_REVISION,
    ErrorCode.NOT_A_NUMBER,
    ErrorCode.TOO_MANY_KEYS,
    ErrorCode.SPACE_NOT_FOUND,
    ErrorCode.TOO_MANY_SPACES,
    ErrorCode.LEASE_NOT_FOUND,
    ErrorCode.TOO_MANY_LEASES,
    ErrorCode.KEY_NOT_FOUND,
    ErrorCode.PERMISSION_DENIED,
    ErrorCode.QUOTA_EXCEEDED,
}
"""What the state does not allow, or a server does not know; other reasons are of later versions."""


class Ok(NamedTuple):
    """Done; what the operation returns, and the revision of the store when it was done."""

    value: Any
    revision: int


class Failed(NamedTuple):
    """Not done, and it never will be; limit: the one that it would have passed, if any."""

    code: ErrorCode
    limit: int = 0


def rejected(reason: int, limit: int) -> Failed:
    """The outcome of an operation that the state does not allow."""
    return Failed(ErrorCode(reason) if reason in REJECTED else ErrorCode.BAD_VERSION, limit)


class Unknown(NamedTuple):
    """It may have been done, or may still be, or never."""

    code: ErrorCode


Outcome = Ok | Failed | Unknown

Token = Any
"""What stands for the caller of a call; the brain only hands it back."""

Settled = tuple[Token, Outcome]

NEVER = float("inf")
