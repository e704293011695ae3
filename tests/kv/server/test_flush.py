"""kv/server/flush.py: what is made durable when, and in which order Raft hears of it."""

from functools import partial

import pytest

from kvorum.kv.region.region import load_machine
from kvorum.kv.server import flush as flush_control
from kvorum.kv.server.flush import FULL_DISK_S, FlushControl, FlushLimits
from kvorum.kv.server.server import Server
from kvorum.kv.state.machine import StateMachine
from kvorum.messages.client_codec import encode
from kvorum.messages.local import (
    Applied,
    ChunkStaged,
    Committed,
    FlushFailed,
    FlushState,
    InstallState,
    Propose,
    ReadChunk,
    RoleChanged,
    StateFlushed,
    StateInstalled,
    StateSaved,
    TransferLeadership,
)
from kvorum.messages.peer import NOOP, SYSTEM_REGION, Entry, InstallSnapshot, Membership, Snapshot
from kvorum.sim.nodes.store import Durable, SimulatedStore, StateDisk
from tests.kv.conftest import ABOUT, LEADER, LIMITS, fill, opening, values_of

MEMBERS = Membership((1, 2, 3))
FLUSH_AT = FlushLimits(bytes_max=1_000, keys_max=3, age_s_max=5.0)
CHUNK = InstallSnapshot(0, 1, 2, 3, 9, 3, MEMBERS, 0, b"", done=True)


class Shop:
    """A FlushControl, with its Raft and its StateWriter played by hand."""

    def __init__(self) -> None:
        self.disk = StateDisk()
        self.store = SimulatedStore(self.disk)
        load = partial(load_machine, StateMachine, self.store, Snapshot(0, 0, MEMBERS))
        server = Server(ABOUT, LIMITS, load(), committed=0)
        self.control = FlushControl(server, self.store, load, FLUSH_AT, now=0.0)

    def applies(self, through):
        """Raft commits so many entries, and this turn's word of it leaves."""
        first = self.control.server.machine.applied_index + 1
        entries = (Entry(3, NOOP, b""),) * (through + 1 - first)
        self.control.on_raft(Committed(SYSTEM_REGION, first, entries))
        self.turn()

    def turn(self):
        """What leaves for Raft and for the StateWriter."""
        to_raft, to_state_writer, _ = self.control.turn(now_ms=0)
        return [found for found in to_raft if not isinstance(found, Applied)], to_state_writer

    def ages(self):
        """So long passes that a flush is due."""
        self.control.freeze_if_due(FLUSH_AT.age_s_max)
        return self.turn()

    def install(self, index):
        """The StateWriter makes a staged snapshot the state."""
        self.disk.install(Durable(Snapshot(index, 3, MEMBERS), 1, b"", installed=True, rows={}))


@pytest.fixture
def shop():
    """One whose state is as the log began."""
    return Shop()


def test_raft_hears_of_a_flush_when_it_is_durable(shop):
    """D11: what it may cut from the log is what the state holds after a crash."""
    shop.applies(through=5)

    assert shop.ages() == ([], [FlushState(SYSTEM_REGION)])
    shop.store.flush()
    shop.control.on_state_writer(StateFlushed(SYSTEM_REGION))
    assert shop.turn() == ([StateSaved(SYSTEM_REGION, 5)], [])


def test_a_flush_is_due_when_there_is_much(shop):
    """By number and by bytes, long before it is old."""
    for name, value in ((b"a", b""), (b"b", b""), (b"c", b"")):
        shop.control.freeze_if_due(0.0)
        assert shop.turn()[1] == []
        shop.store.keyspaces[0].put(2, name, value)
    shop.applies(through=1)

    shop.control.freeze_if_due(0.0)
    assert shop.turn()[1] == [FlushState(SYSTEM_REGION)]

    shop.store.flush()
    shop.control.on_state_writer(StateFlushed(SYSTEM_REGION))
    shop.store.keyspaces[0].put(3, b"long", bytes(FLUSH_AT.bytes_max))
    shop.applies(through=2)
    shop.control.freeze_if_due(0.0)
    assert shop.turn()[1] == [FlushState(SYSTEM_REGION)]


