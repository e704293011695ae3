"""A new replica catches up under any load, and one that has stalled holds up nobody."""

from random import Random

import pytest

from kvorum.messages.local import (
    Applied,
    ChunkRead,
    DesiredPeers,
    DiskSpace,
    ReadChunk,
    SnapshotEnded,
    SnapshotProgress,
    SnapshotUnavailable,
    StateSaved,
)
from kvorum.messages.peer import (
    COMMAND,
    SYSTEM_REGION,
    AppendEntries,
    AppendEntriesReply,
    Entry,
    HeartbeatReply,
    InstallSnapshotReply,
    LimitWrites,
    Membership,
    Snapshot,
)
from kvorum.raft import core
from kvorum.raft.state.record import RaftConfig
from kvorum.raftstore.catch_up import BYTES_PER_S_MIN, CAUGHT_UP_BYTES, UPDATE_TICKS
from kvorum.raftstore.peer import Peer
from tests.raftstore.log_writer import settle

MIB = 2**20
PAYLOAD = bytes(MIB // 2)
CHUNK = bytes(32 * MIB)
LOAD = 50 * MIB
BASE = Snapshot(1, 1, Membership((1,), (), (2,)))


def new_peer(region, server):
    """Start a replica for which `UPDATE_TICKS` take a second."""
    raft = core.create(region, server, RaftConfig(), Random(1), BASE)
    return Peer(raft, 1_000 // UPDATE_TICKS)


class Move:
    """A leader whose clients write 50 MiB/s if they may, and a learner that takes 32 MiB/s."""

    def __init__(self, size, region=7) -> None:
        self.size = size
        self.peer = new_peer(region, 1)
        self.raft = self.peer.raft
        self.peer.campaign_early()
        self.peer.on_local(DesiredPeers(region, (1, 2), (), 1))
        self.rates = [LOAD]
        self.percents: list[int | None] = []
        self.snapshots: set[int] = set()
        self.endings: list[str] = []
        self.log_bytes = 0
        settle(self.peer)
        self.reply(AppendEntriesReply, False, 0, 1, 0)

    def reply(self, kind, *fields: object):
        self.peer.on_remote(kind(self.raft.group, 2, 1, self.raft.current_term, *fields))

    def run(self, seconds=1, *, stores=True, responds=True, load=LOAD):
        for _ in range(seconds):
            core.propose(self.raft, [PAYLOAD] * (min(load, self.rates[-1]) // len(PAYLOAD)))
            self.rates.append(LOAD)
            self._drain()
            if responds:
                self.reply(HeartbeatReply, 0)
            if stores:
                self._store()
            for _ in range(UPDATE_TICKS):
                self.peer.tick()
            self._drain()
            self.peer.on_local(StateSaved(self.raft.group, self.raft.last_applied))
            log = self.raft.log
            self.log_bytes = log.bytes_between(log.truncated_index, log.last_index)

    def _store(self):
        progress = self.raft.progress[2]
        install = progress.install
        if install is None:
            index = min(progress.match_index + len(CHUNK) // len(PAYLOAD), self.raft.log.last_index)
            self.reply(AppendEntriesReply, True, index, 0, 0)
        elif install.all_sent:
            self.reply(AppendEntriesReply, True, install.snapshot.last_included_index, 0, 0)
        else:
            self.reply(InstallSnapshotReply, install.snapshot[0], install.sent_offset)

    def _drain(self):
        while messages := settle(self.peer).to_server:
            self.peer.on_local(Applied(self.raft.group, self.raft.applying_index))
            for message in messages:
                if isinstance(message, ReadChunk):
                    self.snapshots.add(message.chunk.last_included_index)
                    is_last = message.chunk.offset + len(CHUNK) >= self.size
                    chunk = message.chunk._replace(data=CHUNK, done=is_last)
                    self.peer.on_local(ChunkRead(message.region, chunk, self.size))
                elif isinstance(message, LimitWrites):
                    self.rates[-1] = min(LOAD, message.cost_per_s)
                elif isinstance(message, SnapshotEnded):
                    self.endings.append(message.failure)
                elif isinstance(message, SnapshotProgress):
                    self.percents.append(message.percent)


@pytest.mark.parametrize("gib", [2, 5])
def test_one_snapshot_is_enough_under_a_load_that_is_faster_than_the_follower(gib):
    move = Move(gib * 1_024 * MIB)
    while 2 not in move.raft.membership.voters:
        move.run()
        assert len(move.snapshots) == 1
        assert move.log_bytes <= 256 * MIB
        assert len(move.rates) < 32 * gib + 20

    match_index = move.raft.progress[2].match_index
    assert move.raft.log.bytes_between(match_index, move.raft.commit_index) <= CAUGHT_UP_BYTES
    assert min(move.rates) > MIB // 2
    assert move.rates[-1] == LOAD
    assert move.percents[-1] is None
    assert move.percents[:-1] == sorted(set(move.percents[:-1]), key=lambda each: each or 0)
    assert len(move.percents) > 50
    assert move.endings == [""]


@pytest.mark.parametrize("responds", [True, False], ids=["hung disk", "dead"])
def test_a_stalled_follower_releases_the_writers_the_log_and_its_snapshot(responds):
    move = Move(2_048 * MIB)
    move.run(5)
    first = move.raft.progress[2].install
    assert move.rates[-1] < LOAD
    assert not move.peer.is_settled(())

    move.run(30, stores=False, responds=responds)

    assert set(move.rates[-20:]) == {LOAD}
    assert move.log_bytes <= 256 * MIB
    assert move.raft.progress[2].install is not first
    assert move.percents[-1] is None


@pytest.mark.parametrize(("seconds", "responds"), [(150, True), (50, False)])
def test_a_transfer_continues_after_a_pause_if_its_backlog_fits(seconds, responds):
    move = Move(512 * MIB)
    move.run(3, load=MIB)
    move.run(seconds, stores=False, responds=responds, load=MIB)
    assert not move.peer.is_settled(())
    move.run(40, load=MIB)

    assert len(move.snapshots) == 1
    assert move.endings == [""]


@pytest.mark.parametrize(
    ("fault", "reason"),
    [
        (lambda move: move.run(62, stores=False, responds=False, load=MIB), "stopped responding"),
        (lambda move: move.run(19, stores=False), "than the log can keep"),
        (lambda move: move.reply(InstallSnapshotReply, min(move.snapshots), 0), "has restarted"),
        (lambda move: move.peer.on_remote(HeartbeatReply(7, 2, 1, 9, 0)), "no longer the leader"),
        (lambda move: move.peer.on_local(DesiredPeers(7, (1,), (2,), 1)), "has been removed"),
        (
            lambda move: move.peer.on_local(SnapshotUnavailable(7, 2, min(move.snapshots))),
            "can no longer be read",
        ),
    ],
)
def test_an_interrupted_transfer_reports_the_reason(fault, reason):
    move = Move(2_048 * MIB)
    move.run(3)
    fault(move)
    move.run(stores=False, responds=False, load=MIB)

    (ending,) = move.endings
    assert reason in ending


def test_a_light_load_is_not_limited():
    move = Move(2_048 * MIB)
    for _ in range(20):
        move.rates[-1] = MIB
        move.run()
        assert move.rates[-1] == LOAD


def test_the_system_region_is_never_slowed_and_its_log_stays_bounded():
    move = Move(2_048 * MIB, SYSTEM_REGION)
    move.run(10)

    assert set(move.rates) == {LOAD}
    assert move.log_bytes <= 256 * MIB


def test_the_backlog_barely_grows_on_a_nearly_full_disk():
    move = Move(2_048 * MIB)
    move.peer.limit_log(0, DiskSpace(has_space=True, is_tight=True))
    move.run(2)

    assert move.rates[-1] == BYTES_PER_S_MIN


def test_a_nearly_full_disk_keeps_16_mib_for_a_stalled_follower():
    move = Move(2_048 * MIB)
    move.run(3, load=MIB)
    move.peer.limit_log(0, DiskSpace(has_space=True, is_tight=True))
    move.run(60, stores=False, load=MIB)

    assert move.log_bytes <= 17 * MIB  # compaction keeps whole entries


def test_a_lagging_follower_gets_its_full_backlog_again_once_the_disk_has_space():
    move = Move(2_048 * MIB)
    move.peer.limit_log(0, DiskSpace(has_space=True, is_tight=True))
    move.peer.limit_log(0, DiskSpace(has_space=True))

    assert move.raft.config.log_behind_bytes_max == RaftConfig().log_behind_bytes_max


def test_a_new_peer_acknowledges_no_more_than_it_can_apply():
    peer = new_peer(7, 2)
    peer.on_remote(AppendEntries(7, 1, 2, 1, 1, 1, 13, (Entry(1, COMMAND, PAYLOAD),) * 12))
    assert settle(peer).to_peers == []

    peer.on_local(Applied(7, peer.raft.applying_index))
    peer.on_remote(AppendEntries(7, 1, 2, 1, 13, 1, 13, ()))

    assert [reply.match_index for reply in settle(peer).to_peers] == [13]
