"""Commands that record backups and restores. They do not change any key or the revision."""

from typing import NamedTuple

from ...messages.meta import BackupRecord
from .command import Txn, View


class RecordBackup(NamedTuple):
    """Record when the latest successful backup was started, in Unix milliseconds.

    It needs the same permission as taking a backup: reading the whole default space.
    """

    time_ms: int

    def apply(self, txn: Txn) -> bool:
        txn.record_backup(self.time_ms)
        return True


class RecordRestore(NamedTuple):
    """Record which backup is being restored, and the revision at which that began or finished."""

    fingerprint: int
    revision: int
    is_finished: int

    def apply(self, txn: Txn) -> bool:
        txn.admin().record_restore(*self)
        return True


class GetBackupRecord(NamedTuple):
    """Return what RecordBackup and RecordRestore last recorded."""

    def apply(self, view: View) -> BackupRecord:
        return view.backups