def test_a_flush_is_due_when_the_log_is_long(shop):
    """One key overwritten for ever is little to flush, and all of it to keep and to replay."""
    entry = Entry(3, NOOP, bytes(FLUSH_AT.bytes_max // 2))
    shop.control.on_raft(Committed(SYSTEM_REGION, 1, (entry,)))
    shop.control.freeze_if_due(0.0)
    assert shop.turn()[1] == []

    shop.control.on_raft(Committed(SYSTEM_REGION, 2, (entry,)))
    shop.control.freeze_if_due(0.0)
    assert shop.turn()[1] == [FlushState(SYSTEM_REGION)]

    shop.store.flush()
    shop.control.on_state_writer(StateFlushed(SYSTEM_REGION))
    shop.control.on_raft(Committed(SYSTEM_REGION, 3, (entry,)))
    shop.control.freeze_if_due(0.0)
    assert shop.turn()[1] == [], "it counts anew"


def test_a_flush_without_room_is_taken_back(shop):
    """O1: the next one has what came since, which may make it smaller; until then, no more puts."""
    shop.store.keyspaces[0].put(2, b"a", b"1")
    shop.applies(through=1)
    shop.ages()
    shop.store.keyspaces[0].put(3, b"a", None)
    shop.store.keyspaces[0].put(4, b"b", b"2")
    shop.applies(through=2)

    shop.control.on_state_writer(FlushFailed(SYSTEM_REGION))
    began_s = FLUSH_AT.age_s_max
    shop.control.freeze_if_due(began_s)
    assert shop.turn() == ([], []), "not all the time"
    assert not shop.control.server.room.has_space
    assert values_of(shop.store.keyspaces[0]) == {b"b": b"2"}

    shop.control.freeze_if_due(began_s + FULL_DISK_S)
    assert shop.turn() == ([], [FlushState(SYSTEM_REGION)])
    shop.store.flush()
    shop.control.on_state_writer(StateFlushed(SYSTEM_REGION))
    shop.control.freeze_if_due(began_s + FULL_DISK_S)

    assert shop.turn() == ([StateSaved(SYSTEM_REGION, 2)], [])
    assert shop.control.server.room.has_space
    assert values_of(SimulatedStore(shop.disk).keyspaces[0]) == {b"b": b"2"}


def test_nothing_is_flushed_twice_at_a_time_or_for_nothing(shop):
    """While one memtable is being flushed the next one grows."""
    assert shop.ages() == ([], [])
    shop.applies(through=1)
    assert shop.ages()[1] == []  # it was looked at just now
    shop.control.freeze_if_due(2 * FLUSH_AT.age_s_max)
    shop.applies(through=2)
    shop.control.freeze_if_due(3 * FLUSH_AT.age_s_max)

    assert shop.turn()[1] == []


def test_of_a_snapshot_raft_hears_only_that_it_is_installed(shop):
    """Figure 13: its log is reset behind it first; StateSaved would name what it never applied.

    The flush was frozen before the snapshot was adopted, and is answered after it.
    """
    shop.applies(through=5)
    shop.control.on_raft(InstallState(SYSTEM_REGION, Snapshot(9, 3, MEMBERS)))
    assert shop.ages()[1] == [
        InstallState(SYSTEM_REGION, Snapshot(9, 3, MEMBERS)),
        FlushState(SYSTEM_REGION),
    ]

    shop.install(9)
    shop.control.on_state_writer(StateInstalled(SYSTEM_REGION, 9))
    shop.store.flush()
    shop.control.on_state_writer(StateFlushed(SYSTEM_REGION))

    assert shop.turn()[0] == [StateInstalled(SYSTEM_REGION, 9)]
    assert shop.control.server.machine.applied_index == 9


def test_a_flush_that_a_snapshot_overtook_is_not_told(shop):
    """The snapshot is on disk when the flush is answered, and nobody knows of it yet."""
    shop.applies(through=5)
    shop.ages()

    shop.install(9)
    shop.store.flush()
    shop.control.on_state_writer(StateFlushed(SYSTEM_REGION))
    assert shop.turn()[0] == []
    assert shop.control.server.machine.applied_index == 5

    shop.control.on_state_writer(StateInstalled(SYSTEM_REGION, 9))
    assert shop.turn()[0] == [StateInstalled(SYSTEM_REGION, 9)]


def test_snapshots_pass_through_in_both_directions(shop):
    """Raft's wishes reach the StateWriter behind what was frozen; its answers reach Raft as is."""
    shop.control.on_raft(ReadChunk(SYSTEM_REGION, CHUNK))
    shop.control.on_state_writer(ChunkStaged(SYSTEM_REGION, 2, 9, 100))

    assert shop.turn() == (
        [ChunkStaged(SYSTEM_REGION, 2, 9, 100)],
        [ReadChunk(SYSTEM_REGION, CHUNK)],
    )


def test_a_node_that_stops_hands_over_leadership_and_flushes_its_state(shop):
    """Then it may go; a restart finds nothing to apply again."""
    shop.control.on_raft(LEADER)
    shop.applies(through=1)

    shop.control.stop()

    assert shop.turn() == (
        [TransferLeadership(SYSTEM_REGION, 0, "it stops")],
        [FlushState(SYSTEM_REGION)],
    )
    shop.store.flush()
    shop.control.on_state_writer(StateFlushed(SYSTEM_REGION))
    assert not shop.control.is_safe, "it still leads"
    shop.control.on_raft(RoleChanged(SYSTEM_REGION, "follower", 2, 4))
    assert shop.control.is_safe


def test_writes_wait_while_too_much_is_not_flushed(shop, monkeypatch):
    """O3: a short request may write a long value again, faster than any disk."""
    monkeypatch.setattr(flush_control, "UNFLUSHED_BYTES_MAX", 0)
    server = shop.control.server
    server.on_local(LEADER)
    shop.applies(through=1)
    fill(server.machine.store, {b"k": bytes(2 * FLUSH_AT.bytes_max)})
    server.on_frame(b"clerk", encode(opening(1, 1)))

    assert Propose not in map(type, shop.turn()[0])
    assert Propose in map(type, shop.ages()[0])
