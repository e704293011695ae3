"""The exceptions of the client, and the table that maps error codes to them."""

from collections.abc import Iterable, Iterator, Sequence
from typing import Any

from ..kv.clerk.core import ClerkCore
from ..kv.clerk.explain import (
    CLERK_BUG,
    REVISION_ADVICE,
    ranges_of,
    show_crossing,
    show_key,
    show_ranges,
)
from ..kv.clerk.op.values import DecodeError as DecodeError  # noqa: PLC0414
from ..kv.clerk.outcomes import Failed, Unknown
from ..kv.commands import decode, encode, users_space
from ..kv.commands.command import REWRITTEN_BYTES_MAX, Command
from ..kv.commands.leases import Renew
from ..kv.commands.members import RemoveMember, SetLearner, SetMember
from ..kv.commands.transaction import RESULT_BYTES_MAX, Transaction
from ..kv.commands.validate import LIST_LENGTH_MAX, SizeLimits
from ..kv.commands.work import LARGEST_COMMAND_FACTOR, WRITE_STEPS_MAX
from ..messages.client_codec import request_bytes_max
from ..messages.codec import INTEGER_MAX, MEMBERS_MAX, REMOVED_MAX
from ..messages.errors import ErrorCode as ErrorCode  # noqa: PLC0414
from ..messages.history import KeyRange


class KvorumError(Exception):
    """A request failed, or may have failed.

    Attributes:
        message: The error text. `str(error)` appends the key, unless this text names it.
        key: The key of the request; empty if it has none or several.
        code: The precise cause, or None if the error did not come from a single request.
        limit: The bound that the request violated, such as the size limit for `TooLarge` or the
            oldest available revision for `Compacted`. It is 0 for other errors.
    """

    def __init__(
        self, message: str, *, key: bytes = b"", code: ErrorCode | None = None, limit: int = 0
    ) -> None:
        is_named = not key or show_key(key) in message
        super().__init__(message if is_named else f"{message} (key {show_key(key)})")
        self.message = message
        self.key = key
        self.code = code
        self.limit = limit

    def __reduce__(self) -> tuple[Any, ...]:
        """Tell `pickle` to create a blank exception, and then to restore its attributes.

        By default, it would pass `args` to `__init__`. That would put the key into `message`, and
        fail for a subclass with other parameters, such as `BatchFailed`.
        """
        error_type = type(self)
        create_blank = error_type.__new__
        attributes = {**self.__dict__, "args": self.args}  # `args` is not stored in `__dict__`
        return create_blank, (error_type,), attributes


class NotApplied(KvorumError):
    """The request had no effect and never will have. It is safe to retry."""


class OutcomeUnknown(KvorumError, TimeoutError):
    """A write was sent but not confirmed. It may have been applied, or may be applied later.

    Unless the write is idempotent, read the key to check the outcome before you retry.
    """


class BatchFailed(KvorumError):
    """Some requests of a batch failed. The others were executed.

    Attributes:
        results: The result or the exception of each request, in order.
    """

    def __init__(self, results: list[Any], errors: Sequence[Exception]) -> None:
        super().__init__(f"{len(errors)} of {len(results)} requests failed; the first: {errors[0]}")
        self.results = results


class Unavailable(NotApplied, ConnectionError, TimeoutError):
    """No server, or no leader, could be reached in time. `code` and the message say why."""


class Overloaded(NotApplied):
    """The cluster or this clerk has too many pending requests. Send fewer, or retry later."""


class DiskFull(NotApplied):
    """The leader's disk is full, or the disks of its followers are.

    Reads and deletions still succeed, and workers can still run the jobs of a queue.
    """


class QuotaExceeded(DiskFull):
    """The NOSPACE alarm is active, or a quota was reached. `code` and the message say which.

    With the code `SHARE_EXCEEDED`, the store is not full. The user has used up its share of a
    node, or must briefly give way to others who have waited for its transactions across regions.
    """


class TooLarge(NotApplied):
    """The request or its result exceeds the limit that the message names."""


