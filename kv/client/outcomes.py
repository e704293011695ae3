"""How a call ends: done, certainly not done, or nobody can know; nothing rounds the last (C1)."""

from enum import Enum
from typing import Any, NamedTuple

from ...messages.client import ErrorCode


class Why(Enum):
    """Why a call was not done, or is not known to be; the sentence is for people."""

    OVERLOADED = "the cluster has more to do than it can take"
    DISK_FULL = "the leader's disk is full"
    NO_OPERATION = "an argument is not what the operation takes"
    TOO_LARGE = "larger than the cluster takes"
    UNAVAILABLE = "no leader answered in time"
    ENCRYPTED = "the servers take only encrypted connections: this clerk needs their public_key"
    NOT_ENCRYPTED = "the servers speak plain text, and this clerk only encrypts: see public_key"
    HUNG_UP = "the servers hang up: they do not run yet, or this clerk's public_key is not theirs"
    SESSION_EXPIRED = "the session was idle for too long and is forgotten"
    BAD_VERSION = "the servers speak another version of the protocol"
    UNSUPPORTED = "some nodes run an older version, which does not know this operation"
    COMPACTED = "that revision is forgotten"
    FUTURE_REVISION = "there is no such revision yet"
    NOT_A_NUMBER = "the value is no whole number of 64 bits, or would not be one any more"
    TOO_MANY_KEYS = "the operation concerns too many keys"
    SPACE_NOT_FOUND = "there is no such space"
    TOO_MANY_SPACES = "there are too many spaces"
    LEASE_NOT_FOUND = "the lease has ended"
    TOO_MANY_LEASES = "there are too many leases"
    KEY_NOT_FOUND = "the key has no value that could be kept"
    UNAUTHENTICATED = "this cluster serves only users that it knows, and no user is given"
    INVALID_CREDENTIALS = "there is no such user, or this is not its password"
    PERMISSION_DENIED = "no role of this user allows it"
    QUEUE_FULL = "too many calls of this clerk wait already"
    NO_DESCRIPTOR = "this process may open no more file descriptors (ulimit -n)"
    CLOSED = "the clerk was closed"


REJECTED = {
    ErrorCode.UNSUPPORTED: Why.UNSUPPORTED,
    ErrorCode.TOO_LARGE: Why.TOO_LARGE,
    ErrorCode.COMPACTED: Why.COMPACTED,
    ErrorCode.FUTURE_REVISION: Why.FUTURE_REVISION,
    ErrorCode.NOT_A_NUMBER: Why.NOT_A_NUMBER,
    ErrorCode.TOO_MANY_KEYS: Why.TOO_MANY_KEYS,
    ErrorCode.SPACE_NOT_FOUND: Why.SPACE_NOT_FOUND,
    ErrorCode.TOO_MANY_SPACES: Why.TOO_MANY_SPACES,
    ErrorCode.LEASE_NOT_FOUND: Why.LEASE_NOT_FOUND,
    ErrorCode.TOO_MANY_LEASES: Why.TOO_MANY_LEASES,
    ErrorCode.KEY_NOT_FOUND: Why.KEY_NOT_FOUND,
    ErrorCode.PERMISSION_DENIED: Why.PERMISSION_DENIED,
}
"""What the state does not allow, or a server does not know; other reasons are of later versions."""


class Ok(NamedTuple):
    """Done; what the operation returns, and the revision of the store when it was done."""

    value: Any
    revision: int


class Failed(NamedTuple):
    """Not done, and it never will be; limit: the one that it would have passed, if any."""

    why: Why
    limit: int = 0


def rejected(reason: int, limit: int) -> Failed:
    """The outcome of an operation that the state does not allow."""
    return Failed(REJECTED.get(reason, Why.BAD_VERSION), limit)


class Unknown(NamedTuple):
    """It may have been done, or may still be, or never."""

    why: Why


Outcome = Ok | Failed | Unknown

Token = Any
"""What stands for the caller of a call; the brain only hands it back."""

Settled = tuple[Token, Outcome]

NEVER = float("inf")
