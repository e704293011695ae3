# Generated from recipes/async_base.py by `python -m tests.unasync`. Do not edit.
"""What the recipes have in common."""

import math
import time
from contextlib import suppress
from typing import Any

from ..client import (
    Clerk,
    Compacted,
    Compare,
    KvorumError,
    Lease,
    Text,
    TooLarge,
    UsageError,
    op,
)


class LeaseHolder:
    """The base of locks and claimed jobs: owns a key whose lease is renewed in the background."""

    def __init__(self, key: bytes = b"", lease: Lease | None = None) -> None:
        self._key = key
        self._lease = lease

    @property
    def lease(self) -> Lease:
        """The lease. Keys attached to it are deleted when the lock or job is released."""
        if self._lease is None:
            raise UsageError(f"{self!r} has not been acquired")
        return self._lease

    @property
    def is_lost(self) -> bool:
        """Whether the lease has ended or may have, so that another client may have taken over."""
        return self.lease.is_lost

    def check(self) -> None:
        """Raise `LeaseExpired` if the lease is lost. To protect a write, use `fence` instead."""
        self.lease.check()

    @property
    def fence(self) -> Compare:
        """A transaction condition that is true only while this client holds the lock or job.

        Pass it in `when` of a transaction, which is then safe even if this process was paused.
        """
        lease_id = self.lease.id
        return op.lease(self._key) == lease_id


def check_clerk(clerk: object, recipe: str) -> None:
    """Raise TypeError if a blocking recipe is given an asyncio client, or the reverse."""
    if not isinstance(clerk, Clerk):
        raise TypeError(
            f"this {recipe} needs an instance of Clerk, not {type(clerk).__name__};"
            f" use clerk.{recipe}(...) to get the matching class"
        )


def key_prefix(name: Text, kind: bytes) -> bytes:
    """Return the key prefix for a named lock, election or queue. No two prefixes overlap."""
    encoded = op.to_bytes(name)
    if b"//" in encoded + b"/":
        raise ValueError(f"a name must not contain // or end with /: {name!r}")
    return b"%s//%s/" % (encoded, kind)


def deadline_after(timeout: float | None) -> float:
    """Convert a timeout in seconds to a deadline on the monotonic clock. None waits forever."""
    return math.inf if timeout is None else time.monotonic() + timeout


def wait_for_change(
    clerk: Clerk[Any],
    key_range: tuple[bytes, bytes],
    after: int,
    deadline: float = math.inf,
    *,
    puts: bool = True,
) -> bool:
    """Wait until a range may have changed after a revision. Return False at the deadline."""
    start, end = key_range
    with clerk.watch(start=start, end=end, after=after, puts=puts) as watch:
        try:
            return watch.poll(deadline - time.monotonic()) is not None
        except (Compacted, TooLarge):
            return True


def abandon(lease: Lease) -> None:
    """Try to revoke a lease. If that fails it expires, because it is no longer renewed."""
    with suppress(KvorumError):
        lease.revoke()
