"""The list of a cluster's backups, in the state machine."""

from kvorum.kv.commands import encode
from kvorum.kv.commands.backups import (
    BeginRestore,
    GetBackupList,
    RememberBackup,
    RestoreBackupList,
)
from kvorum.messages.backup_list import LATEST_MAX, BackupList, times_by_id
from kvorum.messages.errors import ErrorCode
from tests.kv.state.conftest import execute, read


def remembered(machine):
    return times_by_id(read(machine, encode(GetBackupList())))


def test_a_full_list_keeps_its_first_entry_and_stays_out_of_every_flush(machine):
    revision, catalog = machine.revision, machine.catalog

    for backup_id in range(1, LATEST_MAX + 11):
        execute(machine, RememberBackup(backup_id, 1_000 + backup_id))

    assert list(remembered(machine)) == [1, *range(11, LATEST_MAX + 11)]
    assert (machine.revision, machine.catalog) == (revision, catalog)


def test_a_cluster_that_is_being_restored_remembers_no_backup(machine):
    execute(machine, BeginRestore(1, 1))

    (result,) = execute(machine, RememberBackup(1, 1))

    assert result.code == ErrorCode.IMPORTING


def test_a_malformed_list_replaces_nothing(machine):
    _, result = execute(machine, RememberBackup(5, 7), RestoreBackupList(BackupList(b"short")))

    assert result.code == ErrorCode.BAD_REQUEST
    assert remembered(machine) == {5: 7}
