"""The changes that only an administrator's write can make."""

from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial

from ...messages.access import USERS
from ...messages.backup_list import BackupList
from ...messages.errors import ErrorCode
from ...messages.meta import DEFAULT_SPACE, Alarm, BackupRecord, ClosedBy
from ...messages.regions import ShardedSpace
from ..commands.command import Rejected
from ..commands.compact import REVISION_MAX
from . import index
from .imports import Importer
from .key_writer import BaseTxn
from .members import MemberEditor
from .sharded.region_catalog import CatalogEditor


class AdminWriter:
    """Performs a transaction's administrative operations, such as creating a keyspace."""

    def __init__(self, txn: BaseTxn, importer: Importer) -> None:
        self._txn = txn
        self._machine = txn.machine
        self._importer = importer

    def importer(self) -> Importer:
        return self._importer

    def create_space(self, name: bytes, history: int, value_bytes_max: int) -> bool:
        txn = self._txn
        if name == USERS:
            txn.check_users_open()
            # It cannot be dropped, so a low limit would keep all users out for ever.
            value_bytes_max = DEFAULT_SPACE.value_bytes_max
        else:
            txn.check_open()
        if name in txn.catalog.spaces or name in txn.regions.spaces:
            return False
        revision = (txn.users_revision if name == USERS else txn.revision) + 1
        reserved = txn.dropped_databases  # these still hold keys until the transaction commits
        txn.update_catalog(
            txn.catalog.with_space(name, revision, history, value_bytes_max, reserved)
        )
        txn.on_space_changed(txn.catalog.spaces[name])
        return True

    def create_sharded_space(self, space: ShardedSpace, revision_min: int) -> bool:
        self._txn.check_open()
        if space.name == USERS:
            raise Rejected(ErrorCode.PERMISSION_DENIED)
        if space.name in self._txn.catalog.spaces or space.name in self._txn.regions.spaces:
            return False
        value_bytes_max = min(space.value_bytes_max, DEFAULT_SPACE.value_bytes_max)
        with self.edit_regions() as catalog:
            catalog.create_space(
                space._replace(value_bytes_max=value_bytes_max),
                revision_min,
                restore_revision=self._txn.backups.restore_revision,
                cluster_revision=self._txn.revision,
            )
        return True

    @contextmanager
    def edit_regions(self) -> Iterator[CatalogEditor]:
        reserved = self._txn.catalog.reserved_servers(self._txn.now_ms)
        leaving = [node for node, member in self._txn.catalog.members.items() if member is None]
        editor = CatalogEditor(
            self._txn.regions, self._machine.membership, reserved, leaving, self._txn.catalog.spaces
        )
        yield editor
        self._txn.update_catalog(self._txn.catalog._replace(regions=editor.catalog))

    def seal(self) -> None:
        if self._machine.shard is None:
            raise Rejected(ErrorCode.WRONG_REGION)
        self._txn.defer(self._machine.seal)

    def drop_space(self, name: bytes) -> bool:
        if self._txn.backups.is_restoring:  # an import creates no spaces
            self._txn.check_open()
        space = self._txn.catalog.spaces.get(name)
        if space is None:
            with self.edit_regions() as catalog:
                return catalog.drop_space(name)
        self._txn.update_catalog(self._txn.catalog.without_space(name))
        self._txn.on_space_changed(space)
        self._txn.clear_on_commit(space.database)
        return True

    def compact(self, revision: int) -> None:
        if revision <= self._machine.retention.compacted:
            raise Rejected(ErrorCode.COMPACTED, self._machine.retention.compacted)
        if revision > self._txn.revision:
            raise Rejected(ErrorCode.FUTURE_REVISION, self._txn.revision)
        # The events of `revision` keep the values that it deleted, which must not block recovery.
        keep_events = not self._txn.catalog.is_out_of_space
        self._txn.defer(partial(self._machine.retention.compact, revision, keep_events=keep_events))

    def raise_revision(self, revision: int) -> bool:
        self._txn.check_open()
        if revision > REVISION_MAX:
            raise Rejected(ErrorCode.FUTURE_REVISION, REVISION_MAX)
        if revision <= self._txn.revision:
            return False
        self._txn.defer(partial(self._machine.raise_revision, revision))
        return True

    @contextmanager
    def edit_members(self) -> Iterator[MemberEditor]:
        voters = self._machine.settings.voters
        peer_flags = self._machine.settings.peer_flags
        editor = MemberEditor(
            self._txn.catalog, self._machine.membership, voters, peer_flags, self._txn.now_ms
        )
        yield editor
        self._txn.update_catalog(editor.catalog)

    def set_zone(self, node: int, zone: str) -> None:
        self._txn.update_catalog(self._txn.catalog.with_zone(node, zone))

    def transfer_leadership(self, node: int) -> None:
        self._txn.defer(partial(self._machine.request_leader_transfer, node))

    def record_restore(self, fingerprint: int, revision: int, is_finished: int) -> None:
        self._txn.check_open()
        record = BackupRecord(self._txn.backups.backup_time_ms, fingerprint, revision, is_finished)
        self._txn.update_catalog(self._txn.catalog._replace(backups=record))

    def begin_restore(self, fingerprint: int, revision: int) -> bool:
        txn = self._txn
        if txn.backups.is_restoring and txn.backups.restore_fingerprint == fingerprint:
            return False
        awaits_any_backup = txn.backups.is_restoring and not txn.backups.restore_fingerprint
        if txn.backups.closed_by and not awaits_any_backup:
            raise Rejected(ErrorCode.IMPORTING)
        spaces = {*txn.catalog.spaces, *txn.regions.spaces} - {DEFAULT_SPACE.name, USERS}
        if spaces or self._machine.keyspaces[DEFAULT_SPACE.database].live_keys:
            raise Rejected(ErrorCode.NOT_EMPTY)
        record = BackupRecord(
            txn.backups.backup_time_ms, fingerprint, revision, closed_by=ClosedBy.RESTORE
        )
        txn.update_catalog(txn.catalog._replace(backups=record))
        return True

    def set_backup_list(self, backups: BackupList) -> None:
        self._txn.check_open()
        self._txn.write_index(index.BACKUP_LIST, backups)

    def skip_ids(self, count: int) -> None:
        txn = self._txn
        txn.defer(partial(self._machine.skip_ids, count))
        self.record_restore(0, txn.revision, is_finished=1)  # new sharded spaces start from it
        if txn.regions.version:
            with self.edit_regions() as catalog:
                catalog.skip_revisions(count)

    def set_alarm(self, alarm: Alarm, *, active: bool) -> bool:
        catalog = self._txn.catalog
        self._txn.update_catalog(catalog.with_alarm(alarm, active=active))
        if not self._txn.catalog.is_out_of_space:
            self._txn.defer(self._machine.headroom.on_disarmed)
        return (alarm in catalog.alarms) != active
