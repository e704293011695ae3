"""The StateWriter copies a region's keys to its children, on real LMDB environments."""

import pytest

from kvorum.kv.commands import encode
from kvorum.kv.commands.command import Command, Key, Name, Value
from kvorum.kv.commands.delete import Delete
from kvorum.kv.commands.put import Put, PutWithOptions
from kvorum.kv.commands.regions import Seal
from kvorum.kv.region.replica import load_machine
from kvorum.kv.state.machine import StateMachine
from kvorum.kv.state.sharded.region_catalog import initial_state
from kvorum.messages.local import (
    ChildCopy,
    CopyState,
    CreateState,
    DeleteState,
    FlushReason,
    FlushState,
    ParentCopy,
    ReadChunk,
    StateCreated,
)
from kvorum.messages.payload import Payload, encode_payload
from kvorum.messages.peer import COMMAND, Entry, InstallSnapshot
from kvorum.messages.regions import RegionCatalog, RegionRecord, RegionState, ShardedSpace, Sharding
from kvorum.storage.log import EMPTY_LOG, LogStore
from kvorum.storage.peers import PeerDirectory
from kvorum.storage.snapshot import SnapshotReader, SnapshotWriter
from kvorum.storage.split import StateCopy
from kvorum.storage.state import StateStore
from kvorum.storage.state_writer import StateWriter
from tests.kv.conftest import rows_of
from tests.storage.fakes import IDENTITY

SPACE, KEYS = Name(b"s"), [Key(b"%05d" % number) for number in range(20_000)]
CATALOG = RegionCatalog({SPACE: ShardedSpace(SPACE, 99, 10**6, Sharding(b""), 1)})
PARENT = RegionRecord(
    1, SPACE, b"", b"", RegionState.ACTIVE, initial_peers=(11,), revision_offset=1
)
CHILDREN = (
    RegionRecord(2, SPACE, b"", b"10000", RegionState.PENDING, parents=(1,), initial_peers=(12,)),
    RegionRecord(3, SPACE, b"10000", b"", RegionState.PENDING, parents=(1,), initial_peers=(13,)),
)


def ignore(*_args: object, **_fields: object):
    pass


class Store:
    """A store whose region 1 holds KEYS."""

    def __init__(self, directory) -> None:
        self.now = 0.0
        self.peers = PeerDirectory(directory, IDENTITY, 0)
        self.writer = StateWriter[StateStore](
            {}, SnapshotReader, SnapshotWriter, lambda: self.now, ignore, 0, self.peers
        )
        self.writer.handle(CreateState(1, 11, initial_state(CATALOG, PARENT, ())))
        self.parent = self.machine(11)
        self.write(*(Put(key, Value(key), SPACE) for key in KEYS))

    def machine(self, peer):
        state = self.peers.get(peer)
        return load_machine(StateMachine, state, state.last_included)

    def write(self, *commands: Command):
        """Apply commands to the parent, and flush it."""
        machine, state = self.parent, self.peers.get(11)
        apply(machine, Payload(1, 0, 0, (), operations=tuple(map(encode, commands))))
        state.freeze(machine.meta(), machine.applied, machine.retention.by_database())
        self.writer.handle(FlushState(1, FlushReason.AGE))
        state.release()

    def start_copy(self):
        sealed, catalog = self.parent.is_sealed, CATALOG._replace(regions={1: PARENT})
        children = [
            ChildCopy(each.id, each.id + 10, each.start, each.end, None)._replace(
                initial=initial_state(catalog, each, [self.parent]) if sealed else None
            )
            for each in CHILDREN
        ]
        self.writer.handle(CopyState(1, tuple(children), (ParentCopy(1),)))

    def finish_copy(self):
        steps = []
        while self.writer.has_copies:
            steps.append(self.writer.copy_step())
        return steps


def apply(machine, payload):
    machine.apply(machine.applied_index + 1, Entry(1, COMMAND, encode_payload(payload)))


