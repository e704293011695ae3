"""Lease commands. When a lease expires or is revoked, the keys attached to it are deleted."""

from typing import Any, NamedTuple

from .command import Bound, Sliced, Txn, View
from .put import NO_HEADROOM
from .spec import Cost, Kind, Scope, always, declare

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


@declare(26, Kind.READ, Scope.CLUSTER, cost=Cost.HEAVY, on_full_disk=True)
class TimeToLive(NamedTuple):
    """Return a lease's TTL and one page of its keys, or None if the lease does not exist.

    The result is (granted ms, remaining ms, keys, cursor). Each key is a (space, key) pair. The
    cursor is the `(space_id, start)` to pass for the next page, or () after the last page. With
    ALL_KEYS, the last page has the lease's `View.lease_ranges` as a fifth element, if any.
    """

    lease: int
    with_keys: int = ALL_KEYS
    space_id: int = 0
    start: Bound = Bound(b"")

    def apply(self, view: View) -> Sliced[tuple[Any, ...] | None]:
        lease, with_keys, space_id, start = self
        times = view.lease_times(lease)
        if times is None or not with_keys:
            return times and (*times, (), ())
        attachments = yield from view.lease_keys(lease, (space_id, start), PAGE_KEYS + 1)
        view.steps += len(attachments)
        names = {space.id: name for name, space in view.spaces.items()}
        keys: list[tuple[bytes, bytes]] = []
        size = 0
        for count, (space_id, key) in enumerate(attachments):
            if count == PAGE_KEYS or size >= PAGE_BYTES:
                return *times, tuple(keys), (space_id, key)
            if space_id in names:  # otherwise its space was dropped
                keys.append((names[space_id], key))
                size += len(key)
        if with_keys == ALL_KEYS and (ranges := view.lease_ranges(lease)):
            return *times, tuple(keys), (), ranges
        return *times, tuple(keys), ()


@declare(27, Kind.READ, Scope.CLUSTER, cost=Cost.HEAVY, on_full_disk=True)
class ListLeases(NamedTuple):
    """Return the first PAGE_LEASES lease IDs above `after`, in ascending order."""

    after: int

    def apply(self, view: View) -> Sliced[LeaseIds]:
        leases = yield from view.lease_ids(self.after, PAGE_LEASES)
        view.steps += len(leases)
        return tuple(leases)