class Compacted(NotApplied):
    """The requested revision has been compacted. `limit` is the oldest available revision.

    Attributes:
        revision: If this error ends a watch, all events up to this revision were delivered.
    """

    revision = 0


class FutureRevision(NotApplied):
    """The store has not reached the revision yet. `limit` is the current revision."""


class KeyNotFound(NotApplied, LookupError):
    """The call requires an existing key, as `attach` does, but the key does not exist."""


class NoSuchSpace(NotApplied):
    """The named keyspace was never created, or has been dropped."""


class LeaseExpired(NotApplied):
    """The lease has expired, was revoked or never existed."""


class LockTimeout(NotApplied, TimeoutError):
    """Other clients held a lock, a semaphore's permits or a leadership until the timeout.

    The cluster did respond. An outage raises `Unavailable` or `OutcomeUnknown` instead.
    """


class NotANumber(NotApplied, ValueError):
    """The value to increment is not a 64-bit integer, or the result would overflow."""


class Conflict(NotApplied):
    """A key that the transaction read was changed before it could commit.

    Across regions, it also means that other transactions held the keys until the timeout.
    """


class CrossShard(NotApplied):
    """A request applies one revision to several shard keys of a sharded space.

    A key's shard key is its prefix up to and including the space's `shard_separator` (such as
    "ann/" for "ann/cart"), or else the whole key. Only keys with the same shard key are guaranteed
    to be in the same Raft group.
    """


class InvalidRequest(NotApplied):
    """The keyspace or region does not support the operation.

    For example, a replica cannot move to a node that already has one.
    """


class RegionBusy(NotApplied):
    """The region cannot be split or moved until an earlier split or move has finished."""


class MembershipRejected(NotApplied):
    """A membership change is unsafe, or conflicts with another one. `code` says which.

    If the quorum is at risk, `limit` is the number of healthy voters that the change would leave.
    If the quorum of a region in a sharded space is at risk, `limit` is the region's ID.
    """


class PermissionDenied(NotApplied, PermissionError):
    """The login is missing or wrong, or none of the user's roles allows the request."""


class WrongVersion(NotApplied):
    """The client and the servers, or some of the servers, have incompatible versions."""


class InternalError(NotApplied):
    """The request, or one that was sent together with it, hit a bug in a node or in the clerk.

    Either keeps running and logs the traceback. Repeating the same request will probably fail.
    """


class ClerkClosed(NotApplied):
    """The clerk has been closed."""


class UsageError(RuntimeError):
    """An object was used in a state that does not allow it. This is a bug in the caller."""


class TransactionClosed(UsageError):
    """The transaction has already been committed or discarded."""


