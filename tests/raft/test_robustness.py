"""Randomized tests that no message can crash a server or change a committed entry."""

from random import Random

import pytest

from kvorum.messages.codec import decode, encode
from kvorum.messages.peer import (
    COMMAND,
    AppendEntriesReply,
    Entry,
    HeartbeatReply,
    InstallSnapshot,
    Message,
)
from kvorum.raft import core
from kvorum.raft.core import Action, Change, propose, propose_membership
from kvorum.raft.state.record import ProposedAt, RaftConfig, Refusal, Role
from tests.messages.bogus import FAKE_MEMBERSHIP, bogus_message
from tests.support.network import PAPER, Network, Server

EVENTS = 2_000
HEAL_TICKS = 200


@pytest.mark.parametrize("seed", range(20))
def test_well_formed_messages_never_break_safety(seed):
    """Mixes genuine and bogus messages with delay, loss, duplication and reordering."""
    cluster = FuzzedCluster(Random(seed))

    for _ in range(EVENTS):
        cluster.run_random_event()

    cluster.check_committed(force=True)


@pytest.mark.parametrize("seed", range(6))
def test_cluster_recovers_from_any_messages(seed):
    """§5.6: once the faults stop, a new command commits on every member."""
    cluster = FuzzedCluster(Random(seed))
    for _ in range(EVENTS):
        cluster.run_random_event()

    cluster.heal()

    members = [server for server in cluster.servers if server.server_id in cluster.membership()]
    assert {server.raft.commit_index for server in members} == {max(cluster.committed)}


class VerifyingServer(Server):
    """A server whose driver rejects a snapshot that does not match the committed log."""

    committed: dict[int, Entry]

    @property
    def snapshot_is_valid(self) -> bool:  # type: ignore[override]
        """Whether the staged bytes and membership are genuine for the snapshot's index."""
        assert self.raft.receiving is not None
        last, term, membership = self.raft.receiving.snapshot
        if last not in self.committed or membership == FAKE_MEMBERSHIP:
            return False
        return self.committed[last].term == term and self.staged == state_at(self.committed, last)


class FuzzedCluster:
    """Three voters and one empty server, driven by random events."""

    def __init__(self, random: Random) -> None:
        self.random = random
        config = RaftConfig(
            election_ticks_min=6,
            election_ticks_max=12,
            heartbeat_ticks=2,
            log_trailing_entries=random.choice((0, 5)),
            log_behind_bytes_max=random.choice((100, 10_000)),
            inflight_messages_max=random.choice((1, 3, 64)),
            append_bytes_max=random.choice((1, 60, 10_000)),
            snapshot_window_bytes=random.choice((5, 1_000)),
            snapshot_retry_ticks=3,
            disk_stall_ticks_max=20,
            pre_vote=random.random() < 0.7,
            check_quorum=random.random() < 0.7,
        )
        self.committed: dict[int, Entry] = {}
        self.checked: dict[int, tuple[int, int, int]] = {}
        self.servers = [
            *(VerifyingServer(server_id, config=config) for server_id in (1, 2, 3)),
            VerifyingServer(4, voters=(), config=config),
        ]
        for server in self.servers:
            server.chunk_bytes = random.choice((3, 1_000))
            server.committed = self.committed
        self.in_flight: list[Message] = []
        self.events = {
            self._deliver: 100,
            self._drop: 4,
            self._tick: 15,
            self._propose: 24,
            self._inject_bogus: 20,
            self._read: 2,
            self._change: 3,
            self._transfer: 1,
            self._save: 3,
            self._crash: 1,
            self._pause_disk: 2,
            self._write: 30,
        }

    def run_random_event(self) -> None:
        (event,) = self.random.choices([*self.events], [*self.events.values()])
        event(self.random.choice(self.servers))
        self._collect()

    def heal(self) -> None:
        """Stop all faults, and assert that a new command commits."""
        for server in self.servers:
            server.disk_paused = False
            if server.writing:
                server.finish_write()
        for number in range(HEAL_TICKS):
            for server in self.servers:
                server.tick()
                if number == HEAL_TICKS // 2 and server.raft.role is Role.LEADER:
                    assert isinstance(server.call(core.propose, (b"!",)), ProposedAt)
            self._collect()
            while self.in_flight:
                self._receive(self.in_flight.pop(0))
                self._collect()
        assert Entry(self.servers[0].raft.current_term, COMMAND, b"!") in self.committed.values()

    def membership(self) -> set[int]:
        """Return the members according to the server with the highest commit index."""
        return max(
            self.servers, key=lambda server: server.raft.commit_index
        ).raft.membership.servers()

    def check_committed(self, *, force: bool = False) -> None:
        """§5.4.3: no two servers commit or apply different entries at one index."""
        for server in self.servers:
            raft, progress = (
                server.raft,
                (server.incarnation, server.raft.commit_index, len(server.state)),
            )
            if self.checked.get(server.server_id) == progress and not force:
                continue
            self.checked[server.server_id] = progress
            for index in range(raft.log.truncated_index + 1, raft.commit_index + 1):
                entry = raft.log.entry_at(index)
                assert self.committed.setdefault(index, entry) == entry
            assert server.state == state_at(self.committed, raft.last_applied)

    def _collect(self) -> None:
        for server in self.servers:
            self.in_flight += server.outbox
            server.outbox.clear()
        self.check_committed()

    def _deliver(self, _: Server) -> None:
        if self.in_flight:
            position = self.random.randrange(len(self.in_flight))
            self._receive(self.in_flight[position])
            if self.random.random() < 0.95:
                del self.in_flight[position]

    def _receive(self, message: Message) -> None:
        for server in self.servers:
            if server.server_id == message.target:
                server.call(core.step, message)

    def _drop(self, _: Server) -> None:
        if self.in_flight:
            del self.in_flight[self.random.randrange(len(self.in_flight))]

    def _inject_bogus(self, server: Server) -> None:
        term_max = max(other.raft.current_term for other in self.servers)
        message = bogus_message(server.raft, term_max, self.random)
        assert decode(encode(message)) == message, "a bogus message must still decode"
        server.call(core.step, message)

    def _tick(self, server: Server) -> None:
        server.tick(self.random.choice((1, 1, 5)))

    def _propose(self, server: Server) -> None:
        payloads = [bytes(self.random.randrange(97, 122) for _ in range(self.random.randrange(9)))]
        server.call(core.propose, payloads * self.random.choice((1, 3)))

    def _read(self, server: Server) -> None:
        server.call(core.read, 1)

    def _change(self, server: Server) -> None:
        changes = [
            Change(
                self.random.choice((Action.ADD_LEARNER, Action.PROMOTE, Action.DEMOTE)), server_id
            )
            for server_id in self.random.sample((1, 2, 3, 4), self.random.choice((1, 2)))
        ]
        server.call(core.propose_membership, changes)

    def _transfer(self, server: Server) -> None:
        server.call(core.transfer_leader, self.random.choice((1, 2, 3, 4)))

    def _save(self, server: Server) -> None:
        server.save()

    def _crash(self, server: Server) -> None:
        server.restart()

    def _pause_disk(self, server: Server) -> None:
        server.disk_paused = True

    def _write(self, server: Server) -> None:
        if server.writing:
            server.finish_write()
        server.disk_paused = self.random.random() < 0.3


