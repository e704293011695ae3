"""Lease commands. When a lease expires or is revoked, the keys attached to it are deleted."""

from typing import NamedTuple, Self

from .command import Bound, Sliced, Txn, View
from .put import NO_HEADROOM
from .spec import Cost, Fields, Kind, Scope, always, declare

PAGE_LEASES = 1_000
"""The most lease IDs that one ListLeases returns."""

PAGE_KEYS, PAGE_BYTES = 1_000, 131_072
"""A TimeToLive response lists a lease's keys until it reaches this many keys or bytes."""

ALL_KEYS, UNSHARDED_KEYS = 1, 2
"""The values of `TimeToLive.with_keys`, besides 0."""

LeaseIds = tuple[int, ...]


@declare(
    8,
    Kind.WRITE,
    Scope.CLUSTER,
    adds_data=True,
    runs_while_paused=True,
    is_leased=always,
    refuses_headroom=lambda grant: bool(grant.options & NO_HEADROOM),
)
class Grant(NamedTuple):
    """Grant a lease and return its ID, or 0 if the requested ID is taken."""

    lease: int  # 0 allocates a new ID
    ttl_ms: int
    options: int = 0  # NO_HEADROOM

    def apply(self, txn: Txn) -> int:
        return txn.leases().grant(self.lease, self.ttl_ms)


@declare(9, Kind.WRITE, Scope.CLUSTER, on_full_disk=True, runs_while_paused=True)
class Renew(NamedTuple):
    """Renew leases. Returns the TTL of each in milliseconds, or 0 if it does not exist."""

    leases: LeaseIds

    def apply(self, txn: Txn) -> tuple[int, ...]:
        txn.steps += len(self.leases)
        return tuple(map(txn.leases().renew, self.leases))


@declare(
    18,
    Kind.WRITE,
    Scope.CLUSTER,
    cost=Cost.HEAVY,
    on_full_disk=True,
    makes_room=True,
    pays_for_keys=False,
)
class Revoke(NamedTuple):
    """Revoke a lease and delete its keys. Returns whether the lease existed."""

    lease: int

    def apply(self, txn: Txn) -> Sliced[bool]:
        return txn.leases().revoke(self.lease)


class LeaseCursor(NamedTuple):
    """Where a page of a lease's keys starts."""

    space_id: int
    start: bytes


class PinnedRange(NamedTuple):
    """A range of a sharded space in which a lease may have keys. `ListPinned` lists them."""

    space: bytes
    start: bytes
    end: bytes
    pin: int


class LeasePage(NamedTuple):
    """A lease's TTL, and one page of its keys."""

    ttl_ms: int
    remaining_ms: int
    keys: tuple[tuple[bytes, bytes], ...] = ()  # each with its space first
    next_page: LeaseCursor | None = None
    pinned: tuple[PinnedRange, ...] = ()  # only on the last page, and with ALL_KEYS

    def to_wire(self) -> Fields:
        fields = self.ttl_ms, self.remaining_ms, self.keys, self.next_page or ()
        return (*fields, self.pinned) if self.pinned else fields

    @classmethod
    def from_wire(cls, fields: Fields) -> Self:
        page = cls(*fields)
        return page._replace(
            next_page=LeaseCursor._make(page.next_page) if page.next_page else None,
            pinned=tuple(map(PinnedRange._make, page.pinned)),
        )


@declare(
    26,
    Kind.READ,
    Scope.CLUSTER,
    reads_live_state=True,
    cost=Cost.HEAVY,
    on_full_disk=True,
    decode_result=LeasePage.from_wire,
)
class TimeToLive(NamedTuple):
    """Return a `LeasePage`, or None if the lease does not exist."""

    lease: int
    with_keys: int = ALL_KEYS
    space_id: int = 0
    start: Bound = Bound(b"")

    def apply(self, view: View) -> Sliced[Fields | None]:
        lease, with_keys, space_id, start = self
        times = view.lease_times(lease)
        if times is None or not with_keys:
            return times and LeasePage(*times).to_wire()
        attachments = yield from view.lease_keys(lease, (space_id, start), PAGE_KEYS + 1)
        view.steps += len(attachments)
        names = {space.id: name for name, space in view.spaces.items()}
        keys: list[tuple[bytes, bytes]] = []
        size = 0
        for count, (space_id, key) in enumerate(attachments):
            if count == PAGE_KEYS or size >= PAGE_BYTES:
                return LeasePage(*times, tuple(keys), LeaseCursor(space_id, key)).to_wire()
            if space_id in names:  # otherwise its space was dropped
                keys.append((names[space_id], key))
                size += len(key)
        ranges = view.lease_ranges(lease) if with_keys == ALL_KEYS else ()
        pinned = tuple(map(PinnedRange._make, ranges))
        return LeasePage(*times, tuple(keys), pinned=pinned).to_wire()


@declare(27, Kind.READ, Scope.CLUSTER, reads_live_state=True, cost=Cost.HEAVY, on_full_disk=True)
class ListLeases(NamedTuple):
    """Return the first PAGE_LEASES lease IDs above `after`, in ascending order."""

    after: int

    def apply(self, view: View) -> Sliced[LeaseIds]:
        leases = yield from view.lease_ids(self.after, PAGE_LEASES)
        view.steps += len(leases)
        return tuple(leases)
