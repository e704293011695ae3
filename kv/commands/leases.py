"""Lease commands. When a lease expires or is revoked, the keys attached to it are deleted."""

from typing import NamedTuple

from .command import LeaseStatus, Txn, View

PAGE_LEASES = 1_000
"""The most lease IDs that one ListLeases returns."""

LEASES_PER_STEP = 10
"""Listing this many leases costs one step of work."""

LeaseIds = tuple[int, ...]


class Grant(NamedTuple):
    """Grant a lease and return its ID, or 0 if the requested ID is taken."""

    lease: int  # 0 allocates a new ID
    ttl_ms: int

    def apply(self, txn: Txn) -> int:
        return txn.leases().grant(self.lease, self.ttl_ms)


class Renew(NamedTuple):
    """Renew leases. Returns one byte per lease: 1 if it was renewed, 0 if it does not exist."""

    leases: LeaseIds

    def apply(self, txn: Txn) -> bytes:
        txn.steps += len(self.leases)
        return bytes(map(txn.leases().renew, self.leases))


class Revoke(NamedTuple):
    """Revoke a lease and delete its keys. Returns whether the lease existed."""

    lease: int

    def apply(self, txn: Txn) -> bool:
        return txn.leases().revoke(self.lease)


class TimeToLive(NamedTuple):
    """Return a lease's granted time, remaining time and keys, or None if it does not exist."""

    lease: int

    def apply(self, view: View) -> LeaseStatus | None:
        return view.time_to_live(self.lease)


class ListLeases(NamedTuple):
    """Return the first PAGE_LEASES lease IDs above `after`, in ascending order."""

    after: int

    def apply(self, view: View) -> LeaseIds:
        leases = list(view.lease_ids())
        view.steps += 1 + len(leases) // LEASES_PER_STEP
        return tuple(sorted(lease for lease in leases if lease > self.after)[:PAGE_LEASES])