EXCEPTIONS: dict[ErrorCode, type[NotApplied]] = {
    ErrorCode.UNAVAILABLE: Unavailable,
    ErrorCode.UNREACHABLE: Unavailable,
    ErrorCode.CONNECTION_REFUSED: Unavailable,
    ErrorCode.UNKNOWN_HOST: Unavailable,
    ErrorCode.NOT_RESPONDING: Unavailable,
    ErrorCode.TIMEOUT_TOO_SHORT: Unavailable,
    ErrorCode.ENCRYPTED: Unavailable,
    ErrorCode.NOT_ENCRYPTED: Unavailable,
    ErrorCode.HUNG_UP: Unavailable,
    ErrorCode.NOT_LEADER: Unavailable,
    ErrorCode.STOPPING: Unavailable,
    ErrorCode.REGION_NOT_FOUND: Unavailable,
    ErrorCode.IMPORTING: Unavailable,
    ErrorCode.NOT_EMPTY: InvalidRequest,
    ErrorCode.OVERLOADED: Overloaded,
    ErrorCode.QUEUE_FULL: Overloaded,
    ErrorCode.DISK_FULL: DiskFull,
    ErrorCode.QUOTA_EXCEEDED: QuotaExceeded,
    ErrorCode.SPACE_QUOTA_EXCEEDED: QuotaExceeded,
    ErrorCode.LEASE_QUOTA_EXCEEDED: QuotaExceeded,
    ErrorCode.WATCH_QUOTA_EXCEEDED: QuotaExceeded,
    ErrorCode.SHARE_EXCEEDED: QuotaExceeded,
    ErrorCode.TOO_LARGE: TooLarge,
    ErrorCode.TOO_MANY_SPACES: TooLarge,
    ErrorCode.COMPACTED: Compacted,
    ErrorCode.FUTURE_REVISION: FutureRevision,
    ErrorCode.KEY_NOT_FOUND: KeyNotFound,
    ErrorCode.SPACE_NOT_FOUND: NoSuchSpace,
    ErrorCode.LEASE_NOT_FOUND: LeaseExpired,
    ErrorCode.NOT_A_NUMBER: NotANumber,
    ErrorCode.UNAUTHENTICATED: PermissionDenied,
    ErrorCode.INVALID_CREDENTIALS: PermissionDenied,
    ErrorCode.INVALID_KEY: PermissionDenied,
    ErrorCode.PERMISSION_DENIED: PermissionDenied,
    ErrorCode.BAD_VERSION: WrongVersion,
    ErrorCode.UNSUPPORTED: WrongVersion,
    ErrorCode.INTERNAL: InternalError,
    ErrorCode.CLOSED: ClerkClosed,
    ErrorCode.CROSS_SHARD: CrossShard,
    ErrorCode.CONFLICT: Conflict,
    ErrorCode.LOCKED: Unavailable,
    ErrorCode.BAD_REQUEST: InvalidRequest,
    ErrorCode.SHARDED: InvalidRequest,
    ErrorCode.REGION_SEALED: InvalidRequest,
    ErrorCode.REGION_GONE: InvalidRequest,
    ErrorCode.WRONG_REGION: InvalidRequest,
    ErrorCode.LEASE_NOT_PINNED: InvalidRequest,
    ErrorCode.INVALID_MOVE: InvalidRequest,
    ErrorCode.NOT_SPLITTABLE: InvalidRequest,
    ErrorCode.NOT_ADJACENT: InvalidRequest,
    ErrorCode.TOO_MANY_PEERS: TooLarge,
    ErrorCode.REGION_BUSY: RegionBusy,
    ErrorCode.QUORUM_AT_RISK: MembershipRejected,
    ErrorCode.MEMBER_BUSY: MembershipRejected,
    ErrorCode.LAST_VOTER: MembershipRejected,
    ErrorCode.MEMBER_EXISTS: MembershipRejected,
    ErrorCode.REGION_AT_RISK: MembershipRejected,
}
"""Maps error codes to exceptions. A code that is not listed raises the base class, NotApplied."""

_LIMIT_TEXTS = {
    ErrorCode.COMPACTED: "the first available revision is {}",
    ErrorCode.FUTURE_REVISION: "the current revision is {}",
    ErrorCode.TOO_MANY_PEERS: "the limit is {}",
    ErrorCode.TOO_MANY_SPACES: "the limit is {}",
    ErrorCode.SPACE_QUOTA_EXCEEDED: "the quota is {}",
    ErrorCode.LEASE_QUOTA_EXCEEDED: "the quota is {}",
    ErrorCode.WATCH_QUOTA_EXCEEDED: "the quota is {}",
}


def check_one_shard(core: ClerkCore | None, reads: Iterable[tuple[bytes, KeyRange]]) -> None:
    """Raise `CrossShard` if a set of `(keyspace, key range)` reads spans several shards.

    Such reads cannot be served at one revision, because each shard may be in a different Raft group
    with its own revisions.
    """
    reads = list(reads)
    if core is not None and core.shards.is_cross_shard(reads):
        diagnosis = f"{show_crossing(reads, core.shards.sharding_of)}; {REVISION_ADVICE}"
        raise make_error(Failed(ErrorCode.CROSS_SHARD), None, core.limits, diagnosis) from None


