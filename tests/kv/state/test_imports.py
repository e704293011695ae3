"""The commands that import keys with their revisions."""

from contextlib import closing
from typing import Any

import pytest

from kvorum.kv.clerk import op
from kvorum.kv.clerk.op.admin import compact, raise_revision, record_restore
from kvorum.kv.clerk.op.requests import list_leases, read_changes
from kvorum.kv.commands import encode
from kvorum.kv.commands.backups import BeginRestore
from kvorum.kv.commands.command import Command, Key, Rejected, Value
from kvorum.kv.commands.imports import (
    BeginImport,
    FinishImport,
    HashImport,
    ImportEvent,
    ImportKey,
    ImportLease,
)
from kvorum.kv.state.machine import StateMachine
from kvorum.messages.access import AUTH_ENABLED, USERS
from kvorum.messages.errors import ErrorCode
from kvorum.messages.meta import INITIAL_REVISION, BackupRecord
from kvorum.messages.payload import SessionOpen
from kvorum.sim.nodes.store import SimulatedStore, StateDisk
from kvorum.storage.lmdb_env import open_environment
from kvorum.storage.state import StateStore
from tests.kv.conftest import rows_of
from tests.kv.state.conftest import FAR_FUTURE, INITIAL, apply, execute, put, read
from tests.storage.fakes import IDENTITY

BEGIN, LEASE = BeginImport(fingerprint=1, revision=100), ImportLease(5, 2_000)
KEYS = [ImportKey(Key(b"%d" % n), 2 + n, 100 - n, 3, Value(b"v" * 9 * n), 0) for n in range(8)]
LEASED = ImportKey(Key(b"leased"), 50, 50, 1, Value(b"v"), LEASE.lease)
EVENTS = [ImportEvent(Key(b"deleted"), 0), ImportEvent(KEYS[0].key, 1)]


def codes(machine, *commands: Command):
    return {result.code for result in execute(machine, *commands)}


def run(commands, *, restarts):
    """Execute commands, optionally with a flush and a restart after each."""
    disk = StateDisk()
    store = SimulatedStore(disk)
    machine = StateMachine(store.keyspaces, INITIAL, b"")
    apply(machine, SessionOpen(7, FAR_FUTURE))
    for command in commands:
        assert codes(machine, command) == {ErrorCode.OK}
        if restarts:
            store.freeze(machine.meta(), machine.applied, machine.retention.by_database())
            store.flush()
            disk.verify()
            store = SimulatedStore(disk)
            machine = StateMachine(store.keyspaces, machine.applied, disk.durable.meta)
    return machine


def test_a_repeated_import_gives_the_same_state_whenever_a_replica_restarts():
    history = [put(b"old", b"1"), op.delete("1").command]
    attempts = [BEGIN, LEASE, *KEYS[:3], BEGIN, LEASE, *KEYS, LEASED, FinishImport()]
    commands = [*history, *attempts, put(b"new", b"7"), op.revoke(LEASE.lease).command]

    steady, restarted = run(commands, restarts=False), run(commands, restarts=True)

    assert steady.meta() == restarted.meta()
    for machine in (steady, restarted):
        page = op.page(revision=100)
        items = page.returns(read(machine, encode(page.command))).items
        assert [item.value for item in items] == [each.value for each in (*KEYS, LEASED)]
        _, _, previous, _ = read(machine, encode(read_changes(after=100, previous=True).command))
        assert previous == (KEYS[7], LEASED)
    compacted = run([*commands, compact(102).command], restarts=True)
    assert rows_of(compacted.keyspaces[0]) == [*KEYS[:7], (b"7", 9, 101, 4, b"new", 0)]


@pytest.mark.parametrize("restarts", [False, True])
def test_a_watch_gets_the_events_of_the_imported_revision(restarts):
    attempts = [BEGIN, *KEYS, EVENTS[0], BEGIN, *KEYS, *EVENTS, FinishImport(2)]
    commands = [*attempts, put(b"a", b"0"), put(b"b", b"deleted")]
    later = (b"0", 2, 101, 4, b"a", 0), (b"deleted", 102, 102, 1, b"b", 0)

    machine = run(commands, restarts=restarts)

    _, rows, previous, _ = read(machine, encode(read_changes(after=99, previous=True).command))
    assert rows == ((b"deleted", 0, 100, 0, b"", 0), KEYS[0], *later)
    assert previous == (None, None, KEYS[0], None)
    assert read(machine, encode(op.count(revision=100).command)) == (100, len(KEYS))
    for request in (read_changes(after=98), op.get("0", revision=99)):
        with pytest.raises(Rejected, match="COMPACTED"):
            read(machine, encode(request.command))
    compacted = run([*commands, compact(102).command], restarts=restarts)
    assert rows_of(compacted.keyspaces[0]) == sorted([*later, *KEYS[1:]])


