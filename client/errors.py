"""The errors of calls: a call was certainly not applied, or its outcome is unknown (C1)."""

from collections.abc import Callable, Iterable, Iterator
from typing import Any, TypeVar

from ..kv.client.outcomes import Failed, Unknown
from ..kv.commands.leases import Renew
from ..kv.commands.transaction import RESULT_BYTES_MAX, Transaction
from ..kv.commands.validate import LIST_LENGTH_MAX, SizeLimits
from ..kv.commands.validate import TXN_BYTES_MAX as BYTES_MAX
from ..messages.codec import INTEGER_MAX
from ..messages.errors import ErrorCode

Given = TypeVar("Given")
T = TypeVar("T")


class KvorumError(Exception):
    """A call failed or may have failed; `key` and `reason` say which and why."""

    limit = 0  # the limit that the reason names, if any

    def __init__(self, key: bytes, reason: str) -> None:
        super().__init__(f"{reason} (key {_shown(key)})" if key else reason)
        self.key = key
        self.reason = reason

    def __reduce__(self) -> tuple[Any, ...]:
        """For copy and pickle, which would call __init__ with the message alone."""
        return _without_init, (type(self), self.args), self.__dict__


def _without_init(kind: type[KvorumError], args: tuple[Any, ...]) -> KvorumError:
    return kind.__new__(kind, *args)


class NotApplied(KvorumError):  # noqa: N818 - named as the outcome is
    """The call had no effect and never will have: it is safe to retry."""


class OutcomeUnknown(KvorumError):  # noqa: N818 - named as the outcome is
    """The call may have taken effect, or may still do so: read the value before you retry."""


class BatchFailed(KvorumError):  # noqa: N818 - named as the outcomes are
    """Some operations of a batch failed; `results` has all in order, errors in their places."""

    def __init__(self, results: list[Any]) -> None:
        errors = [result for result in results if isinstance(result, KvorumError)]
        failed = f"{len(errors)} of {len(results)} operations failed"
        super().__init__(errors[0].key, f"{failed}, the first one: {errors[0].reason}")
        self.results = results


class Unavailable(NotApplied):
    """No leader answered in time: it or a majority is unreachable, or has another public key."""


class Overloaded(NotApplied):
    """The cluster or this clerk has too many requests: send fewer, or retry later."""


class DiskFull(NotApplied):
    """The leader's disk is full; reads still work."""


class TooLarge(NotApplied):
    """The call, or what it leads to, would exceed the limit that the sentence names."""


class Compacted(NotApplied):
    """The revision is forgotten; the sentence names the oldest one that can be read."""

    revision = 0  # if it ends a watch: the program has got all events up to this one


class FutureRevision(NotApplied):
    """The store has not come to that revision yet; the sentence names the latest."""


class NoSuchSpace(NotApplied):
    """The space was not created, or is dropped."""


class LeaseExpired(NotApplied):
    """The lease has ended, or never was: its keys are gone."""


class NotANumber(NotApplied):
    """The value cannot be incremented: it is no whole number of 64 bits, or would pass them."""


class Conflict(NotApplied):
    """Something that a transaction has read was changed before it could write."""


class PermissionDenied(NotApplied):
    """The cluster does not know this user, or no role of it allows the call."""


class WrongVersion(NotApplied):
    """The clerk and the servers, or some of the servers, have incompatible versions."""


class ClerkClosed(NotApplied):
    """The clerk was closed, or this process is a fork of the one that made it."""


_BY_REASON: dict[ErrorCode, type[NotApplied]] = {
    ErrorCode.OVERLOADED: Overloaded,
    ErrorCode.QUEUE_FULL: Overloaded,
    ErrorCode.DISK_FULL: DiskFull,
    ErrorCode.TOO_LARGE: TooLarge,
    ErrorCode.UNAVAILABLE: Unavailable,
    ErrorCode.ENCRYPTED: Unavailable,
    ErrorCode.NOT_ENCRYPTED: Unavailable,
    ErrorCode.HUNG_UP: Unavailable,
    ErrorCode.TOO_MANY_KEYS: TooLarge,
    ErrorCode.TOO_MANY_SPACES: TooLarge,
    ErrorCode.TOO_MANY_LEASES: TooLarge,
    ErrorCode.LEASE_NOT_FOUND: LeaseExpired,
    ErrorCode.SPACE_NOT_FOUND: NoSuchSpace,
    ErrorCode.COMPACTED: Compacted,
    ErrorCode.FUTURE_REVISION: FutureRevision,
    ErrorCode.NOT_A_NUMBER: NotANumber,
    ErrorCode.UNAUTHENTICATED: PermissionDenied,
    ErrorCode.INVALID_CREDENTIALS: PermissionDenied,
    ErrorCode.PERMISSION_DENIED: PermissionDenied,
    ErrorCode.BAD_VERSION: WrongVersion,
    ErrorCode.UNSUPPORTED: WrongVersion,
    ErrorCode.CLOSED: ClerkClosed,
}

