"""Backups, restores, imports and recoveries."""

# mypy: disable-error-code="arg-type"

from kvorum.kv.commands.alarms import SetAlarm
from kvorum.kv.commands.audit import RecordRecovery
from kvorum.kv.commands.backups import (
    SKIP_MAX,
    BeginRestore,
    GetBackupList,
    RecordBackup,
    RecordRestore,
    RememberBackup,
    RestoreBackupList,
    RestoreLease,
    SkipIds,
)
from kvorum.kv.commands.compact import REVISION_MAX, RaiseRevision
from kvorum.kv.commands.delete import Delete
from kvorum.kv.commands.imports import (
    BeginImport,
    FinishImport,
    ImportEvent,
    ImportKey,
    ImportLease,
)
from kvorum.kv.commands.leases import Grant, ListLeases, Revoke, TimeToLive
from kvorum.kv.commands.noop import Noop
from kvorum.kv.commands.put import Put
from kvorum.kv.commands.regions import DropRegion
from kvorum.kv.commands.spaces import CreateSpace, DropSpace
from kvorum.kv.commands.transaction import VERSION, Transaction
from kvorum.messages.access import ADMIN, USERS, Permission
from kvorum.messages.backup_list import ENTRY, LATEST_MAX
from kvorum.messages.errors import ErrorCode
from kvorum.messages.meta import NOSPACE, RESTORE_SESSION_BITS
from tests.formats.effects.recorder import Client, Log
from tests.formats.effects.scripts.common import (
    EQUAL,
    MUCH,
    SHARDED,
    add_users,
    atomically,
    compare,
    put_expiring,
    put_leased,
    sharded_space,
)

CLOSED, BAD = ErrorCode.IMPORTING, ErrorCode.BAD_REQUEST
PUT = Put(b"k", b"v")
KEPT_OUT = (
    *(PUT, Grant(0, 5), atomically(ListLeases(0)), atomically(TimeToLive(1)), RaiseRevision(MUCH)),
    *(CreateSpace(b"s", 1, 1), sharded_space(), RememberBackup(1, 2), RestoreBackupList(b"")),
    *(RecordRestore(1, 2, 1), BeginRestore(99, 1), BeginImport(99, MUCH)),
)
"""The writes that a closed cluster refuses."""


def list_of_backups(log: Log) -> None:
    client = log.connect()
    client.do(RememberBackup(1, 10), RememberBackup(2, 20), RecordBackup(20), RecordBackup(10))
    client.do(atomically(GetBackupList()), RecordRestore(5, 6, 0), RestoreBackupList(b""))
    client.expect(BAD, RestoreBackupList(bytes(ENTRY.size + 1)))
    client.do(RestoreBackupList(ENTRY.pack(1, 2) + ENTRY.pack(3, 4) * (LATEST_MAX - 1)))
    client.do(RememberBackup(5, 6), RememberBackup(7, 8))


def restore(log: Log) -> None:
    operator = log.connect()
    add_users(operator, {b"admin": (Permission(ADMIN, None),)})
    operator.do(RecordBackup(77))
    check_needs_empty_cluster(operator, BeginRestore(7, 100))
    operator.do(Grant(1, 10), put_expiring(b"k", 10, USERS))
    log.propose(BeginRestore(0, 0))
    operator.expect(CLOSED, PUT)
    restorer = log.connect(None, (7 << RESTORE_SESSION_BITS) + 1)
    restorer.do(BeginRestore(7, 100), BeginRestore(7, 200))
    operator.expect(CLOSED, *KEPT_OUT, DropSpace(b"s"))
    to_users = Put(b"k", b"w", USERS), CreateSpace(USERS, 1, 1)
    log.connect(b"ann").expect(CLOSED, *to_users)
    log.connect(b"admin").do(*to_users)
    restorer.do(*to_users, RaiseRevision(100), PUT, RestoreLease(2, 10), DropSpace(b"s"))
    restorer.do(sharded_space(revision=50), sharded_space(b"later", revision=500))
    log.wait(20)
    restorer.do(RecordRestore(7, 1_000, 1))
    log.wait(0)

    # An attempt that was suspended must not undo what clients have written since.
    again = BeginRestore(7, 100)
    conditional = Transaction((compare(b"k", VERSION, EQUAL, 0),), (again,), ())
    for write in PUT, Noop(), again, atomically(again, PUT), atomically(PUT, again), conditional:
        restorer.attempt(write)
    restorer.expect(ErrorCode.NOT_EMPTY, atomically())
    restorer.attempt(Noop(), PUT)
    operator.do(PUT, sharded_space(b"afterwards"))


