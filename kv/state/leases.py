"""The table of leases and the keys attached to them.

Leases expire on the replicated clock, which advances only through log entries. A paused process, a
clock jump or a lost quorum therefore never expires a lease early, and every replica expires it at
the same log index.
"""

from collections.abc import Callable, Iterable, Iterator
from functools import partial
from heapq import heappop, heappush, heapreplace
from typing import Any, NamedTuple

LEASES_MAX = 200_000
"""The most leases in a cluster. Each flush writes them all: 100,000 take about 30 ms."""

KEYS_MAX = 10_000
"""The most keys attached to one lease. They are deleted at once, while other requests wait."""

EXPIRED_KEYS_MAX = 1_000
"""One log entry expires about this many leased keys, and as many keys with a TTL. If more are due,
the leader immediately proposes another entry."""

KEY_BYTES_MAX = 16_777_216
"""The size limit for the attached keys of all leases together. Each flush writes them all."""

KEY_OVERHEAD_BYTES = 16

PRUNE_INTERVAL_MS = 1_000
"""A lease lists every key that was ever attached to it. When a list is full, the state machine
prunes the detached keys. That is slow, so it prunes at most one lease per interval."""

ALLOCATED_ID_MAX = 2**62
"""Allocated IDs continue above any ID that a client chose below this value."""

Attachment = tuple[int, bytes]
"""A space ID and a key in that space."""

Undo = Callable[[], object]
"""Reverts a change. Changes must be reverted in reverse order."""


class Lease(NamedTuple):
    """The state of one lease."""

    ttl_ms: int
    renewed_ms: int
    keys: list[Attachment]  # may include duplicates, and keys that have since been detached


