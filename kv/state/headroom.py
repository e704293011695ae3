"""What a full store still accepts, so that it can be emptied (decision 0094).

A write may replace data that it deletes. Beyond that it can only add a lease or a key of a lease,
whose bytes are *allocated* from the region's headroom until that lease or key is deleted. So the
data of a full region never grows by more than `HEADROOM_BYTES`.
"""

from collections import Counter
from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple

from ...messages.access import OPERATOR
from . import index

HEADROOM_BYTES = 2 * 2**20

LEASE_BYTES_MAX = 16_384
"""How much one lease and its keys may allocate."""

SESSION_SHARE = 16
"""A session may hold 1/16 of the remaining headroom, so that it always leaves some to others."""

OVERHEAD_BYTES = 256
"""What an allocation costs in addition to the bytes of its key and value."""

BRIEF_TTL_MS = 60_000
"""Leases with a longer TTL get only half of the headroom, unless the write also deletes a key."""

CLAIM_BYTES_MAX = 1_024
"""A lock or a claim needs at most this much. Larger leases also get only half."""

LeasedRows = Mapping[bytes, int | None]
"""The size of each lease and leased key that a write stored, by index row, or None if deleted."""

_EVERYONE = "all"


class Allocation(NamedTuple):
    """The headroom that one lease, or one key of a lease, has taken."""

    size: int
    lease: int
    session: int
    user: bytes | None

    @property
    def accounts(self) -> tuple[object, ...]:
        """Everything that the allocation counts against."""
        return _EVERYONE, ("lease", self.lease), ("session", self.session), ("user", self.user)


class Need(NamedTuple):
    """The headroom that a write needs."""

    allocations: dict[bytes, Allocation]  # by index row
    covers_growth: bool  # False if the write also adds data that may not use the headroom


class Headroom:
    """The replicated record of a region's allocations.

    Attributes:
        allocations: By the key of the index row that lists the lease or attaches the key.
        is_used: Whether, since the last NOSPACE alarm ended, a lease was granted that may use the
            headroom, or a write was let past an alarm.
    """

    def __init__(self, dump: tuple[Any, ...] = ()) -> None:
        self.is_used, allocations = dump or (False, ())
        self.allocations: dict[bytes, Allocation] = {}
        self._totals = Counter[object]()
        self.update((), {row: Allocation(*fields) for row, fields in allocations})

    def dump(self) -> tuple[Any, ...]:
        """Return the state as plain values, which the constructor accepts."""
        allocations = tuple(self.allocations.items())
        return (self.is_used, allocations) if self.is_used or allocations else ()

    def on_used(self) -> None:
        """Record that the region has clients that can use the headroom."""
        self.is_used = True

    def on_disarmed(self) -> None:
        """Record that no NOSPACE alarm is active."""
        self.is_used = False

    def need_of(self, growth: int, rows: LeasedRows, session: int, user: bytes | None) -> Need:
        """Return the allocations for a write that has added `growth` bytes of keys and values.

        A lease always needs one. Its keys need one only if the write has not deleted as much.
        """
        lease_allocations: dict[bytes, Allocation] = {}
        key_allocations: dict[bytes, Allocation] = {}
        for row, size in rows.items():
            is_key = index.space_in(row) is not None
            if is_key and row in self.allocations:
                # Deleting or replacing allocated bytes must not make room for permanent ones.
                growth += self.allocations[row].size
            if size is not None:
                allocations = key_allocations if is_key else lease_allocations
                allocations[row] = Allocation(size, index.number_in(row), session, user)
        if growth <= 0:
            return Need(lease_allocations, covers_growth=True)
        leased_bytes = sum(allocation.size for allocation in key_allocations.values())
        return Need(lease_allocations | key_allocations, covers_growth=growth <= leased_bytes)

    def allows(
        self, ended: Iterable[bytes], new: Mapping[bytes, Allocation], *, is_brief: bool
    ) -> bool:
        """Return whether a write may free the rows `ended`, and make the allocations `new`."""
        freed = [self.allocations[row] for row in ended if row in self.allocations]
        added = _costs(new.values())
        added.subtract(_costs(freed))

        def used_afterwards(account: object) -> int:
            return self._totals[account] + added[account]

        for allocation in new.values():
            everyone, lease, session, user = allocation.accounts
            is_claim = is_brief and used_afterwards(lease) <= CLAIM_BYTES_MAX
            capacity = HEADROOM_BYTES if is_claim else HEADROOM_BYTES // 2
            left = capacity - used_afterwards(everyone)
            limits = {lease: LEASE_BYTES_MAX, session: left // SESSION_SHARE}
            if allocation.user not in (None, OPERATOR):
                limits[user] = left
            for account, limit in limits.items():
                if added[account] > 0 and used_afterwards(account) > limit:
                    return False
        return True

    def update(self, ended: Iterable[bytes], new: Mapping[bytes, Allocation]) -> None:
        """Free the allocations of the rows `ended`, if they have any, and record `new` ones."""
        freed = [self.allocations.pop(row) for row in ended if row in self.allocations]
        for account, cost in _costs(freed).items():
            self._totals[account] -= cost
            if not self._totals[account]:
                del self._totals[account]
        self.allocations.update(new)
        self._totals.update(_costs(new.values()))


def _costs(allocations: Iterable[Allocation]) -> Counter[object]:
    costs = Counter[object]()
    for allocation in allocations:
        for account in allocation.accounts:
            costs[account] += allocation.size + OVERHEAD_BYTES
    return costs