def check_needs_empty_cluster(operator: Client, begin: BeginRestore | BeginImport) -> None:
    for fill, *empty in (
        (PUT, Delete(b"k")),
        (CreateSpace(b"s", 1, 1), DropSpace(b"s")),
        (sharded_space(), DropSpace(SHARDED), DropRegion(1)),
    ):
        operator.do(fill)
        operator.expect(ErrorCode.NOT_EMPTY, begin)
        operator.do(*empty)


def import_into_a_used_cluster(log: Log) -> None:
    client = log.connect()
    key = ImportKey(b"a", 3, 100, 2, b"v", 0)
    client.expect(BAD, ImportLease(1, 5), key, ImportEvent(b"a", 0), FinishImport())
    check_needs_empty_cluster(client, BeginImport(7, 100))
    client.do(Grant(1, 5), CreateSpace(USERS, 1, 1), RecordBackup(77))
    client.expect(ErrorCode.NOT_EMPTY, BeginImport(7, 100))
    client.do(Revoke(1))
    client.expect(ErrorCode.NOT_EMPTY, BeginImport(7, log.machine.revision), BeginImport(7, 1))
    client.expect(ErrorCode.FUTURE_REVISION, BeginImport(7, REVISION_MAX + 1))
    client.attempt(BeginImport(7, 100), full=ErrorCode.DISK_FULL)
    client.do(BeginImport(7, 100), DropSpace(b"s"), Put(b"k", b"v", USERS))
    client.expect(CLOSED, BeginImport(7, 101), BeginImport(8, 100), *KEPT_OUT)

    client.expect(BAD, ImportLease(0, 5), ImportLease(5, 0))
    client.do(ImportLease(5, 50), ImportLease(5, 60), key, key._replace(value=b"other"))
    for revisions in (0, 1, 1), (3, 2, 1), (3, 101, 1), (3, 3, 0), (3, 3, 2**62):
        client.expect(BAD, ImportKey(b"b", *revisions, b"v", 0))
    client.expect(ErrorCode.LEASE_NOT_FOUND, ImportKey(b"b", 1, 1, 1, b"v", 6))
    client.do(ImportKey(b"b", 99, 99, 2**62 - 1, b"v", 5), SetAlarm(NOSPACE, 0, 1))
    more = ImportLease(6, 5), key._replace(key=b"c"), ImportEvent(b"a", 0)
    client.expect(ErrorCode.QUOTA_EXCEEDED, *more)
    client.do(SetAlarm(NOSPACE, 0, 0))
    client.expect(BAD, ImportEvent(b"b", 0), ImportEvent(b"a", 1))
    client.do(ImportEvent(b"a", 0), ImportEvent(b"a", 0), ImportEvent(b"deleted", 1))
    client.expect(BAD, key._replace(key=b"c"))
    log.wait(100)
    client.do(FinishImport(2), put_leased(b"c", 5), Grant(0, MUCH))
    log.wait(49, 1)


def imports_without_events(log: Log) -> None:
    """The events of the imported revision are kept only if they are known to be complete."""
    client = log.connect()
    client.do(BeginImport(1, 1), FinishImport())
    client.do(BeginImport(2, 2), FinishImport())
    client.do(BeginImport(3, 3), ImportEvent(b"k", 0), FinishImport(2))
    client.do(BeginImport(4, 4), ImportEvent(b"k", 0), FinishImport(1))
    client.do(BeginImport(5, REVISION_MAX), FinishImport())


def recovery(log: Log) -> None:
    client = log.connect()
    client.expect(ErrorCode.FUTURE_REVISION, SkipIds(SKIP_MAX + 1))
    client.do(PUT, SkipIds(1_000), Grant(0, 5), RecordRecovery(2), sharded_space())
    client.do(SkipIds(SKIP_MAX), Grant(0, 5), sharded_space(b"later"))


SCRIPTS = list_of_backups, restore, import_into_a_used_cluster, imports_without_events, recovery