@pytest.fixture
def store(directory):
    store = Store(directory)
    yield store
    store.peers.close()


@pytest.mark.slow
def test_children_get_the_parents_final_keys_and_only_the_last_changes_wait_for_the_seal(store):
    store.write(PutWithOptions(KEYS[1], Value(b"v"), 0, 1_000, 0, SPACE))
    store.start_copy()
    (progress,) = store.writer.copy_step()
    assert progress.percent == 20 and progress.is_behind
    store.write(
        Delete(KEYS[0], SPACE),
        Put(KEYS[1], Value(b"kept"), SPACE),
        Put(KEYS[-1], Value(b"new"), SPACE),
    )
    store.writer.copy_step()
    assert store.peers.get(12).keyspaces[0].get(KEYS[1]) == b"kept", "changes do not pile up"
    (progress,) = store.finish_copy()[-1]
    assert progress.percent == 100 and not progress.is_behind

    store.write(PutWithOptions(KEYS[-2], Value(bytes(100_000)), 0, 1_000, 0, SPACE), Seal())
    store.start_copy()

    assert store.finish_copy() == [[StateCreated(2, 12), StateCreated(3, 13)]]
    children = [store.machine(peer) for peer in (12, 13)]
    left, right = (rows_of(child.keyspaces[0]) for child in children)
    assert len(left) == 9_999 and left + right == rows_of(store.parent.keyspaces[0])
    assert {child.revision for child in children} == {store.parent.revision}
    for child, peer in zip(children, (12, 13), strict=True):
        verifier = store.peers.get(peer).new_verifier()
        store.peers.get(peer).verify(verifier, 2**40)
        apply(child, Payload(1, 2_000, 0, ()))
    assert [child.keyspaces[0].live_keys for child in children] == [9_999, 9_999], "one TTL is left"


@pytest.mark.slow
def test_a_copy_gives_way_to_a_snapshot_until_its_parent_is_sealed(store, monkeypatch):
    def step_for_a_second(copy, step=StateCopy.step):
        store.now += 1
        return step(copy)

    def copies_after_a_chunk():
        index, term, members = store.parent.applied
        chunk = InstallSnapshot(1, 11, 21, 1, index, term, members, 0, b"", done=False)
        store.writer.handle(ReadChunk(1, chunk))
        store.now += 1
        return bool(store.writer.copy_step())

    monkeypatch.setattr(StateCopy, "step", step_for_a_second)
    store.start_copy()
    assert store.writer.copy_step()
    assert [copies_after_a_chunk() for _ in range(4)] == [False, False, False, True]
    assert store.writer.copy_step(), "the transfer has ended"

    store.write(Seal())
    store.start_copy()
    assert copies_after_a_chunk()


@pytest.mark.parametrize("ending", [CopyState(1, ()), DeleteState(1, 11)], ids=type)
def test_an_abandoned_copy_leaves_no_files(store, ending, monkeypatch):
    monkeypatch.setattr("kvorum.storage.peers.SLOW_DELETION_BYTES", 200_000)
    store.start_copy()
    store.writer.copy_step()

    store.writer.handle(ending)

    assert {region for region, _, _ in store.peers.listing()} <= {1}
    assert not store.writer.has_copies


def test_at_startup_a_state_without_a_log_is_deleted_and_a_log_without_a_state_is_damaged(store):
    store.peers.close()

    peers = store.peers.load(LogStore.__new__(LogStore), {12: EMPTY_LOG}, ignore)

    assert (peers, store.peers.listing()) == ([(0, 12, None)], [])


def test_the_middle_key_does_not_wait_for_a_bulk_load_to_be_flushed(store):
    keys = store.parent.keyspaces[0]
    assert keys.middle_key() == KEYS[10_000]

    keys.put_all([(10**6, b"x%05d" % number, b"", 0) for number in range(60_000)])

    assert b"x15000" < keys.middle_key() < b"x35000"
