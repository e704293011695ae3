"""etcd's errors. Clients recognize them by their exact messages."""

from typing import NamedTuple

from ....client import (
    BatchFailed,
    ClerkClosed,
    Compacted,
    DiskFull,
    ErrorCode,
    FutureRevision,
    KvorumError,
    LeaseExpired,
    MembershipRejected,
    OutcomeUnknown,
    Overloaded,
    PermissionDenied,
    QuotaExceeded,
    TooLarge,
    WrongVersion,
)
from ..calls import CallFailed, StatusCode


class EtcdError(NamedTuple):
    """The gRPC status code and the message of an etcd error."""

    code: StatusCode
    message: str


def _error(code: StatusCode, message: str) -> EtcdError:
    return EtcdError(code, f"etcdserver: {message}")


EMPTY_KEY = _error(StatusCode.INVALID_ARGUMENT, "key is not provided")
KEY_NOT_FOUND = _error(StatusCode.INVALID_ARGUMENT, "key not found")
VALUE_PROVIDED = _error(StatusCode.INVALID_ARGUMENT, "value is provided")
LEASE_PROVIDED = _error(StatusCode.INVALID_ARGUMENT, "lease is provided")
TOO_MANY_OPS = _error(StatusCode.INVALID_ARGUMENT, "too many operations in txn request")
DUPLICATE_KEY = _error(StatusCode.INVALID_ARGUMENT, "duplicate key given in txn request")
INVALID_SORT = _error(StatusCode.INVALID_ARGUMENT, "invalid sort option")
REQUEST_TOO_LARGE = _error(StatusCode.INVALID_ARGUMENT, "request is too large")
STREAM_SORTED = EtcdError(
    StatusCode.UNIMPLEMENTED, "RangeStream does not support custom sort orders"
)
STREAM_FILTERED = EtcdError(
    StatusCode.UNIMPLEMENTED, "RangeStream does not support revision filters"
)

COMPACTED = _error(StatusCode.OUT_OF_RANGE, "mvcc: required revision has been compacted")
FUTURE_REVISION = _error(StatusCode.OUT_OF_RANGE, "mvcc: required revision is a future revision")
NO_SPACE = _error(StatusCode.RESOURCE_EXHAUSTED, "mvcc: database space exceeded")
TOO_MANY_REQUESTS = _error(StatusCode.RESOURCE_EXHAUSTED, "too many requests")

LEASE_NOT_FOUND = _error(StatusCode.NOT_FOUND, "requested lease not found")
LEASE_EXISTS = _error(StatusCode.FAILED_PRECONDITION, "lease already exists")
LEASE_TTL_TOO_LARGE = _error(StatusCode.OUT_OF_RANGE, "too large lease TTL")

MEMBER_NOT_FOUND = _error(StatusCode.NOT_FOUND, "member not found")
MEMBER_EXISTS = _error(StatusCode.FAILED_PRECONDITION, "member ID already exist")
MEMBER_BAD_URLS = _error(StatusCode.INVALID_ARGUMENT, "given member URLs are invalid")
PEER_URL_EXISTS = _error(StatusCode.FAILED_PRECONDITION, "Peer URLs already exists")
NOT_ENOUGH_STARTED = _error(
    StatusCode.FAILED_PRECONDITION,
    "re-configuration failed due to not enough started members",
)
UNHEALTHY = _error(StatusCode.UNAVAILABLE, "unhealthy cluster")
MEMBER_NOT_LEARNER = _error(StatusCode.FAILED_PRECONDITION, "can only promote a learner member")
LEARNER_NOT_READY = _error(
    StatusCode.FAILED_PRECONDITION,
    "can only promote a learner member which is in sync with leader",
)

NOT_LEADER = _error(StatusCode.FAILED_PRECONDITION, "not leader")
BAD_TRANSFEREE = _error(StatusCode.FAILED_PRECONDITION, "bad leader transferee")
NO_LEADER = _error(StatusCode.UNAVAILABLE, "no leader")
NOT_CAPABLE = _error(StatusCode.FAILED_PRECONDITION, "not capable")
STOPPED = _error(StatusCode.UNAVAILABLE, "server stopped")
IMPORTING = _error(StatusCode.UNAVAILABLE, ErrorCode.IMPORTING.message)
INTERNAL = _error(StatusCode.INTERNAL, ErrorCode.INTERNAL.message)
TIMED_OUT = _error(StatusCode.UNAVAILABLE, "request timed out")

BAD_VERSION_FORMAT = _error(StatusCode.INVALID_ARGUMENT, "wrong downgrade target version format")
BAD_DOWNGRADE_TARGET = _error(StatusCode.INVALID_ARGUMENT, "invalid downgrade target version")

