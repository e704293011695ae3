"""Commands for per-key TTLs.

A TTL is stored with its key as a deadline. Deadlines use the replicated clock, which advances only
through log entries, so that all replicas agree on when a key expires.
"""

from typing import NamedTuple

from .command import Key, SpaceName, Txn, View, expiry_after
from .spec import Kind, Scope, always, declare


@declare(29, Kind.WRITE, Scope.KEY, adds_data=True, also_reads=True, rewrites=always)
class Expire(NamedTuple):
    """Set or clear the TTL of a key without changing its value. This counts as a write to the key.

    Setting a TTL detaches the key from any lease. Returns False, and changes nothing, if the key
    does not exist or if there is no TTL to clear.
    """

    key: Key
    ttl_ms: int  # 0 clears the TTL
    space: SpaceName = None

    def apply(self, txn: Txn) -> bool:
        keys = txn.keys(self.space)
        record = keys.record(self.key)
        if record is None or not (self.ttl_ms or record.deadline_ms):
            return False
        txn.charge_rewrite(len(record.value))
        keys.put(self.key, record.value, expiry_after(txn, self.ttl_ms))
        return True


@declare(30, Kind.READ, Scope.KEY, reads_live_state=False, on_full_disk=True)
class Ttl(NamedTuple):
    """Return the milliseconds until a key expires, or None if it has no TTL or does not exist."""

    key: Key
    space: SpaceName = None

    def apply(self, view: View) -> int | None:
        record = view.keys(self.space).record(self.key)
        if record is None or not record.deadline_ms:
            return None
        return max(0, record.deadline_ms - view.now_ms)


@declare(31, Kind.READ, Scope.REGION, reads_live_state=False, on_full_disk=True)
class Clock(NamedTuple):
    """Return the time, in milliseconds, on the clock by which keys expire.

    This is not wall-clock time. It advances only through Raft log entries, so all replicas agree.
    """

    def apply(self, view: View) -> int:
        return view.now_ms


@declare(50, Kind.READ, Scope.REGION, reads_live_state=False, on_full_disk=True)
class WallClock(NamedTuple):
    """Return the Unix time in milliseconds. In a write, it is when the leader logged it."""

    def apply(self, view: View) -> int:
        return view.wall_ms()