class LeaseTable:
    """The table of all leases. Times are on the replicated clock.

    Args:
        dump: The result of `dump()` to restore, or None to start empty.
    """

    def __init__(self, dump: tuple[Any, ...] | None = None) -> None:
        header, *columns = dump or ((0, 0, 0, 0), {}, {}, {})
        self._all_renewed_ms, self._last_id, self._full_lease, self._pruned_ms = header
        # These dicts hold plain values, so that a flush can serialize them without a Python loop.
        self._ttls: dict[int, int]
        self._renewed: dict[int, int]
        self._ttls, self._renewed, keys = columns
        self._keys: dict[int, list[Attachment]] = {lease: list(keys[lease]) for lease in keys}
        self.key_bytes = sum(map(_size, self._keys.values()))
        self._scheduled = {lease: self.deadline(lease) for lease in self._ttls}
        self._heap: list[tuple[int, int]] = sorted(
            (deadline, lease) for lease, deadline in self._scheduled.items()
        )

    def __len__(self) -> int:
        return len(self._ttls)

    def __iter__(self) -> Iterator[int]:
        return iter(self._ttls)

    def __contains__(self, lease: int) -> bool:
        return lease in self._ttls

    @property
    def next_expiry_ms(self) -> int | None:
        """The earliest time at which a lease may expire, or None if none is scheduled."""
        return self._heap[0][0] if self._heap else None

    def get(self, lease: int) -> Lease | None:
        """Return a lease's state, or None if it does not exist."""
        if lease not in self._ttls:
            return None
        return Lease(self._ttls[lease], self._renewed[lease], self._keys[lease])

    def deadline(self, lease: int) -> int:
        """Return the time at which a lease expires unless it is renewed."""
        return max(self._renewed[lease], self._all_renewed_ms) + self._ttls[lease]

    def unused_id(self) -> int:
        """Return an unused lease ID, for a client that did not request a specific ID."""
        lease: int = self._last_id + 1
        while lease in self._ttls:  # only possible above ALLOCATED_ID_MAX
            lease += 1
        return lease

    def grant(self, lease: int, ttl_ms: int, now_ms: int) -> Undo:
        """Add a lease under an ID that is not in use."""
        last_id = self._last_id
        if lease < ALLOCATED_ID_MAX or lease == self.unused_id():
            self._last_id = max(last_id, lease)
        self._store(lease, Lease(ttl_ms, now_ms, []))

        def undo() -> None:
            self._store(lease, None)
            self._last_id = last_id

        return undo

    def renew(self, lease: int, now_ms: int) -> Undo:
        """Restart a lease's TTL, and return a function that undoes the change.

        The expiry queue is not updated here. `next_expired` reschedules the lease when the old
        deadline arrives.
        """
        undo = partial(self._store, lease, self.get(lease))
        self._renewed[lease] = now_ms
        return undo

    def remove(self, lease: int) -> Undo:
        """Remove a lease. The caller deletes its keys."""
        undo = partial(self._store, lease, self.get(lease))
        self._store(lease, None)
        return undo

    def attach(self, lease: int, attachment: Attachment) -> Undo | None:
        """Attach a key to a lease, and return a function that undoes the change.

        Return None if the limit on attached keys is reached. Keys that were deleted or detached
        still count toward that limit, so this also schedules a cleanup (see `prune_if_due`).
        """
        keys, size = self._keys[lease], _size([attachment])
        if len(keys) >= KEYS_MAX or self.key_bytes > KEY_BYTES_MAX:
            self._full_lease = self._full_lease or lease
            return None
        keys.append(attachment)
        self.key_bytes += size

        def undo() -> None:
            keys.pop()
            self.key_bytes -= size

        return undo

    def renew_all(self, now_ms: int) -> None:
        """Restart the TTL of every lease.

        A new leader does this, because clients could not renew their leases during the election.
        """
        self._all_renewed_ms = now_ms

    def prune_if_due(self, now_ms: int, attached: Callable[[int], list[Attachment]]) -> None:
        """Remove deleted and detached keys from the lease that last ran into its key limit.

        `attached` returns the keys that are still attached to a lease. The cleanup runs at most
        once per PRUNE_INTERVAL_MS.
        """
        lease = self._full_lease
        if not lease or now_ms - self._pruned_ms < PRUNE_INTERVAL_MS:
            return
        self._full_lease, self._pruned_ms = 0, now_ms
        if state := self.get(lease):
            self._store(lease, state._replace(keys=attached(lease)))

    def next_expired(self, now_ms: int) -> int | None:
        """Return the ID of the expired lease with the earliest deadline, or None."""
        heap = self._heap
        while heap and heap[0][0] <= now_ms:
            scheduled, lease = heap[0]
            if self._scheduled.get(lease) != scheduled:
                heappop(heap)  # it was revoked, and perhaps granted again
                continue
            deadline = self._scheduled[lease] = self.deadline(lease)
            if deadline == scheduled:
                return lease
            # The lease was renewed, so requeue it under its new deadline. Leases thus expire in the
            # same order on every replica, including one that rebuilt its heap after a restart.
            heapreplace(heap, (deadline, lease))
        return None

    def dump(self) -> tuple[Any, ...]:
        """Return all leases as plain values for storage.

        Replicas that have applied the same log entries return identical values.
        """
        header = (self._all_renewed_ms, self._last_id, self._full_lease, self._pruned_ms)
        return header, self._ttls, self._renewed, self._keys

    def _store(self, lease: int, state: Lease | None) -> None:
        old_keys, new_keys = self._keys.get(lease, []), state.keys if state else []
        if old_keys is not new_keys:
            self.key_bytes += _size(new_keys) - _size(old_keys)
        if state is None:
            del self._ttls[lease], self._renewed[lease], self._keys[lease], self._scheduled[lease]
            return
        self._ttls[lease], self._renewed[lease], self._keys[lease] = state
        deadline = self.deadline(lease)
        if deadline < self._scheduled.get(lease, deadline + 1):
            self._scheduled[lease] = deadline
            heappush(self._heap, (deadline, lease))
        if len(self._heap) > 2 * len(self._scheduled) + 1_000:  # mostly revoked leases
            self._heap = sorted((due, lease) for lease, due in self._scheduled.items())


def _size(keys: Iterable[Attachment]) -> int:
    return sum(KEY_OVERHEAD_BYTES + len(key) for _, key in keys)
