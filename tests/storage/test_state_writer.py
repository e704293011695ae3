"""The StateWriter flushes, sends and receives each region's state independently."""

import pytest

from kvorum.messages.local import (
    ChunkRead,
    ChunkStaged,
    CreateState,
    DeleteState,
    FlushFailed,
    FlushReason,
    FlushState,
    InstallState,
    SnapshotEnded,
    SnapshotUnavailable,
    StageChunk,
    StagingFailed,
    StateCreated,
    StateFlushed,
    StateInstalled,
)
from kvorum.messages.peer import StateRequest
from kvorum.storage import lmdb_env, snapshot
from kvorum.storage.address_space import MapSizes
from kvorum.storage.snapshot import SnapshotReader
from kvorum.storage.state_writer import INVALID_CHUNK, READER_IDLE_S_MAX
from tests.storage.fakes import disk_full, fill, pairs, position, put
from tests.storage.writer_node import REGIONS, VERIFY_INTERVAL_S, Node


@pytest.fixture
def leader(directory):
    """A node whose regions are both at index 9, with different contents."""
    node = Node(directory / "leader")
    for region, state in node.states.items():
        fill(state, 9, {b"region": b"%d" % region})
    yield node
    node.close()


@pytest.fixture
def follower(directory):
    """A node with empty regions."""
    node = Node(directory / "follower")
    yield node
    node.close()


def stage_both_regions(leader, follower):
    """Transfer both snapshots, alternating between the regions chunk by chunk."""
    offsets = dict.fromkeys(REGIONS, 0)
    while offsets:
        for region, offset in list(offsets.items()):
            chunk = leader.read(region, offset).chunk
            offsets[region] += len(chunk.data)
            responses = follower.writer.handle(StageChunk(region, chunk))
            assert responses == [ChunkStaged(region, 1, 9, offsets[region])]
            if chunk.done:
                del offsets[region]


def test_a_flush_affects_only_its_region(leader, monkeypatch):
    for state in leader.states.values():
        state.freeze(b"", position(10), {0: 0})
    monkeypatch.setattr(leader.states[0], "flush", disk_full)

    assert leader.writer.handle(FlushState(0, FlushReason.AGE)) == [FlushFailed(0)]
    assert leader.writer.handle(FlushState(7, FlushReason.AGE)) == [StateFlushed(7)]

    for state in leader.states.values():
        state.release()
    assert [state.applied_index for state in leader.states.values()] == [9, 10]


def test_two_regions_transfer_snapshots_to_one_follower_concurrently(leader, follower):
    stage_both_regions(leader, follower)

    for region, state in follower.states.items():
        responses = follower.writer.handle(InstallState(region, position(9)))
        state.adopt()
        assert responses == [StateInstalled(region, 9)]
        assert pairs(state) == [(b"region", b"%d" % region)]


def test_an_install_waits_for_space_without_blocking_other_regions(leader, follower, monkeypatch):
    stage_both_regions(leader, follower)
    monkeypatch.setattr(follower.states[0].disk, "transaction", disk_full)

    assert follower.writer.handle(InstallState(0, position(9))) == []
    assert follower.writer.handle(InstallState(7, position(9))) == [StateInstalled(7, 9)]
    assert follower.writer.tick() == []

    monkeypatch.undo()
    assert follower.writer.tick() == [StateInstalled(0, 9)]
    assert follower.writer.tick() == []


def test_a_corrupt_chunk_fails_the_transfer(leader, follower):
    chunk = leader.read(7).chunk._replace(data=b"garbage")

    assert follower.writer.handle(StageChunk(7, chunk)) == [StagingFailed(7, 1, 9)]


def test_a_follower_is_made_to_restart_if_its_offset_belongs_to_other_bytes(leader, follower):
    """Compaction can change a snapshot's bytes without changing its log index.

    Regression: the follower kept requesting an offset that no longer existed.
    """
    state = leader.states[0]
    for revision in range(10, 30):
        state.keyspaces[0].put(revision, b"key", b"%d" % revision)
    fill(state, 9, {})
    first = leader.read(0).chunk
    follower.writer.handle(StageChunk(0, first))
    leader.writer.close_readers()
    fill(state, 9, {}, compacted=29)

    chunk = leader.read(0, offset=len(first.data)).chunk

    assert follower.writer.handle(StageChunk(0, chunk)) == [StagingFailed(0, 1, 9)]
    assert not leader.read(0).chunk.done


@pytest.mark.parametrize("failure", ["", "the peer has been removed"])
def test_a_snapshot_stays_open_until_raft_ends_its_transfer(leader, failure):
    leader.read(0)
    fill(leader.states[0], 10, {})
    leader.now = 3_600
    leader.writer.tick()
    assert isinstance(leader.read(0), ChunkRead)

    leader.writer.handle(SnapshotEnded(0, 2, failure))

    assert leader.read(0) == SnapshotUnavailable(0, 2, 9)
    assert leader.events[1:] == ([("snapshot_interrupted", failure)] if failure else [])


