"""The parts of the recipes that never wait, and so need no blocking twin."""

import math
import secrets
from typing import Any

from ...kv.clerk import op
from ...kv.clerk.op import Request, Text
from ...kv.clerk.op.values import to_bytes, to_seconds
from ...kv.commands.transaction import Compare
from ...platforms.clocks import monotonic
from ..errors import UsageError
from ..hints import ProcessLocal
from ..lease import BaseLease

RANDOM_LEASE_BITS = 62


class LeaseHolder[L: BaseLease](ProcessLocal):
    """Holds one key, which is attached to a lease that is renewed in the background.

    Before a lock has been acquired, `lease`, `is_lost`, `check` and `fence` raise `UsageError`.
    """

    _instead = "pass its `fence` to guard writes, or pass the clerk and acquire it there"

    def __init__(self, clerk: Any, key: bytes = b"", lease: L | None = None) -> None:  # noqa: ANN401
        self._clerk = clerk
        self._key = key
        self._lease = lease

    @property
    def lease(self) -> L:
        """The lease to which the held key is attached.

        Any other keys attached to the lease are deleted too when that key is released.
        """
        if self._lease is None:
            raise UsageError(f"{self!r} has not been acquired")
        return self._lease

    @property
    def is_lost(self) -> bool:
        """Whether this client can no longer be sure that it is the holder.

        This is True if the lease has expired or could not be renewed in time. Another client may
        then have taken its place.
        """
        return self.lease.is_lost

    def check(self) -> None:
        """Raise `LeaseExpired` if this client may no longer be the holder.

        The lease can still expire right after this check. To guard a write, use `fence` instead.
        """
        self.lease.check()

    @property
    def fence(self) -> Compare:
        """A transaction condition that fails before another client can take this holder's place.

        Add it to the `when` list of a transaction. The writes in `then` are then skipped if this
        client has been replaced, for example during a long pause.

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


def check_count(count: int, name: str) -> int:
    """Return an argument, or raise ValueError unless it is a positive integer."""
    if type(count) is not int or count < 1:
        raise ValueError(f"{name} must be a positive integer, not {count!r}")
    return count


def deadline_after(timeout: op.Duration | None) -> float:
    """Convert a timeout to a deadline on the monotonic clock. None waits forever."""
    return math.inf if timeout is None else monotonic() + to_seconds(timeout, "timeout")