def state_at(committed: dict[int, Entry], last: int) -> bytes:
    """Return the state that results from applying the committed entries up to `last`."""
    entries = [committed[index] for index in range(1, last + 1)]
    return b"".join(entry.payload for entry in entries if entry.kind == COMMAND)


SHORT_LOG = RaftConfig(log_trailing_entries=0, log_behind_bytes_max=0)


def test_inactive_learner_is_not_promoted():
    """Thesis §4.2.1: it may have caught up once, but a dead voter would delay commits."""
    network = Network(
        *(Server(server_id, learners=(4,), config=RaftConfig()) for server_id in (1, 2, 3, 4))
    )
    leader = network.elect(network.servers[1])
    promotion = [Change(Action.PROMOTE, 4)]

    network.partition({1, 2, 3}, {4})
    network.tick(2 * RaftConfig().election_ticks_max)
    refused = leader.call(propose_membership, promotion)
    network.heal()
    network.tick(RaftConfig().heartbeat_ticks)

    assert refused is Refusal.NOT_CAUGHT_UP
    assert isinstance(leader.call(propose_membership, promotion), ProposedAt)


def test_voter_may_lead_until_its_removal_is_committed():
    """Thesis §4.2.2: it may hold the only copy of the entry that removes it."""
    network = Network(Server(1, voters=(1, 2)), Server(2, voters=(1, 2)))
    removed, other = network
    network.elect(removed)
    network.partition({1}, {2})
    removed.call(propose_membership, [Change(Action.REMOVE, 1)])
    network.deliver()
    removed.restart()

    network.heal()
    network.tick(10 * PAPER.election_ticks_max)

    assert other.raft.membership.removed == (1,)
    assert other.raft.commit_index == other.raft.log.last_index


def test_rounds_too_old_for_a_lease_are_discarded():
    """A leader whose rounds are never confirmed must not store them forever."""
    config = RaftConfig(lease_reads=True)
    leader = Server(1, config=config)
    leader.tick(config.election_ticks_min)
    leader.lead()

    for _ in range(50):
        leader.tick(config.heartbeat_ticks)
        leader.receive(HeartbeatReply, 2, read_round=0)

    assert len(leader.raft.rounds_sent) <= 1 + config.lease_ticks() // config.heartbeat_ticks


def test_chunks_are_not_retransmitted_to_a_dead_follower():
    """Otherwise the leader would read and send the same window forever."""
    leader = Server(1, config=SHORT_LOG).lead()
    leader.call(propose, [b"x"])
    leader.acked_by(2)
    leader.save()
    leader.receive(AppendEntriesReply, 3, prev_log_index=0)
    first = leader.sent(InstallSnapshot)

    for _ in range(20):
        leader.tick(RaftConfig().heartbeat_ticks)
        leader.receive(HeartbeatReply, 2)
    again = leader.sent(InstallSnapshot)

    assert [chunk.target for chunk in first] == [3]
    assert len(again) <= RaftConfig().election_ticks_max // RaftConfig().snapshot_retry_ticks + 1
