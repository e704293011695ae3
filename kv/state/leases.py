"""The table of leases, ordered by deadline.

Deadlines refer to a clock in the state machine, which advances only when log entries are applied. A
paused process, a clock jump or a lost quorum therefore never expires a lease early, and every
replica expires it at the same log index.

Each lease is stored as a database row (see index.py), and this table holds a copy in memory.
Rewriting the row on every renewal would be slow, so each flush to disk saves the recent renewals
together in one record. After a crash, renewals since the last flush are replayed from the log.
"""

from collections import Counter
from collections.abc import Iterable, Mapping
from heapq import heappop, heappush, heapreplace
from itertools import islice
from typing import Any

from msgspec import Struct, msgpack
from msgspec.structs import replace

from ...messages.history import KeyRange
from ..shares import Shares
from .index import LEASES, number_in
from .keyspace import Keyspace

UNSAVED_RENEWALS_MAX = 20_000
"""The most renewals that are saved with the state's metadata rather than in the index database.

Beyond this number, the oldest renewals are moved to the index database.
"""

LEASES_BYTES_MAX = 268_435_456
"""The limit on the memory of all leases, which their owners share."""

LEASE_BYTES = 256
"""The memory that one lease needs, not counting its `ranges`."""

PinnedLease = tuple[int, int]
"""A lease ID and its pin; see kv/commands/pins.py."""


class LeaseState(Struct, array_like=True, frozen=True, gc=False):
    """The state of one lease."""

    ttl_ms: int
    renewed_ms: int
    owner: bytes | None  # the user who granted it
    pin: int = 0
    ranges: tuple[tuple[bytes, bytes, bytes], ...] = ()  # per sharded space: its first and last key
    replaces: tuple[PinnedLease, ...] = ()  # the earlier leases whose sharded keys it inherits

    @property
    def size(self) -> int:
        """Its approximate memory use."""
        range_sizes = [LEASE_BYTES + len(first) + len(last) for _, first, last in self.ranges]
        return LEASE_BYTES + sum(range_sizes)


def encode_lease(lease: LeaseState) -> bytes:
    """Serialize a lease for storage in the internal index of leases and TTLs."""
    return msgpack.encode(lease if lease.pin else (lease.ttl_ms, lease.renewed_ms, lease.owner))


_decode_lease = msgpack.Decoder(LeaseState).decode

NO_LEASES = ()
"""The serialized form of a new, empty lease table."""


