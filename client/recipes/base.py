# Generated from client/recipes/async_base.py by `python -m tests.unasync`. Do not edit.
"""The base class and the helper functions that the recipes share."""

import math
import time
from collections.abc import Iterable
from contextlib import suppress
from typing import Any, Literal, Protocol, TypeVar

from ...actors.clerk.connections import Target
from ...kv.clerk import op
from ...kv.clerk.op import Request, Text
from ...kv.clerk.op.values import Codec, V
from ...kv.commands.transaction import Compare
from ...messages.regions import Sharding
from ..errors import Compacted, KvorumError, UsageError
from ..hints import ProcessLocal
from ..lease import Lease
from ..link import Link
from ..watch import Watch

T = TypeVar("T")


class ClerkLike(Protocol[V]):
    """The part of `Clerk` that the recipes use."""

    _link: Link

    @property
    def codec(self) -> Codec[V]: ...
    @property
    def target(self) -> Target: ...
    def _sharding_of(self, space: bytes) -> Sharding | None: ...
    def with_codec(self, codec: Literal["bytes"]) -> "ClerkLike[bytes]": ...
    def call(self, request: Request[T]) -> T: ...
    def batch(self, requests: Iterable[Request[Any]]) -> list[Any]: ...
    def txn(
        self, when: Iterable[Compare] = (), then: Iterable[Request[Any]] = ()
    ) -> op.TxnResult: ...
    def lease(self, ttl: op.Duration, *, time_limit: op.Duration | None = None) -> Lease: ...
    def watch(
        self,
        prefix: Text | None = None,
        *,
        start: Text = b"",
        end: Text = b"",
        after: int | None = None,
        cursor: str | None = None,
        puts: bool = True,
    ) -> Watch[V]: ...


class LeaseHolder(ProcessLocal):
    """The base class of locks and scheduled runs.

    An instance owns one key, which is attached to a lease that is renewed in the background.

    Before a lock has been acquired, `lease`, `is_lost`, `check` and `fence` raise `UsageError`.
    """

    _instead = "pass its `fence` to guard writes, or pass the clerk and acquire it there"

    def __init__(self, clerk: ClerkLike[Any], key: bytes = b"", lease: Lease | None = None) -> None:
        self._clerk = clerk
        self._key = key
        self._lease = lease

    @property
    def lease(self) -> Lease:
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


def check_clerk(clerk: object, recipe: str) -> None:
    """Raise TypeError if a blocking recipe is given an asyncio client, or the reverse."""
    if not isinstance(getattr(clerk, "_link", None), Link):
        raise TypeError(
            f"this {recipe} needs an instance of Clerk, not {type(clerk).__name__};"
            f" use clerk.{recipe}(...) to get the matching class"
        )


def is_sharded(clerk: ClerkLike[Any]) -> bool:
    """Return whether a clerk's space is sharded. It must have completed a call in that space."""
    return clerk._sharding_of(clerk.target.space) is not None  # noqa: SLF001


def read_together(clerk: ClerkLike[Any], *reads: Request[Any]) -> tuple[int, list[Any]]:
    """Return the current revision, and the results of several reads at that revision."""
    request = op.with_revision(op.txn(then=reads, consistency="linearizable"))
    revision, transaction = clerk.call(request)
    return revision, transaction.results


def read_clock(clerk: ClerkLike[Any], key: bytes) -> tuple[int, int]:
    """Return the revision and the wall clock of the region that holds a key."""
    revision, (now_ms, _) = read_together(clerk, op.wall_clock(), op.contains(key))
    return revision, now_ms


def wait_for_change(
    clerk: ClerkLike[Any],
    key_range: tuple[bytes, bytes],
    after: int,
    deadline: float = math.inf,
    *,
    puts: bool = True,
) -> bool:
    """Wait for a key in `key_range` to change after revision `after`.

    Returns False if `deadline`, on the monotonic clock, passes first. Returns True after a change,
    and also if a change may have been missed, for example because the revision was compacted.
    If `puts` is False, only deletions count.
    """
    if time.monotonic() >= deadline:
        return False
    start, end = key_range
    with clerk.watch(start=start, end=end, after=after, puts=puts) as watch:
        try:
            return watch.poll(deadline - time.monotonic()) is not None
        except Compacted:
            return True


def abandon(lease: Lease) -> None:
    """Revoke a lease, ignoring errors. If the request fails, the lease expires on its own."""
    with suppress(KvorumError):
        lease.revoke()
