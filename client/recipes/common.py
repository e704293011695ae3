"""The parts of the recipes that never wait, and so need no blocking twin."""

import math
import secrets
import socket
from traceback import format_exception_only
from typing import Any, AnyStr, Generic, TypeVar

from ...concurrency.forks import current_process
from ...kv.clerk import op
from ...kv.clerk.op import Request, Text
from ...kv.clerk.op.values import to_bytes, to_milliseconds, to_seconds
from ...kv.commands.transaction import Compare
from ...platforms import monotonic
from ..errors import UsageError
from ..hints import ProcessLocal
from ..lease import BaseLease

ERROR_CHARACTERS_MAX = 500

HEAD_LENGTH_MIN = 50
"""How much room a long last line leaves for the lines before it, when an error is shortened."""

RANDOM_LEASE_BITS = 62

CLOCK_CHECK_S = 10.0
"""The wall clock may jump, for example when a laptop wakes up, so no wait for it is longer."""


L = TypeVar("L", bound=BaseLease)


class LeaseHolder(ProcessLocal, Generic[L]):
    """The base class of locks and scheduled runs.

    An instance owns one key, which is attached to a lease that is renewed in the background.

    Before a lock has been acquired, `lease`, `is_lost`, `check` and `fence` raise `UsageError`.
    """

    _instead = "pass its `fence` to guard writes, or pass the clerk and acquire it there"

    def __init__(self, clerk: Any, key: bytes = b"", lease: L | None = None) -> None:  # noqa: ANN401
        self._clerk = clerk
        self._key = key
        self._lease = lease

    @property
    def lease(self) -> L:
        """The lease to which the key of this lock or claimed job is attached.

        Any other keys attached to the lease are deleted too when the lock or job is released.
        """
        if self._lease is None:
            raise UsageError(f"{self!r} has not been acquired")
        return self._lease

    @property
    def is_lost(self) -> bool:
        """Whether this client can no longer be sure that it holds the lock or job.

        This is True if the lease has expired or could not be renewed in time. Another client may
        then have acquired the lock or claimed the job.
        """
        return self.lease.is_lost

    def check(self) -> None:
        """Raise `LeaseExpired` if this client may no longer hold the lock or job.

        The lease can still expire right after this check. To guard a write, use `fence` instead.
        """
        self.lease.check()

    @property
    def fence(self) -> Compare:
        """A transaction condition that holds only while this client owns the lock or job.

        Add it to the `when` list of a transaction. The writes in `then` are then skipped if this
        client has lost its ownership, for example during a long pause.

        The transaction may use any space.
        """
        lease_id = self.lease.id
        return op.in_space(self._clerk.target.space, op.lease(self._key) == lease_id)


def key_prefix(name: Text, kind: bytes) -> bytes:
    """Return the key prefix under which a named recipe stores its keys.

    Different names never share keys, even if one name is a prefix of the other. The keys have one
    shard key, provided that `RECIPE_MARK` lists the kind.

    Raises:
        ValueError: The name contains `//` or ends with `/`.
    """
    encoded = to_bytes(name)
    if b"//" in encoded + b"/":
        raise ValueError(f"a name must not contain // or end with /: {name!r}")
    return b"%s//%s/" % (encoded, kind)


def together(*reads: Request[Any]) -> Request[op.WithRevision[op.TxnResult]]:
    """Build a request that makes several reads at the current revision."""
    return op.with_revision(op.txn(then=reads, consistency="linearizable"))


def random_lease_id() -> int:
    """Choose a lease ID above those that the cluster allocates.

    A client that chooses the ID can grant the lease and attach keys to it in a single write.
    """
    return 1 << RANDOM_LEASE_BITS | secrets.randbits(RANDOM_LEASE_BITS)


def process_name() -> str:
    """Return `host:pid`, which tells operators where a job runs."""
    return f"{socket.gethostname()}:{current_process().pid}"


def check_count(count: int, name: str) -> int:
    """Return an argument, or raise ValueError unless it is a positive integer."""
    if type(count) is not int or count < 1:
        raise ValueError(f"{name} must be a positive integer, not {count!r}")
    return count


def check_limits(
    ttl: op.Duration, max_attempts: int | None, time_limit: op.Duration | None
) -> None:
    """Check the options that queued and scheduled jobs share."""
    to_milliseconds(ttl)
    if max_attempts is not None:
        check_count(max_attempts, "max_attempts")
    if time_limit is not None:
        to_milliseconds(time_limit, "time_limit")


def describe_error(error: BaseException | str) -> str:
    """Return a short description of a failure that is safe to store."""
    text = error if isinstance(error, str) else "".join(format_exception_only(error)).strip()
    return shorten(text, ERROR_CHARACTERS_MAX).encode(errors="replace").decode()


def shorten(text: AnyStr, length: int) -> AnyStr:
    """Fit an error into a length. Its last line has priority, because that names the cause."""
    if len(text) <= length:
        return text
    *earlier_lines, last_line = text.splitlines(keepends=True)
    head_length = sum(map(len, earlier_lines))
    last_line = _cut_middle(last_line, length - min(head_length, HEAD_LENGTH_MIN))
    return _cut_middle(text[:head_length], length - len(last_line)) + last_line


def _cut_middle(text: AnyStr, length: int) -> AnyStr:
    if len(text) <= length:
        return text
    gap = " ... " if isinstance(text, str) else b" ... "  # type: ignore[redundant-expr]
    half = length // 2
    return text[:half] + gap + text[len(gap) - half :]


def deadline_after(timeout: op.Duration | None) -> float:
    """Convert a timeout to a deadline on the monotonic clock. None waits forever."""
    return math.inf if timeout is None else monotonic() + to_seconds(timeout, "timeout")


def seconds_until(due_ms: float, now_ms: int) -> float:
    """Return how long to wait for a time on the cluster's wall clock before reading it again."""
    return min((due_ms + 1 - now_ms) / 1000, CLOCK_CHECK_S)