KEY_SHOWN_BYTES_MAX = 64


_LIMITS = {
    ErrorCode.COMPACTED: "the oldest that can be read is {}",
    ErrorCode.FUTURE_REVISION: "the latest is {}",
    ErrorCode.TOO_MANY_KEYS: "at most {} at a time",
    ErrorCode.TOO_MANY_SPACES: "at most {}",
    ErrorCode.TOO_MANY_LEASES: "at most {}",
}


def error_of(
    outcome: Failed | Unknown, operation: Iterable[Any], limits: SizeLimits
) -> KvorumError:
    """What to raise for a call that ended so."""
    key, reason = key_in(operation), outcome.code.message
    if isinstance(outcome, Unknown):
        return OutcomeUnknown(key, f"{reason}, and the change may have been made or not")
    if outcome.code is ErrorCode.TOO_LARGE:
        what, limit = _too_large(operation, outcome.limit, limits)
        reason = f"the {what} is {reason}: at most {limit}"
    elif outcome.code in _LIMITS:
        reason = f"{reason}: {_LIMITS[outcome.code].format(outcome.limit)}"
    error = _BY_REASON.get(outcome.code, NotApplied)(key, reason)
    error.limit = outcome.limit
    return error


def result_or_error(call: Callable[[Given], T], given: Given) -> T | KvorumError:
    """What the call returns, or the error that it raises."""
    try:
        return call(given)
    except KvorumError as error:
        return error


def all_done(results: list[Any]) -> list[Any]:
    """The results of a batch; BatchFailed, if there are errors among them."""
    if any(isinstance(result, KvorumError) for result in results):
        raise BatchFailed(results)
    return results


def _too_large(operation: Iterable[Any], limit: int, limits: SizeLimits) -> tuple[str, str]:
    """What is, and how large it may be; limit: the one that only the state could tell."""
    if limit:
        is_result = limit == RESULT_BYTES_MAX and isinstance(operation, Transaction)
        return "result" if is_result else "value", f"{limit} bytes"
    if isinstance(operation, Renew):
        return "list of leases", str(LIST_LENGTH_MAX)
    parts = list(_parts(operation))
    if any(len(key_in(part)) > limits.key_bytes_max for part in parts):
        return "key", f"{limits.key_bytes_max} bytes"
    if any(type(field) is int and field > INTEGER_MAX for part in parts for field in part):
        return "number", str(INTEGER_MAX)
    longest = max(
        (len(field) for part in parts for field in part if type(field) is bytes), default=0
    )
    if isinstance(operation, Transaction) and longest <= limits.value_bytes_max:
        return "transaction", f"{BYTES_MAX} bytes and {LIST_LENGTH_MAX} operations"
    return "value", f"{limits.value_bytes_max} bytes"


def _parts(operation: Iterable[Any]) -> Iterator[Iterable[Any]]:
    """The compares and operations of a transaction, and of those in it; any other one itself."""
    if isinstance(operation, Transaction):
        yield from operation.compares
        for part in (*operation.then, *operation.otherwise):
            yield from _parts(part)
    else:
        yield operation


def key_in(operation: Iterable[Any]) -> bytes:
    """The key that it is about, which is its first field; nothing, if it is about several."""
    return next((field for field in operation if type(field) is bytes), b"")


def _shown(key: bytes) -> str:
    """The beginning of a key."""
    cut = key[:KEY_SHOWN_BYTES_MAX]
    return repr(cut) + ("..." if len(key) > len(cut) else "")