def test_a_damaged_nodes_download_is_closed_only_when_it_is_idle(leader):
    leader.writer.handle(StateRequest(0, 2, 1, 9, 0))
    leader.writer.handle(SnapshotEnded(0, 2, "the peer has stopped responding"))
    leader.now = READER_IDLE_S_MAX
    leader.writer.tick()
    assert leader.writer.is_sending_snapshot(0)

    leader.now += 1
    leader.writer.tick()
    assert not leader.writer.is_sending_snapshot(0)


def verify(node):
    """Run the verification passes that are due, and return how many have ever completed."""
    while node.writer.verification.has_work:
        node.writer.verification.step()
    return dict(node.writer.verification.counters())["verifications"]


def test_every_region_is_verified_at_startup_and_then_periodically(leader):
    assert verify(leader) == 2
    leader.now = VERIFY_INTERVAL_S - 1
    assert verify(leader) == 2
    leader.now = VERIFY_INTERVAL_S
    assert verify(leader) == 4


def test_an_installed_snapshot_is_verified_at_once(leader, follower):
    assert verify(follower) == 2
    stage_both_regions(leader, follower)

    follower.writer.handle(InstallState(7, position(9)))

    assert verify(follower) == 3
    assert dict(follower.writer.verification.counters())["verified_bytes"] > 0


@pytest.mark.parametrize(("free", "has_room"), [(2**40, True), (lmdb_env.RESERVE_BYTES, False)])
def test_a_snapshot_is_abandoned_before_it_fills_the_senders_disk(
    leader, monkeypatch, free, has_room
):
    monkeypatch.setattr(snapshot, "free_bytes", lambda _: free)
    leader.read(7)
    put(leader.states[7], 10, {b"a": bytes(100_000)})
    leader.states[7].freeze(b"", position(10), {0: 0})

    leader.writer.handle(FlushState(7, FlushReason.AGE))
    leader.writer.tick()

    assert isinstance(leader.read(7), ChunkRead) is has_room
    assert leader.writer.snapshots_without_room == (not has_room)
    assert not leader.writer.unstored_snapshots


def test_a_large_snapshot_is_refused_before_it_fills_the_receivers_disk(
    leader, follower, monkeypatch
):
    first = leader.read(7).chunk
    with monkeypatch.context() as patch:
        patch.setattr(lmdb_env, "free_bytes", lambda _: 2 * lmdb_env.RESERVE_BYTES)
        patch.setattr(snapshot, "BLOCK_BYTES", 2**30)  # what each chunk counts as
        reader = SnapshotReader(leader.states[7], block_bytes=16)
        first = first._replace(data=reader.chunk(0)[0])
        second = first._replace(offset=len(first.data), data=reader.chunk(len(first.data))[0])
        assert follower.writer.handle(StageChunk(7, first)) == [ChunkStaged(7, 1, 9, second.offset)]
        assert follower.writer.handle(StageChunk(7, second)) == [StagingFailed(7, 1, 9)]
    follower.writer.tick()
    assert follower.writer.snapshots_without_room == 1
    assert follower.writer.unstored_snapshots == {7: position(9)}

    stage_both_regions(leader, follower)
    follower.writer.handle(InstallState(7, position(9)))
    follower.writer.tick()

    assert follower.writer.snapshots_without_room == 0
    assert not follower.writer.unstored_snapshots


def test_a_snapshot_is_unstored_while_its_installation_has_no_room(leader, follower, monkeypatch):
    stage_both_regions(leader, follower)
    with monkeypatch.context() as patch:
        patch.setattr(snapshot.SnapshotWriter, "install", disk_full)
        assert follower.writer.handle(InstallState(7, position(9))) == []
        follower.writer.tick()
        assert follower.writer.unstored_snapshots == {7: position(9)}

    assert follower.writer.tick() == [StateInstalled(7, 9)]
    follower.writer.tick()

    assert not follower.writer.unstored_snapshots


def test_a_transfer_restarts_if_resuming_it_would_hold_up_the_flushes(leader, monkeypatch):
    offset = len(leader.read(7).chunk.data)
    leader.writer.close_readers()
    monkeypatch.setattr(snapshot, "FORWARD_BYTES_MAX", 0)

    assert leader.read(7, offset).chunk.data == INVALID_CHUNK


def test_a_replica_that_does_not_fit_is_reported_once_and_created_later(leader, monkeypatch):
    with monkeypatch.context() as limited:
        limited.setattr("kvorum.storage.peers.map_sizes", lambda: MapSizes(1, 1, regions_max=0))
        assert leader.writer.handle(CreateState(3, 30, None)) == []
        assert leader.writer.tick() == []
    assert [name for name, _ in leader.events] == ["peer_postponed"]

    assert leader.writer.tick() == [StateCreated(3, 30)]
    assert leader.writer.tick() == []
    leader.writer.handle(DeleteState(3, 30))
