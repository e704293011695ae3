"""Commands for backups, restores and recoveries."""

from typing import NamedTuple

from ...messages.access import READ
from ...messages.backup_list import ENTRY, BackupList
from ...messages.errors import ErrorCode
from ...messages.meta import BackupRecord
from .command import Bound, Rejected, Sliced, SpaceName, Txn, View
from .internal import InternalTxn
from .spec import Access, Cost, Kind, Scope, always, declare

SKIP_MAX = 2**53
"""The most revisions or IDs that a recovery may skip on request."""

BARRIER_GAP_MS = 500
"""For how long a region refuses new barriers after one has delayed a transaction."""


class RegionCut(NamedTuple):
    """A region's key range, and its revision and clock in a backup."""

    start: bytes
    end: bytes
    revision: int
    clock_ms: int


@declare(
    76,
    Kind.READ,
    Scope.RANGE,
    reads_live_state=False,
    cost=Cost.HEAVY,
    on_full_disk=True,
    reads_history=True,
    pays_for_range=True,
    decode_result=lambda rows: tuple(map(RegionCut._make, rows)),
)
class Cut(NamedTuple):
    """Return a `RegionCut` for each region of a range, and retain the revisions.

    In a transaction, it is a *barrier*: the revisions include all or nothing of every transaction
    across regions. It delays only those transactions, and no other write.
    """

    start: Bound
    end: Bound
    revision: int = 0  # if not 0, only retain this revision, for as long as a scan would
    offset: int = 0
    space: SpaceName = None

    @property
    def accesses(self) -> tuple[Access, ...]:
        """Whatever its range, it pauses the transactions on all keys."""
        return (Access(READ, self.space, (b"", b"")),)

    def apply(self, view: View) -> tuple[RegionCut]:
        keys = view.keys(self.space)
        view.authorize(self)
        # This checks that the revision is still readable.
        keys.scan((self.start, self.end), self.revision, self.offset, values=False, limit=1)
        revision = self.revision or keys.revision
        keys.retain(revision)
        return (RegionCut(self.start, self.end, revision, view.now_ms),)


@declare(101, Kind.READ, Scope.CLUSTER, reads_live_state=True, on_full_disk=True)
class GetBackupList(NamedTuple):
    """Return the `BackupList` of the backups from which the cluster descends (decision 0095)."""

    def apply(self, view: View) -> BackupList:
        return view.backup_list()


@declare(102, Kind.WRITE, Scope.CLUSTER, cost=Cost.HEAVY, on_full_disk=True, is_nestable=False)
class RememberBackup(NamedTuple):
    """Add a backup to the cluster's list. It has taken its cut, but may still fail.

    The caller needs read access to all keys in the default keyspace, as for taking a backup.
    """

    backup_id: int
    time_ms: int

    def apply(self, txn: Txn) -> bool:
        txn.remember_backup(*self)
        return True


@declare(103, Kind.WRITE, Scope.CLUSTER, cost=Cost.HEAVY, needs_admin=True, is_nestable=False)
class RestoreBackupList(NamedTuple):
    """Replace the cluster's list of backups, as a part of a restore."""

    backups: BackupList

    def apply(self, txn: Txn) -> bool:
        admin = txn.admin()
        if len(self.backups) % ENTRY.size:
            raise Rejected(ErrorCode.BAD_REQUEST)
        admin.set_backup_list(self.backups)
        return True


@declare(44, Kind.WRITE, Scope.CLUSTER, on_full_disk=True, audit=("backup.create",))
class RecordBackup(NamedTuple):
    """Record when the latest successful backup was started, in Unix milliseconds.

    The caller needs read access to all keys in the default keyspace, as for taking a backup.
    """

    time_ms: int

    def apply(self, txn: Txn) -> bool:
        txn.record_backup(self.time_ms)
        return True


@declare(
    45,
    Kind.WRITE,
    Scope.CLUSTER,
    needs_admin=True,
    audit=("backup.restore", "revision", "is_finished"),
)
class RecordRestore(NamedTuple):
    """Record that a restore has finished, which opens the cluster, or that a merge has begun.

    `fingerprint` identifies the backup. `revision` is the revision at which the restore began or,
    if `is_finished` is set, finished. New sharded spaces start from it, so it is given on their
    clock (decision 0095).
    """

    fingerprint: int
    revision: int
    is_finished: int

    def apply(self, txn: Txn) -> bool:
        txn.admin().record_restore(*self)
        return True


@declare(
    98,
    Kind.WRITE,
    Scope.CLUSTER,
    needs_admin=True,
    audit=("backup.restore", "revision", "is_finished"),
)
class BeginRestore(NamedTuple):
    """Close an empty cluster to all sessions but those of a restore, until `RecordRestore`.

    The fields are those of `RecordRestore`. Returns False if this restore has already begun. Fails
    with NOT_EMPTY if the cluster has keys or spaces, and with IMPORTING if it is closed for other
    work. The fingerprint 0 closes a new cluster for whichever restore begins first.
    """

    fingerprint: int
    revision: int
    unused: int = 0  # existing logs have this field

    @property
    def is_finished(self) -> int:
        """For the audit log, which has the same fields for the start and the end."""
        return 0

    def apply(self, txn: Txn) -> bool:
        return txn.admin().begin_restore(self.fingerprint, self.revision)


@declare(90, Kind.WRITE, Scope.CLUSTER, adds_data=True, needs_admin=True)
class RestoreLease(NamedTuple):
    """Create a lease of a backup under the new ID `lease`, or restart it with this TTL.

    If the cluster still has the `original` lease, its holder loses it.
    """

    lease: int
    ttl_ms: int
    original: int = 0

    def apply(self, txn: Txn) -> Sliced[bool]:
        txn.admin()
        if not self.lease:
            raise Rejected(ErrorCode.BAD_REQUEST)
        yield from txn.leases().reissue(self.original)
        txn.leases().restore(self.lease, self.ttl_ms)
        return True


@declare(91, Kind.WRITE, Scope.CLUSTER, needs_admin=True, is_internal=always)
class SkipIds(NamedTuple):
    """Skip the lease IDs, epochs and revisions of sharded spaces that lost writes may have used."""

    amount: int

    def apply(self, txn: Txn) -> bool:
        if self.amount > SKIP_MAX:
            raise Rejected(ErrorCode.FUTURE_REVISION, SKIP_MAX)
        txn.admin().skip_ids(self.amount)
        return True


@declare(92, Kind.WRITE, Scope.CLUSTER, cost=Cost.HEAVY, needs_admin=True)
class ReissueLeases(NamedTuple):
    """Give every lease a new ID. A lost write may have ended it, and made another client owner."""

    def apply(self, txn: InternalTxn) -> Sliced[bool]:
        txn.admin()
        for lease in sorted(lease for lease, _ in txn.machine.leases.items()):
            yield from txn.leases().reissue(lease, recreate_keys=True)
        return True


@declare(
    46,
    Kind.READ,
    Scope.CLUSTER,
    reads_live_state=False,
    on_full_disk=True,
    decode_result=lambda row: BackupRecord(*row),
)
class GetBackupRecord(NamedTuple):
    """Return when the cluster was last backed up, and the progress of the last restore."""

    def apply(self, view: View) -> BackupRecord:
        return view.backups
