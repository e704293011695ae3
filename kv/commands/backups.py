"""Commands that record backups and restores. They do not change any key or the revision."""

from typing import NamedTuple

from ...messages.meta import BackupRecord
from .command import Txn, View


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