@pytest.mark.parametrize(("stored", "expected"), [(0, 0), (1, 0), (1, 2)])
def test_the_imported_revision_is_compacted_without_all_its_events(stored, expected):
    machine = run([BEGIN, *KEYS, *EVENTS[:stored], FinishImport(expected)], restarts=True)
    with pytest.raises(Rejected, match="COMPACTED"):
        read(machine, encode(read_changes(after=99).command))


def test_events_follow_the_keys_in_order():
    machine = run([BEGIN, *KEYS[:2], EVENTS[0]], restarts=False)
    after_a_gap, of_an_old_key = EVENTS[1]._replace(offset=2), ImportEvent(KEYS[1].key, 1)
    assert codes(machine, KEYS[2], after_a_gap, of_an_old_key) == {ErrorCode.BAD_REQUEST}


def test_the_state_hash_covers_imported_keys():
    one, other = (run([BEGIN, LEASE, LEASED._replace(version=n)], restarts=False) for n in (1, 2))
    assert one.hashes.value != other.hashes.value


def test_an_unfinished_import_keeps_clients_and_other_imports_out():
    machine = run([BEGIN, LEASE, LEASED], restarts=True)
    writes: list[op.Request[Any]] = [
        *(op.put("k", "v"), op.create("k", "v"), op.delete_range("a", "z"), compact(100)),
        *(op.grant(5), op.revoke(5), op.create_space("s"), op.create_space("s", sharded=True)),
        *(raise_revision(200), record_restore(1, 1, is_finished=True)),
    ]

    others = [BeginImport(2, 100), *(each.command for each in writes)]
    assert codes(machine, *others) == {ErrorCode.IMPORTING}
    for request in (op.get("k"), op.count(), read_changes(), list_leases(), op.time_to_live(5)):
        with pytest.raises(Rejected, match="IMPORTING"):
            read(machine, encode(request.command))


def test_an_unfinished_merge_keeps_nobody_out(machine):
    execute(machine, record_restore(1, 1, is_finished=False).command)

    assert codes(machine, op.put("k", "v").command) == {ErrorCode.OK}


def test_an_import_cannot_open_a_cluster_that_a_restore_has_closed(machine):
    execute(machine, BeginRestore(1, 1))

    assert codes(machine, BeginImport(0, machine.revision)) == {ErrorCode.IMPORTING}
    assert codes(machine, LEASE, FinishImport()) == {ErrorCode.BAD_REQUEST}


def test_leases_start_when_the_import_finishes(machine):
    execute(machine, BEGIN, LEASE, LEASED)
    apply(machine, elapsed_ms=60_000)
    assert machine.next_timeout_ms() != 0  # or the leader would append entries without pause

    execute(machine, FinishImport())
    apply(machine, elapsed_ms=1_999)
    assert rows_of(machine.keyspaces[0]) == [LEASED]
    apply(machine, elapsed_ms=1)
    assert rows_of(machine.keyspaces[0]) == []


@pytest.mark.parametrize(
    "write", [op.put("k", "v"), op.grant(5), op.create_space("s"), raise_revision(100)]
)
def test_a_cluster_in_use_takes_no_import(machine, write):
    execute(machine, write.command)
    assert codes(machine, BEGIN) == {ErrorCode.NOT_EMPTY}
    assert codes(machine, LEASE, KEYS[0], EVENTS[0], FinishImport()) == {ErrorCode.BAD_REQUEST}


def test_impossible_keys_are_rejected(machine):
    execute(machine, BEGIN)
    invalid = KEYS[0]._replace(mod_revision=101), KEYS[0]._replace(version=0)
    assert codes(machine, *invalid) == {ErrorCode.BAD_REQUEST}
    assert codes(machine, LEASED) == {ErrorCode.LEASE_NOT_FOUND}
    assert rows_of(machine.keyspaces[0]) == []


def test_only_administrators_can_hash_an_import(machine):
    enable = op.in_space(USERS, op.put(AUTH_ENABLED, b""))
    execute(machine, BEGIN, op.create_space(USERS).command, enable.command)
    with pytest.raises(Rejected, match="PERMISSION_DENIED"):
        HashImport().apply(machine.read_view(b"eve"))


def test_a_state_without_the_import_fields_still_loads(machine):
    machine.catalog = machine.catalog._replace(backups=(1, 2, 3, 1))
    restarted = StateMachine(machine.keyspaces, machine.applied, machine.meta())
    assert restarted.catalog.backups == BackupRecord(1, 2, 3, 1)


def test_a_paused_read_survives_an_import_that_keeps_the_revision(tmp_path):
    with (
        closing(open_environment(tmp_path / "state", IDENTITY)) as environment,
        closing(StateStore(environment)) as state,
    ):
        machine = StateMachine(state.keyspaces, INITIAL, b"")
        apply(machine, SessionOpen(7, FAR_FUTURE))
        paused = machine.read_view(None).keys(None)

        assert codes(machine, BeginImport(1, INITIAL_REVISION)) == {ErrorCode.OK}
        state.freeze(machine.meta(), machine.applied, machine.retention.by_database())
        state.flush()
        state.release()

        assert paused.get(b"k") is None