def make_error(
    outcome: Failed | Unknown, command: Command | None, limits: SizeLimits, diagnosis: str = ""
) -> KvorumError:
    """Build the exception for a request that did not succeed."""
    command = command and decode(encode(command))  # which spells out each `PutMany`
    code, key = outcome.code, _key(command or ())
    message = f"{code.message}; {diagnosis}" if diagnosis else code.message
    if diagnosis == CLERK_BUG:
        message = diagnosis
    if isinstance(outcome, Unknown):
        message = f"the write may or may not have been applied: {message}"
        return OutcomeUnknown(message, key=key, code=code)
    if code is ErrorCode.TOO_LARGE:
        subject, limit = _exceeded_limit(command or (), outcome.limit, limits)
        message = f"the {subject} is too large; the limit is {limit}"
    elif code is ErrorCode.PERMISSION_DENIED and command:
        if users_space.misuses_users_space(encode(command)):
            message = f"permission denied: {users_space.RULE}"
        elif ranges := ranges_of(command):
            message += f" on {'at least one of ' if len(ranges) > 1 else ''}{show_ranges(ranges)}"
    elif code in _LIMIT_TEXTS and (outcome.limit or code is not ErrorCode.SPACE_QUOTA_EXCEEDED):
        message = f"{message}; {_LIMIT_TEXTS[code].format(outcome.limit)}"
    return EXCEPTIONS.get(code, NotApplied)(message, key=key, code=code, limit=outcome.limit)


def _exceeded_limit(command: Iterable[Any], limit: int, limits: SizeLimits) -> tuple[str, str]:
    """Return which part of a rejected command was too large, and its limit, for an error message.

    An example result is `("key", "1024 bytes")`. The argument `limit` is the number that the server
    reported. If it is 0, the command is compared with `limits` instead.
    """
    if limit == WRITE_STEPS_MAX and isinstance(command, Transaction):
        return "work of the transaction", (
            f"about {limit} visits of a key, plus {LARGEST_COMMAND_FACTOR} times those of its"
            " largest compare or operation; split it, or read fewer ranges in it"
        )
    if limit == REWRITTEN_BYTES_MAX and isinstance(command, Transaction):
        subject = "total size of the stored values that the transaction rewrites"
        return subject, f"twice the largest plus {limit} bytes, or less in a full store; split it"
    if limit == MEMBERS_MAX and any(map(_changes_members, _flatten(command))):
        return "number of members", f"{MEMBERS_MAX}, and {REMOVED_MAX} including removed ones"
    if limit:
        is_result = limit == 2 * RESULT_BYTES_MAX and isinstance(command, Transaction)
        return "result" if is_result else "value", f"{limit} bytes"
    if isinstance(command, Renew):
        return "list of leases", str(LIST_LENGTH_MAX)
    parts = list(_flatten(command))
    fields = [field for part in parts for field in part]
    if any(len(_key(part)) > limits.key_bytes_max for part in parts):
        return "key", f"{limits.key_bytes_max} bytes"
    if any(type(field) is int and field > INTEGER_MAX for field in fields):
        return "number", str(INTEGER_MAX)
    longest = max((len(field) for field in fields if type(field) is bytes), default=0)
    if isinstance(command, Transaction) and longest <= limits.value_bytes_max:
        return (
            "transaction",
            f"{request_bytes_max(limits.value_bytes_max)} bytes and {LIST_LENGTH_MAX} operations",
        )
    return "value", f"{limits.value_bytes_max} bytes"


def _flatten(command: Iterable[Any]) -> Iterator[Iterable[Any]]:
    """Yield each compare and command inside a transaction. Yield any other command as it is."""
    if isinstance(command, Transaction):
        yield from command.compares
        for part in (*command.then, *command.otherwise):
            yield from _flatten(part)
    else:
        yield command


def _changes_members(command: Iterable[Any]) -> bool:
    return isinstance(command, SetMember | SetLearner | RemoveMember)


def _key(command: Iterable[Any]) -> bytes:
    if isinstance(command, SetMember | SetLearner):
        return b""
    return next((field for field in command if type(field) is bytes), b"")
