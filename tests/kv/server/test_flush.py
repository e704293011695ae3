"""When regions are flushed, and the order in which Raft learns of flushes and snapshots."""

from itertools import count
from unittest.mock import Mock

import pytest

from kvorum.kv.server import flush
from kvorum.kv.server.flush import FULL_DISK_INTERVAL_S, FlushLimits
from kvorum.messages.client import WriteResponse
from kvorum.messages.client_codec import encode
from kvorum.messages.errors import ErrorCode
from kvorum.messages.local import (
    Applied,
    ChunkStaged,
    Committed,
    FlushFailed,
    FlushReason,
    FlushState,
    InstallState,
    Propose,
    ReadChunk,
    RoleChanged,
    StateFlushed,
    StateFull,
    StateInstalled,
    StateSaved,
    TransferLeadership,
)
from kvorum.messages.peer import (
    NOOP,
    SYSTEM_REGION,
    Entry,
    FullDisk,
    InstallSnapshot,
    Membership,
    Snapshot,
)
from kvorum.sim.nodes.store import Durable, SimulatedStore, StateDisk
from tests.kv.conftest import LEADER, Node, fill, make_server, open_session, put, values_of
from tests.kv.conftest import LIMITS as NODE_LIMITS

MEMBERS = Membership((1, 2, 3))
LIMITS = FlushLimits(bytes_max=1_000, keys_max=3, age_s_max=5.0)
CHUNK = InstallSnapshot(0, 1, 2, 3, 9, 3, MEMBERS, 0, b"", done=True)


class Harness:
    """A server for which the test acts as Raft and as the StateWriter."""

    def __init__(self) -> None:
        self.disk = StateDisk()
        self.store = SimulatedStore(self.disk)
        self.server = make_server(self.store, flush_limits=LIMITS)

    def commit(self, through):
        """Commit the entries up to `through` and finish the turn."""
        first = self.server.system.machine.applied_index + 1
        entries = (Entry(3, NOOP, b""),) * (through + 1 - first)
        self.server.on_raft(Committed(SYSTEM_REGION, first, entries))
        self.turn()

    def turn(self):
        """Return the messages for Raft and for the StateWriter."""
        to_raft, to_state_writer, _ = self.server.turn(now_ms=0)
        return [each for each in to_raft if not isinstance(each, Applied)], to_state_writer

    def reach_flush_age(self):
        """Advance the clock until a flush is due, and finish the turn."""
        self.server.tick(LIMITS.age_s_max)
        return self.turn()

    def finish_flush(self):
        """Write the frozen state to disk and report it, as the StateWriter would."""
        self.store.flush()
        self.server.on_state_writer(StateFlushed(SYSTEM_REGION))

    def install(self, index):
        """Install a snapshot on disk, as the StateWriter would."""
        self.disk.install(Durable(Snapshot(index, 3, MEMBERS), b"", installed=True, rows={}))


@pytest.fixture
def harness():
    return Harness()


def test_raft_learns_of_a_flush_once_it_is_durable(harness):
    harness.commit(through=5)

    assert harness.reach_flush_age() == ([], [FlushState(SYSTEM_REGION, FlushReason.AGE)])
    harness.finish_flush()
    assert harness.turn() == ([StateSaved(SYSTEM_REGION, 5)], [])


def test_a_flush_starts_at_the_key_or_byte_limit(harness):
    for name, value in ((b"a", b""), (b"b", b""), (b"c", b"")):
        harness.server.tick(0.0)
        assert harness.turn()[1] == []
        harness.store.keyspaces[0].put(2, name, value)
    harness.commit(through=1)

    harness.server.tick(0.0)
    assert harness.turn()[1] == [FlushState(SYSTEM_REGION, FlushReason.KEYS)]

    harness.finish_flush()
    harness.store.keyspaces[0].put(3, b"long", bytes(LIMITS.bytes_max))
    harness.commit(through=2)
    harness.server.tick(0.0)
    assert harness.turn()[1] == [FlushState(SYSTEM_REGION, FlushReason.BYTES)]


