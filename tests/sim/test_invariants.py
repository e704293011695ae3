"""Tests that each invariant of the core simulation detects a violation."""

import re
from collections import Counter
from random import Random

import pytest

from kvorum.messages.codec import encode_membership
from kvorum.messages.peer import (
    COMMAND,
    MEMBERSHIP,
    AppendEntriesReply,
    Entry,
    HardState,
    Heartbeat,
    HeartbeatReply,
    Membership,
    ReadIndexReply,
    RequestVote,
    RequestVoteReply,
    Snapshot,
)
from kvorum.raft import core
from kvorum.raft.state.progress import Progress
from kvorum.raft.state.record import CommittedEntries, RaftConfig, Role, Write
from kvorum.sim.core.disk import SimulatedDisk
from kvorum.sim.core.machine import SimulatedState
from kvorum.sim.invariants.core import Invariants
from kvorum.sim.invariants.history import check_step

TRIO = Membership((1, 2, 3))


def commands(*terms: int):
    """Return one command per term, each with a distinct payload."""
    return tuple(Entry(term, COMMAND, b"%d" % index) for index, term in enumerate(terms, 1))


class Harness:
    """Three servers in term 1 with two durable entries each, and their invariant checker."""

    def __init__(self, members: Membership = TRIO) -> None:
        self.disks = {server: SimulatedDisk(Snapshot(0, 0, members)) for server in (1, 2, 3)}
        self.invariants = Invariants(members, self.disks, Counter())
        self.rafts = {}
        for server, disk in self.disks.items():
            disk.hard_state = HardState(1, 1, 0)
            disk.entries += commands(1, 1)
            self.rafts[server] = core.start(0, server, RaftConfig(), Random(1), disk.load())
            self.invariants.on_start(self.rafts[server])

    def elect(self, server, term=1, voters=(1, 2, 3)):
        """Make `server` the leader, with durable votes that the checker has seen."""
        for voter in voters:
            self.disks[voter].hard_state = HardState(term, server, 0)
            vote = RequestVoteReply(0, voter, server, term, vote_granted=True)
            self.invariants.on_send([vote] if voter != server else [])
        raft = self.rafts[server]
        raft.current_term, raft.role = term, Role.LEADER
        raft.log.append([Entry(term, COMMAND, b"first of %d" % term)])
        self.invariants.observe(raft)
        return raft

    def commit(self, server, index, holders=(1, 2, 3)):
        """Make a leader commit up to `index`, with its log stored on `holders`."""
        raft = self.rafts[server]
        for holder in holders:
            self.disks[holder].entries[:] = raft.log.between(1, raft.log.last_index)
        raft.commit_index = index
        self.invariants.observe(raft)

    def write(self, server, hard_state, first_index=3, entries=(), snapshot=None, base=None):
        """Pass a write to the checker."""
        write = Write(1, hard_state, snapshot, base, first_index, tuple(entries), ())
        self.invariants.on_write(
            server, write, SimulatedState(snapshot[0], 0) if snapshot else None
        )


@pytest.fixture
def harness():
    return Harness()


def violates(message):
    """Expect an invariant violation with this message."""
    return pytest.raises(AssertionError, match=re.escape(message))


def test_detects_two_leaders_in_one_term(harness):
    harness.elect(1)
    harness.rafts[2].role = Role.LEADER

    with violates("election safety: S1 and S2 lead term 1"):
        harness.invariants.observe(harness.rafts[2])


def test_detects_leader_elected_without_a_majority(harness):
    with violates("election safety: elected without a majority"):
        harness.elect(2, term=2, voters=(2,))


def test_detects_leader_missing_a_committed_entry(harness):
    harness.elect(1)
    harness.commit(1, 3)

    with violates("leader completeness: S2 leads term 2 without entry 3"):
        harness.elect(2, term=2)


def test_detects_leader_deleting_entries(harness):
    raft = harness.elect(1)
    raft.log.truncate_from(2)

    with violates("leader append-only"):
        harness.invariants.observe(raft)


def test_detects_different_entries_with_the_same_index_and_term(harness):
    harness.write(1, HardState(2, 0, 0), entries=[Entry(2, COMMAND, b"one")])

    with violates("log matching: logs differ at or before 3/2"):
        harness.write(2, HardState(2, 0, 0), entries=[Entry(2, COMMAND, b"other")])


def test_detects_same_entry_after_different_prefixes(harness):
    harness.write(1, HardState(3, 0, 0), entries=[Entry(3, COMMAND, b"same")])
    harness.disks[2].entries[1] = Entry(2, COMMAND, b"differs")

    with violates("log matching"):
        harness.write(2, HardState(3, 0, 0), entries=[Entry(3, COMMAND, b"same")])


def test_detects_commit_without_a_durable_majority(harness):
    harness.elect(1)

    with violates("commit: entry 3 is not durable on a majority"):
        harness.commit(1, 3, holders=(1,))