USER_EMPTY = _error(StatusCode.INVALID_ARGUMENT, "user name is empty")
USER_EXISTS = _error(StatusCode.FAILED_PRECONDITION, "user name already exists")
ROLE_EMPTY = _error(StatusCode.INVALID_ARGUMENT, "role name is empty")
ROLE_EXISTS = _error(StatusCode.FAILED_PRECONDITION, "role name already exists")
ROLE_NOT_GRANTED = _error(StatusCode.FAILED_PRECONDITION, "role is not granted to the user")
PERMISSION_NOT_GRANTED = _error(
    StatusCode.FAILED_PRECONDITION, "permission is not granted to the role"
)
PERMISSION_NOT_GIVEN = _error(StatusCode.INVALID_ARGUMENT, "permission not given")
ROOT_ROLE_NOT_FOUND = _error(StatusCode.FAILED_PRECONDITION, "root user does not have root role")
INVALID_MANAGEMENT = _error(StatusCode.INVALID_ARGUMENT, "invalid auth management")
AUTH_FAILED = _error(
    StatusCode.INVALID_ARGUMENT, "authentication failed, invalid user ID or password"
)
INVALID_TOKEN = _error(StatusCode.UNAUTHENTICATED, "invalid auth token")
PERMISSION_DENIED = _error(StatusCode.PERMISSION_DENIED, "permission denied")
AUTH_NOT_ENABLED = _error(StatusCode.FAILED_PRECONDITION, "authentication is not enabled")
ROOT_ROLE_TAKEN = _error(
    StatusCode.FAILED_PRECONDITION, "revoke the unprivileged role named root from its users first"
)
ROOT_USER_NOT_FOUND = _error(StatusCode.FAILED_PRECONDITION, "root user does not exist")
USER_NOT_FOUND = _error(StatusCode.FAILED_PRECONDITION, "user name not found")
ROLE_NOT_FOUND = _error(StatusCode.FAILED_PRECONDITION, "role name not found")

DENIALS = {
    USER_EMPTY.message: ErrorCode.UNAUTHENTICATED,
    INVALID_TOKEN.message: ErrorCode.INVALID_CREDENTIALS,
    PERMISSION_DENIED.message: ErrorCode.PERMISSION_DENIED,
}
"""The errors that the audit log records, and their outcomes there."""

_BY_CODE: dict[ErrorCode | None, EtcdError] = {
    ErrorCode.KEY_NOT_FOUND: KEY_NOT_FOUND,
    ErrorCode.UNAUTHENTICATED: USER_EMPTY,
    ErrorCode.INVALID_CREDENTIALS: INVALID_TOKEN,
    ErrorCode.INVALID_KEY: INVALID_TOKEN,
    ErrorCode.MEMBER_EXISTS: MEMBER_EXISTS,
    ErrorCode.QUORUM_AT_RISK: UNHEALTHY,
    ErrorCode.IMPORTING: IMPORTING,
    ErrorCode.INTERNAL: INTERNAL,
    # etcd has no such quotas, and NO_SPACE would send an operator looking for an alarm.
    **{
        code: _error(StatusCode.RESOURCE_EXHAUSTED, code.message)
        for code in (
            ErrorCode.SPACE_QUOTA_EXCEEDED,
            ErrorCode.LEASE_QUOTA_EXCEEDED,
            ErrorCode.WATCH_QUOTA_EXCEEDED,
            ErrorCode.SHARE_EXCEEDED,
        )
    },
}

_BY_ERROR: dict[type[KvorumError], EtcdError] = {
    ClerkClosed: STOPPED,
    Compacted: COMPACTED,
    DiskFull: NO_SPACE,
    QuotaExceeded: NO_SPACE,
    FutureRevision: FUTURE_REVISION,
    LeaseExpired: LEASE_NOT_FOUND,
    MembershipRejected: NOT_ENOUGH_STARTED,
    PermissionDenied: PERMISSION_DENIED,
    Overloaded: TOO_MANY_REQUESTS,
    TooLarge: REQUEST_TOO_LARGE,
    WrongVersion: NOT_CAPABLE,
}


def failed(error: EtcdError) -> CallFailed:
    """Return the exception that fails a call with this error."""
    return CallFailed(*error)


def to_etcd_error(error: KvorumError) -> CallFailed:
    """Convert a Kvorum client error to the error that etcd would report.

    `OutcomeUnknown`, whatever its cause, and errors without an etcd equivalent become timeouts.
    This is safe, because etcd clients neither retry a write that timed out nor assume that it
    failed.
    """
    if isinstance(error, OutcomeUnknown):
        return failed(TIMED_OUT)
    if isinstance(error, BatchFailed):  # the gateway batches only reads
        error = next(each for each in error.results if isinstance(each, KvorumError))
    return failed(_BY_CODE.get(error.code) or _BY_ERROR.get(type(error), TIMED_OUT))