def test_a_flush_starts_when_the_unflushed_log_is_large(harness):
    entry = Entry(3, NOOP, bytes(LIMITS.bytes_max // 2))
    harness.server.on_raft(Committed(SYSTEM_REGION, 1, (entry,)))
    harness.server.tick(0.0)
    assert harness.turn()[1] == []

    harness.server.on_raft(Committed(SYSTEM_REGION, 2, (entry,)))
    harness.server.tick(0.0)
    assert harness.turn()[1] == [FlushState(SYSTEM_REGION, FlushReason.BYTES)]

    harness.finish_flush()
    harness.server.on_raft(Committed(SYSTEM_REGION, 3, (entry,)))
    harness.server.tick(0.0)
    assert harness.turn()[1] == [], "the count restarts after a flush"


def test_a_failed_flush_is_merged_back_and_retried_later(harness):
    harness.store.keyspaces[0].put(2, b"a", b"1")
    harness.commit(through=1)
    harness.reach_flush_age()
    harness.store.keyspaces[0].delete(3, b"a")
    harness.store.keyspaces[0].put(4, b"b", b"2")
    harness.commit(through=2)

    harness.server.on_state_writer(FlushFailed(SYSTEM_REGION))
    started_s = LIMITS.age_s_max
    harness.server.tick(started_s)
    assert harness.turn() == ([StateFull()], []), "it is not retried on every tick"
    assert not harness.server.disk.has_space
    assert values_of(harness.store.keyspaces[0]) == {b"b": b"2"}

    harness.server.tick(started_s + FULL_DISK_INTERVAL_S)
    assert harness.turn() == ([StateFull()], [FlushState(SYSTEM_REGION, FlushReason.FULL)])
    harness.finish_flush()
    harness.server.tick(started_s + FULL_DISK_INTERVAL_S)

    assert harness.turn() == ([StateSaved(SYSTEM_REGION, 2)], [])
    assert harness.server.disk.has_space
    assert values_of(SimulatedStore(harness.disk).keyspaces[0]) == {b"b": b"2"}


def test_leftover_garbage_does_not_repeat_a_failed_flush_on_every_tick(harness):
    harness.commit(through=1)
    harness.reach_flush_age()
    harness.store.has_garbage = True

    harness.server.on_state_writer(FlushFailed(SYSTEM_REGION))
    harness.server.tick(LIMITS.age_s_max)

    assert harness.turn() == ([StateFull()], [])


def test_raft_is_told_for_as_long_as_the_disk_has_no_space_for_a_flush(harness):
    for has_space in False, False, True:
        harness.disk.has_space = has_space
        harness.server.tick(0.0)

        assert harness.turn()[0] == ([] if has_space else [StateFull()])


def test_full_followers_do_not_make_the_leader_rank_as_full(harness):
    harness.server.on_raft(FullDisk(SYSTEM_REGION, 2, 1))
    harness.server.tick(0.0)

    assert harness.server.system.storage.is_disk_full
    assert StateFull() not in harness.turn()[0]


def test_leftover_garbage_starts_the_next_flush_at_once(harness):
    harness.store.has_garbage = True

    harness.server.tick(0.0)

    assert harness.turn()[1] == [FlushState(SYSTEM_REGION, FlushReason.GARBAGE)]


def test_a_flush_starts_early_while_the_disk_has_room_for_only_a_few(harness, monkeypatch):
    monkeypatch.setattr(harness.store, "has_space", lambda times=1: times == 1)
    harness.commit(through=1)

    harness.server.tick(0.0)

    assert harness.turn()[1] == [FlushState(SYSTEM_REGION, FlushReason.TIGHT_DISK)]


def test_a_burst_checks_the_free_space_without_waiting_for_a_tick(monkeypatch):
    value = bytes(500)
    node = Node(limits=NODE_LIMITS._replace(reserve_bytes=32 * 4 * len(value)))
    session = node.session()
    has_space = Mock(return_value=True)
    monkeypatch.setattr(node.durable, "has_space", has_space)
    numbers = count(1)

    def write():
        number = next(numbers)
        return node.run(b"clerk", put(session, number, b"%d" % number, value, number))

    def count_checks(writes: int) -> int:
        has_space.reset_mock()
        for _ in range(writes):
            assert [type(reply) for _, reply in write()] == [WriteResponse]
        return has_space.call_count

    assert [count_checks(3), count_checks(1)] == [0, 1]
    has_space.return_value = False
    assert [count_checks(3), count_checks(1)] == [0, 1]

    assert node.region.storage.code == ErrorCode.DISK_FULL


def test_a_flush_needs_new_entries_and_no_flush_in_progress(harness):
    assert harness.reach_flush_age() == ([], [])
    harness.commit(through=1)
    assert harness.reach_flush_age()[1] == []  # the age restarted with the last check
    harness.server.tick(2 * LIMITS.age_s_max)
    harness.commit(through=2)
    harness.server.tick(3 * LIMITS.age_s_max)

    assert harness.turn()[1] == []


def test_a_flush_queued_behind_a_snapshot_is_not_reported(harness):
    """Reporting it would tell Raft about the snapshot's index before Raft has reset its log."""
    harness.commit(through=5)
    harness.server.on_raft(InstallState(SYSTEM_REGION, Snapshot(9, 3, MEMBERS)))
    assert harness.reach_flush_age()[1] == [
        InstallState(SYSTEM_REGION, Snapshot(9, 3, MEMBERS)),
        FlushState(SYSTEM_REGION, FlushReason.AGE),
    ]

    harness.install(9)
    harness.server.on_state_writer(StateInstalled(SYSTEM_REGION, 9))
    harness.finish_flush()

    assert harness.turn()[0] == [StateInstalled(SYSTEM_REGION, 9)]
    assert harness.server.system.machine.applied_index == 9


def test_no_flush_starts_until_one_queued_behind_a_snapshot_is_answered(harness):
    """Otherwise both flush requests would write the same memtables."""
    harness.commit(through=5)
    harness.reach_flush_age()
    harness.install(9)
    harness.server.on_state_writer(StateInstalled(SYSTEM_REGION, 9))
    harness.commit(through=10)

    harness.server.tick(2 * LIMITS.age_s_max)
    assert harness.turn()[1] == []

    harness.finish_flush()
    harness.server.tick(3 * LIMITS.age_s_max)
    assert harness.turn() == ([], [FlushState(SYSTEM_REGION, FlushReason.AGE)])


def test_a_flush_overtaken_by_a_snapshot_is_not_reported(harness):
    harness.commit(through=5)
    harness.reach_flush_age()

    harness.install(9)
    harness.finish_flush()
    assert harness.turn()[0] == []
    assert harness.server.system.machine.applied_index == 5

    harness.server.on_state_writer(StateInstalled(SYSTEM_REGION, 9))
    assert harness.turn()[0] == [StateInstalled(SYSTEM_REGION, 9)]


def test_snapshot_messages_are_relayed_in_both_directions(harness):
    harness.server.on_raft(ReadChunk(SYSTEM_REGION, CHUNK))
    harness.server.on_state_writer(ChunkStaged(SYSTEM_REGION, 2, 9, 100))

    assert harness.turn() == (
        [ChunkStaged(SYSTEM_REGION, 2, 9, 100)],
        [ReadChunk(SYSTEM_REGION, CHUNK)],
    )


def test_shutdown_transfers_leadership_and_flushes(harness):
    harness.server.on_raft(LEADER)
    harness.commit(through=1)

    harness.server.begin_shutdown()

    assert harness.turn() == (
        [TransferLeadership(SYSTEM_REGION, 0, "the node is stopping")],
        [FlushState(SYSTEM_REGION, FlushReason.SHUTDOWN)],
    )
    harness.finish_flush()
    assert not harness.server.can_stop, "it still leads"
    harness.server.on_raft(RoleChanged(SYSTEM_REGION, "follower", 2, 4))
    assert harness.server.can_stop


def test_writes_wait_while_too_much_is_unflushed(harness, monkeypatch):
    monkeypatch.setattr(flush, "UNFLUSHED_BYTES_MAX", 0)
    server = harness.server
    server.on_raft(LEADER)
    harness.commit(through=1)
    fill(server.system.machine.keyspaces[0], {b"k": bytes(2 * LIMITS.bytes_max)})
    server.on_frame(b"clerk", encode(open_session(1, 1)))

    assert Propose not in map(type, harness.turn()[0])
    harness.reach_flush_age()
    assert Propose in map(type, server.turn(server.timers.due_ms).to_raft)