def test_detects_commit_by_counting_an_earlier_term(harness):
    harness.elect(1, term=2)

    with violates("commit: an entry of an earlier term was counted"):
        harness.commit(1, 2)


def test_detects_decreasing_commit_index(harness):
    harness.elect(1)
    harness.commit(1, 3)

    with violates("monotonicity: commit index decreased"):
        harness.commit(1, 2)


def test_detects_commit_by_a_follower(harness):
    harness.rafts[2].commit_index = 1

    with violates("commit: S2 is ahead at 1"):
        harness.invariants.observe(harness.rafts[2])


def test_detects_commit_of_a_different_entry(harness):
    harness.elect(1)
    harness.commit(1, 3)
    harness.rafts[2].log.append([Entry(2, COMMAND, b"other")])
    harness.rafts[2].commit_index = 3

    with violates("state machine safety: S2 has a different entry at 3"):
        harness.invariants.observe(harness.rafts[2])


@pytest.mark.parametrize(
    ("state", "first", "entries", "message"),
    [
        (SimulatedState(0, 0), 2, commands(1, 1)[1:], "2 is out of order"),
        (SimulatedState(2, 0), 2, commands(1, 1)[1:], "2 is out of order"),
        (SimulatedState(0, 0), 1, [Entry(1, COMMAND, b"other")], "wrong entries from 1"),
        (SimulatedState(0, 0), 1, commands(1, 1, 1, 1), "wrong entries from 1"),
    ],
)
def test_detects_wrong_or_out_of_order_apply(harness, state, first, entries, message):
    harness.elect(1)
    harness.commit(1, 3)

    with violates(f"state machine safety: {message}"):
        harness.invariants.on_apply(state, CommittedEntries(first, tuple(entries)))


def test_detects_diverged_state(harness):
    harness.elect(1)
    harness.commit(1, 3)

    with violates("state machine safety: wrong state at 2"):
        harness.invariants.check_state(SimulatedState(2, digest=7))


def test_detects_command_committed_twice(harness):
    raft = harness.elect(1)
    raft.log.append([raft.log.entry_at(1)])
    harness.invariants.observe(raft)

    with violates("exactly once"):
        harness.commit(1, 4)


@pytest.mark.parametrize(
    ("message", "violation"),
    [
        (HeartbeatReply(0, 2, 1, 2, 1), "durability: term sent before it was durable"),
        (RequestVoteReply(0, 2, 3, 1, vote_granted=True), "durability: vote sent before"),
        (RequestVote(0, 2, 1, 1, 2, 1, leadership_transfer=False), "durability: vote sent before"),
        (AppendEntriesReply(0, 2, 1, 1, True, 9, 9, 0), "durability: entry acked before"),
        (AppendEntriesReply(0, 2, 1, 1, True, 3, 3, 0), "ack: mismatch"),
        (Heartbeat(0, 1, 2, 1, 3, 1), "commit: heartbeat commits an entry that its receiver lacks"),
        (Heartbeat(0, 1, 2, 1, 4, 1), "commit: index not committed"),
        (Heartbeat(0, 2, 1, 1, 0, 1), "election safety: not the leader"),
        (ReadIndexReply(0, 1, 2, 1, 1, 9), "read safety: the index is not committed"),
    ],
)
def test_detects_unsafe_message(harness, message, violation):
    harness.elect(1)
    harness.commit(1, 3, holders=(1, 3))
    harness.disks[2].entries.append(Entry(0, COMMAND, b"other"))

    with violates(violation):
        harness.invariants.on_send([message])


def test_detects_second_vote_in_a_term(harness):
    harness.disks[2].hard_state = HardState(1, 3, 0)
    harness.invariants.on_send([RequestVoteReply(0, 2, 3, 1, vote_granted=True)])
    harness.disks[2].hard_state = HardState(1, 1, 0)

    with violates("election safety: S2 votes twice in term 1"):
        harness.invariants.on_send([RequestVoteReply(0, 2, 1, 1, vote_granted=True)])


@pytest.mark.parametrize(
    ("hard_state", "message"),
    [
        (HardState(0, 0, 0), "monotonicity: durable term decreased"),
        (HardState(1, 2, 0), "election safety: the durable vote changed"),
        (HardState(1, 1, 4), "monotonicity: durable commit index decreased or is too high"),
    ],
)
def test_detects_write_that_regresses_the_hard_state(harness, hard_state, message):
    harness.elect(1)

    with violates(message):
        harness.write(1, hard_state)


def test_detects_write_over_a_committed_entry(harness):
    harness.elect(1)
    harness.commit(1, 3)

    with violates("truncation: S1 drops committed entry 3"):
        harness.write(1, HardState(2, 0, 3), entries=[Entry(2, COMMAND, b"other")])


