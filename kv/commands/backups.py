"""Commands for backups, restores and recoveries."""

from typing import NamedTuple

from ...messages.errors import ErrorCode
from ...messages.meta import BackupRecord
from .command import Bound, Rejected, Sliced, SpaceName, Txn, View
from .internal import InternalTxn

SKIP_MAX = 2**53
"""The most revisions or IDs that a recovery may skip on request."""

BARRIER_GAP_MS = 500
"""For how long a region refuses new barriers after one has delayed a transaction."""


class Cut(NamedTuple):
    """Return `(start, end, revision, clock)` for each region of a range, and retain the revisions.

    In a transaction, it is a *barrier*: the revisions include all or nothing of every transaction
    across regions. It delays only those transactions, and no other write.
    """

    start: Bound
    end: Bound
    revision: int = 0  # if not 0, only retain this revision, for as long as a scan would
    offset: int = 0
    space: SpaceName = None

    def apply(self, view: View) -> tuple[tuple[bytes, bytes, int, int]]:
        keys = view.keys(self.space)
        view.authorize(self)
        # This checks that the revision is still readable.
        keys.scan((self.start, self.end), self.revision, self.offset, values=False, limit=1)
        revision = self.revision or keys.revision
        keys.retain(revision)
        return ((self.start, self.end, revision, view.now_ms),)


class RecordBackup(NamedTuple):
    """Record when the latest successful backup was started, in Unix milliseconds.

    The caller needs read access to all keys in the default keyspace, as for taking a backup.
    """

    time_ms: int

    def apply(self, txn: Txn) -> bool:
        txn.record_backup(self.time_ms)
        return True


class RecordRestore(NamedTuple):
    """Record that a restore has begun or finished, so that an interrupted one can be resumed.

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


class SkipIds(NamedTuple):
    """Skip the lease IDs, epochs and revisions of sharded spaces that lost writes may have used."""

    amount: int

    def apply(self, txn: Txn) -> bool:
        if self.amount > SKIP_MAX:
            raise Rejected(ErrorCode.FUTURE_REVISION, SKIP_MAX)
        txn.admin().skip_ids(self.amount)
        return True


class ReissueLeases(NamedTuple):
    """Give every lease a new ID. A lost write may have ended it, and made another client owner."""

    def apply(self, txn: InternalTxn) -> Sliced[bool]:
        txn.admin()
        for lease in sorted(lease for lease, _ in txn.machine.leases.items()):
            yield from txn.leases().reissue(lease, recreate_keys=True)
        return True


class GetBackupRecord(NamedTuple):
    """Return when the cluster was last backed up, and the progress of the last restore."""

    def apply(self, view: View) -> BackupRecord:
        return view.backups
