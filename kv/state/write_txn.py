"""What a write command runs against."""

from ...messages.access import READ
from ...messages.backup_list import with_backup
from ...messages.errors import ErrorCode
from ...messages.meta import DEFAULT_SPACE
from ..commands.command import Rejected
from . import index
from .admin_writer import AdminWriter
from .imports import Importer
from .key_writer import BaseTxn
from .lease_writer import LeaseWriter
from .leases import LeaseState


class WriteTxn(BaseTxn):
    """The transaction of one write. It implements `Txn` in kv/commands/command.py."""

    _leases: LeaseWriter | None = None

    def leases(self) -> LeaseWriter:
        if self._leases is None:
            self.check_open()
            self._leases = LeaseWriter(self)
            self.defer(self._leases.commit)
        return self._leases

    def admin(self) -> AdminWriter:
        if self.guard is not None:
            raise Rejected(ErrorCode.PERMISSION_DENIED)
        return AdminWriter(self, Importer(self))

    def remember_backup(self, backup_id: int, time_ms: int) -> None:
        self._check_may_back_up()
        self.check_open()
        backups = with_backup(self.backup_list(), backup_id, time_ms)
        self.charge_rewrite(len(backups))
        self.write_index(index.BACKUP_LIST, backups)

    def record_backup(self, time_ms: int) -> None:
        self._check_may_back_up()
        self.catalog = self.catalog._replace(backups=self.backups._replace(backup_time_ms=time_ms))

    def _check_may_back_up(self) -> None:
        if self.guard is not None:
            self.guard.check(READ, DEFAULT_SPACE.name, b"", b"")

    def lease(self, lease: int) -> LeaseState | None:
        if self._leases is not None and lease in self._leases.changes:
            return self._leases.changes[lease]
        return self.machine.leases.get(lease)

    def check_may_attach(self, lease: int) -> None:
        self.leases().check_may_attach(lease)
