"""etcd's words for what goes wrong: its clients know an error by its sentence."""

from typing import NamedTuple

from ....client.errors import (
    ClerkClosed,
    Compacted,
    DiskFull,
    FutureRevision,
    KvorumError,
    LeaseExpired,
    Overloaded,
    PermissionDenied,
    QuotaExceeded,
    TooLarge,
    WrongVersion,
)
from ....messages.errors import ErrorCode
from ..calls import CallFailed, StatusCode


class Fault(NamedTuple):
    """The code and the sentence of an error."""

    code: StatusCode
    sentence: str


def _fault(code: StatusCode, sentence: str) -> Fault:
    return Fault(code, f"etcdserver: {sentence}")


EMPTY_KEY = _fault(StatusCode.INVALID_ARGUMENT, "key is not provided")
KEY_NOT_FOUND = _fault(StatusCode.INVALID_ARGUMENT, "key not found")
VALUE_PROVIDED = _fault(StatusCode.INVALID_ARGUMENT, "value is provided")
LEASE_PROVIDED = _fault(StatusCode.INVALID_ARGUMENT, "lease is provided")
TOO_MANY_OPS = _fault(StatusCode.INVALID_ARGUMENT, "too many operations in txn request")
DUPLICATE_KEY = _fault(StatusCode.INVALID_ARGUMENT, "duplicate key given in txn request")
INVALID_SORT = _fault(StatusCode.INVALID_ARGUMENT, "invalid sort option")
REQUEST_TOO_LARGE = _fault(StatusCode.INVALID_ARGUMENT, "request is too large")

COMPACTED = _fault(StatusCode.OUT_OF_RANGE, "mvcc: required revision has been compacted")
FUTURE_REVISION = _fault(StatusCode.OUT_OF_RANGE, "mvcc: required revision is a future revision")
NO_SPACE = _fault(StatusCode.RESOURCE_EXHAUSTED, "mvcc: database space exceeded")
TOO_MANY_REQUESTS = _fault(StatusCode.RESOURCE_EXHAUSTED, "too many requests")

LEASE_NOT_FOUND = _fault(StatusCode.NOT_FOUND, "requested lease not found")
LEASE_EXISTS = _fault(StatusCode.FAILED_PRECONDITION, "lease already exists")
LEASE_TTL_TOO_LARGE = _fault(StatusCode.OUT_OF_RANGE, "too large lease TTL")

MEMBER_NOT_FOUND = _fault(StatusCode.NOT_FOUND, "member not found")
MEMBER_BAD_URLS = _fault(StatusCode.INVALID_ARGUMENT, "given member URLs are invalid")
PEER_URL_EXISTS = _fault(StatusCode.FAILED_PRECONDITION, "Peer URLs already exists")
NOT_ENOUGH_STARTED = _fault(
    StatusCode.FAILED_PRECONDITION,
    "re-configuration failed due to not enough started members",
)
MEMBER_NOT_LEARNER = _fault(StatusCode.FAILED_PRECONDITION, "can only promote a learner member")
LEARNER_NOT_READY = _fault(
    StatusCode.FAILED_PRECONDITION,
    "can only promote a learner member which is in sync with leader",
)

NOT_LEADER = _fault(StatusCode.FAILED_PRECONDITION, "not leader")
BAD_TRANSFEREE = _fault(StatusCode.FAILED_PRECONDITION, "bad leader transferee")
NO_LEADER = _fault(StatusCode.UNAVAILABLE, "no leader")
NOT_CAPABLE = _fault(StatusCode.UNAVAILABLE, "not capable")
STOPPED = _fault(StatusCode.UNAVAILABLE, "server stopped")
TIMED_OUT = _fault(StatusCode.UNAVAILABLE, "request timed out")

USER_EMPTY = _fault(StatusCode.INVALID_ARGUMENT, "user name is empty")
USER_EXISTS = _fault(StatusCode.FAILED_PRECONDITION, "user name already exists")
ROLE_EMPTY = _fault(StatusCode.INVALID_ARGUMENT, "role name is empty")
ROLE_EXISTS = _fault(StatusCode.FAILED_PRECONDITION, "role name already exists")
ROLE_NOT_GRANTED = _fault(StatusCode.FAILED_PRECONDITION, "role is not granted to the user")
PERMISSION_NOT_GRANTED = _fault(
    StatusCode.FAILED_PRECONDITION, "permission is not granted to the role"
)
ROOT_ROLE_NOT_FOUND = _fault(StatusCode.FAILED_PRECONDITION, "root user does not have root role")
INVALID_MANAGEMENT = _fault(StatusCode.INVALID_ARGUMENT, "invalid auth management")
AUTH_FAILED = _fault(
    StatusCode.INVALID_ARGUMENT, "authentication failed, invalid user ID or password"
)
INVALID_TOKEN = _fault(StatusCode.UNAUTHENTICATED, "invalid auth token")
PERMISSION_DENIED = _fault(StatusCode.PERMISSION_DENIED, "permission denied")
AUTH_NOT_ENABLED = _fault(StatusCode.FAILED_PRECONDITION, "authentication is not enabled")
ROOT_USER_NOT_FOUND = _fault(StatusCode.FAILED_PRECONDITION, "root user does not exist")
USER_NOT_FOUND = _fault(StatusCode.FAILED_PRECONDITION, "user name not found")
ROLE_NOT_FOUND = _fault(StatusCode.FAILED_PRECONDITION, "role name not found")

_BY_CODE: dict[ErrorCode | None, Fault] = {
    ErrorCode.KEY_NOT_FOUND: KEY_NOT_FOUND,
    ErrorCode.UNAUTHENTICATED: USER_EMPTY,
    ErrorCode.INVALID_CREDENTIALS: INVALID_TOKEN,
}

_BY_ERROR: dict[type[KvorumError], Fault] = {
    ClerkClosed: STOPPED,
    Compacted: COMPACTED,
    DiskFull: NO_SPACE,
    QuotaExceeded: NO_SPACE,
    FutureRevision: FUTURE_REVISION,
    LeaseExpired: LEASE_NOT_FOUND,
    PermissionDenied: PERMISSION_DENIED,
    Overloaded: TOO_MANY_REQUESTS,
    TooLarge: REQUEST_TOO_LARGE,
    WrongVersion: NOT_CAPABLE,
}


def failed(fault: Fault) -> CallFailed:
    """The exception for this fault."""
    return CallFailed(*fault)


def failure_of(error: KvorumError) -> CallFailed:
    """The error that etcd would report for this error of Kvorum.

    Any error without a counterpart becomes a timeout. That also stands for an unknown outcome:
    etcd's clients neither repeat such a write nor assume that it failed.
    """
    return failed(_BY_CODE.get(error.code) or _BY_ERROR.get(type(error), TIMED_OUT))