class LeaseTable:
    """All committed leases, by ID.

    Times are on the replicated clock, which advances by the elapsed time in each log entry.

    Args:
        index: The internal keyspace in which the leases are stored.
        dump: The result of `dump()` to restore, or None to start empty.

    Attributes:
        last_id: The next allocated ID is above this one. IDs that clients choose do not move it.
        successors: The current ID and pin of each pinned lease that was replaced.
        owned: The number of leases that each user has granted.
        shares: The memory of those leases.
    """

    def __init__(self, index: Keyspace, dump: tuple[Any, ...] | None = None) -> None:
        self.last_id: int
        self._unsaved: dict[int, int]  # from lease ID to the time of renewal, oldest first
        self._all_renewed_ms, self.last_id, self._unsaved = dump or (0, 0, {})
        self._leases: dict[int, LeaseState] = {}
        rest: KeyRange | None = LEASES
        while rest is not None:
            rows, rest, _ = index.scan(*rest)
            for key, _, _, _, value, _ in rows:
                lease = number_in(key)
                state = _decode_lease(value)
                renewed_ms = self._unsaved.get(lease, state.renewed_ms)
                self._leases[lease] = replace(state, renewed_ms=renewed_ms)
        self._ended: list[PinnedLease] = []
        self.owned = Counter([state.owner for state in self._leases.values()])
        self.get = self._leases.get
        self.items = self._leases.items
        self.successors = {
            old: (lease, state.pin) for lease, state in self.items() for old in state.replaces
        }
        self.shares = Shares(LEASES_BYTES_MAX)
        for state in self._leases.values():
            self.shares.add(state.owner, state.size)
        self._scheduled = {lease: self.deadline(state) for lease, state in self._leases.items()}
        self._heap = sorted((deadline, lease) for lease, deadline in self._scheduled.items())

    def __len__(self) -> int:
        return len(self._leases)

    @property
    def next_expiry_ms(self) -> int | None:
        """The earliest time at which a lease may expire, or None if none is scheduled."""
        return self._heap[0][0] if self._heap else None

    def deadline(self, state: LeaseState) -> int:
        """Return the time at which a lease expires unless it is renewed."""
        deadline: int = max(state.renewed_ms, self._all_renewed_ms) + state.ttl_ms
        return deadline

    def commit(self, changes: Mapping[int, LeaseState | None], last_id: int) -> None:
        """Apply a transaction's lease grants, renewals and revocations to the table.

        `changes` maps each lease ID to its new state, or to None if the lease was revoked.
        """
        self.last_id = last_id
        for lease, state in changes.items():
            self._unsaved.pop(lease, None)
            if previous := self._leases.get(lease):
                self.owned[previous.owner] -= 1
                if previous.pin and (state is None or state.pin != previous.pin):
                    self._ended.append((lease, previous.pin))
                for old in previous.replaces:
                    self.successors.pop(old, None)
            self._recharge(previous, state)
            if state is None:
                self._leases.pop(lease, None)
                self._scheduled.pop(lease, None)
                continue
            self.owned[state.owner] += 1
            for old in state.replaces:
                self.successors[old] = lease, state.pin
            if previous:
                self._unsaved[lease] = state.renewed_ms
            self._leases[lease] = state
            # A later deadline is rescheduled by `next_expired`, when the earlier one arrives.
            deadline = self.deadline(state)
            if deadline < self._scheduled.get(lease, deadline + 1):
                self._scheduled[lease] = deadline
                heappush(self._heap, (deadline, lease))
        if len(self._heap) > 2 * len(self._scheduled) + 1_000:  # mostly revoked leases
            self._heap = sorted((due, lease) for lease, due in self._scheduled.items())

    def _recharge(self, old: LeaseState | None, new: LeaseState | None) -> None:
        if old and new and old.ranges == new.ranges and old.owner == new.owner:
            return  # a renewal
        if old:
            self.shares.add(old.owner, -old.size)
        if new:
            self.shares.add(new.owner, new.size)

    def renew(self, leases: Iterable[int], now_ms: int) -> None:
        """Restart the TTLs of these leases. Those that no longer exist are ignored."""
        states = {lease: state for lease in leases if (state := self.get(lease))}
        renewed = {lease: replace(old, renewed_ms=now_ms) for lease, old in states.items()}
        self.commit(renewed, self.last_id)

    def take_ended(self) -> list[PinnedLease]:
        """Return the pinned leases that have ended since the last call."""
        ended = self._ended
        self._ended = []
        return ended

    def take_unsaved(self, limit: int) -> dict[int, LeaseState]:
        """Return up to `limit` renewed leases for the caller to store, and mark them as stored.

        Renewals are normally saved as part of the state machine's metadata. This method handles the
        overflow, so it returns nothing unless more than `UNSAVED_RENEWALS_MAX` leases are waiting
        to be stored individually.
        """
        if len(self._unsaved) <= UNSAVED_RENEWALS_MAX:
            return {}
        oldest = {lease: self._leases[lease] for lease in islice(self._unsaved, limit)}
        for lease in oldest:
            del self._unsaved[lease]
        return oldest

    def renew_all(self, now_ms: int) -> None:
        """Restart the TTL of every lease.

        A new leader does this, because clients could not renew their leases during the election.
        """
        self._all_renewed_ms = now_ms

    def next_expired(self, now_ms: int) -> int | None:
        """Return the ID of the expired lease with the earliest deadline, or None."""
        heap = self._heap
        while heap and heap[0][0] <= now_ms:
            scheduled, lease = heap[0]
            if self._scheduled.get(lease) != scheduled:
                heappop(heap)  # it was revoked, and perhaps granted again
                continue
            deadline = self._scheduled[lease] = self.deadline(self._leases[lease])
            if deadline == scheduled:
                return lease
            # The lease was renewed, so requeue it under its new deadline. Leases thus expire in the
            # same order on every replica, including one that rebuilt its heap after a restart.
            heapreplace(heap, (deadline, lease))
        return None

    def dump(self) -> tuple[Any, ...]:
        """Return the lease metadata that is saved when the state machine is flushed to disk.

        The tuple holds the time when a new leader last restarted all TTLs, the last lease ID, and a
        dict from lease ID to renewal time for renewals that are not yet in the lease's own row.
        """
        return self._all_renewed_ms, self.last_id, self._unsaved
