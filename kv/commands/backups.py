"""Commands for backups and restores. They do not change any key or the revision."""

from typing import NamedTuple

from ...messages.meta import BackupRecord
from .command import Bound, SpaceName, Txn, View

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
        # This checks the user's permission, and that the revision is still readable.
        keys.scan((self.start, self.end), self.revision, self.offset, values=False, limit=1)
        keys.retain(revision := self.revision or keys.revision)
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
    if `is_finished` is set, finished.
    """

    fingerprint: int
    revision: int
    is_finished: int

    def apply(self, txn: Txn) -> bool:
        txn.admin().record_restore(*self)
        return True


class GetBackupRecord(NamedTuple):
    """Return when the cluster was last backed up, and the progress of the last restore."""

    def apply(self, view: View) -> BackupRecord:
        return view.backups