def test_detects_gap_in_the_log(harness):
    with violates("log matching: a gap"):
        harness.write(1, HardState(1, 1, 0), first_index=5, entries=commands(1))


@pytest.mark.parametrize(
    ("base", "message"),
    [
        (Snapshot(2, 1, TRIO), "compaction: past the durable state"),
        (Snapshot(1, 2, TRIO), "compaction: 1 was committed in another term"),
        (Snapshot(1, 1, Membership((1, 2))), "compaction: wrong membership at 1"),
    ],
)
def test_detects_invalid_compaction(harness, base, message):
    harness.elect(1)
    harness.commit(1, 3)
    harness.disks[1].state = SimulatedState(1, 0)

    with violates(message):
        harness.write(1, HardState(1, 1, 3), base=base)


@pytest.mark.parametrize(
    ("snapshot", "message"),
    [
        (Snapshot(9, 1, TRIO), "compaction: 9 is not committed"),
        (Snapshot(2, 1, Membership()), "snapshot: wrong membership at 2"),
        (Snapshot(0, 0, TRIO), "snapshot: stale"),
        (Snapshot(2, 1, TRIO), "state machine safety: wrong state at 2"),
    ],
)
def test_detects_invalid_snapshot(harness, snapshot, message):
    harness.elect(1)
    harness.commit(1, 3)

    with violates(message):
        harness.write(2, HardState(1, 1, 3), snapshot=snapshot)


@pytest.mark.parametrize("read_index", [2, 9])
def test_detects_non_linearizable_read(harness, read_index):
    harness.elect(1)
    harness.commit(1, 3)

    with violates("read safety"):
        harness.invariants.on_read(read_index, floor=3)


JOINT = Membership((1, 2, 4), (1, 2, 3), (), (3,))


@pytest.mark.parametrize(
    ("old", "new", "message"),
    [
        (TRIO, Membership((1, 2)), "a server left without being marked removed"),
        (TRIO, Membership((1, 2, 3, 4)), "a new voter was never a learner"),
        (Membership((1,), removed=(2,)), Membership((1,)), "a removed ID was dropped"),
        (
            Membership((1,), removed=(2,)),
            Membership((1,), learners=(2,), removed=(2,)),
            "a removed server came back",
        ),
        (TRIO, Membership((1,), (), (2, 3)), "two voters changed without joint consensus"),
        (TRIO, Membership((1,), (1, 2), (), (2, 3)), "outgoing differs from the old voters"),
        (JOINT, JOINT._replace(learners=(5,)), "joint after joint"),
        (JOINT, Membership((1, 2, 3, 4)), "ending joint consensus changed voters"),
        (JOINT, Membership((1, 2, 4), removed=(3,)), "ending joint consensus changed learners"),
    ],
)
def test_detects_illegal_membership_change(old, new, message):
    with violates(f"membership: {message}"):
        check_step(old, new)


@pytest.mark.parametrize(
    ("commit", "last_index", "message"),
    [(0, 2, "another is pending"), (2, 2, "first commit"), (3, 1005, "learner lags")],
)
def test_detects_premature_membership_change(commit, last_index, message):
    harness = Harness(Membership((1, 2), learners=(3,)))
    raft = harness.elect(1, term=2, voters=(1, 2))
    raft.commit_index = commit
    before = harness.invariants.log_end(raft)._replace(
        last_index=last_index, membership_index=2 if message == "another is pending" else 0
    )
    payload = encode_membership(Membership((1, 2, 3)))
    raft.log.append([Entry(2, MEMBERSHIP, payload)])
    harness.disks[3].hard_state = HardState(2, 0, 0)
    if commit == 3:
        harness.commit(1, 3)
    harness.invariants._scan(raft, harness.invariants._views[1])

    with violates(message):
        harness.invariants.on_change(raft, before)


@pytest.mark.parametrize(
    ("overflow", "message"),
    [
        (lambda raft: raft.reads_to_forward.extend(range(9)), "bounds: reads"),
        (lambda raft: raft.after_write.update(dict.fromkeys(range(99))), "bounds: messages"),
        (lambda raft: raft.rounds_sent.extend([(1, 1)] * 99), "bounds: rounds"),
        (lambda raft: raft.progress[2].inflight.extend([(1, 1)] * 99), "bounds: inflight"),
        (lambda raft: setattr(raft.progress[2], "inflight_bytes", 2**40), "bounds: inflight b"),
    ],
)
def test_detects_queue_over_its_limit(harness, overflow, message):
    raft = harness.rafts[1]
    raft.config = raft.config._replace(reads_max=8)
    raft.progress[2] = Progress(1)
    overflow(raft)

    with violates(message):
        harness.invariants.check_bounds(raft)


def test_detects_restart_that_differs_from_disk(harness):
    harness.rafts[1].voted_for = 2

    with violates("restart: vote differs from disk"):
        harness.invariants.on_start(harness.rafts[1])
