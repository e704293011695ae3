"""The message trace that feeds the web page."""

from collections import Counter
from functools import partial
from itertools import count

import pytest

from kvorum.messages.client import RECEIVED, ROLE_CHANGED, SENT, RaftViewRequest
from kvorum.messages.codec import TAGS
from kvorum.messages.peer import (
    AppendEntries,
    AppendEntriesReply,
    Heartbeat,
    HeartbeatReply,
    InstallSnapshot,
    ReadIndex,
    RequestVote,
    RequestVoteReply,
)
from kvorum.raft import core
from kvorum.raft.core import Action, Change
from kvorum.raft.state.record import Role
from kvorum.raftstore.trace import WATCHED_TICKS, MemberTimes
from tests.raftstore.traced import ALL, TracedServer
from tests.support.network import PAPER, Network

LEADER = 3


@pytest.fixture
def network():
    """Three servers, with server 1 as the leader."""
    config = PAPER._replace(log_trailing_entries=0, log_behind_bytes_max=0)
    clock = partial(next, count(1_000))
    cluster = Network(*(TracedServer(server_id, clock, config=config) for server_id in (1, 2, 3)))
    cluster.elect(cluster.servers[1])
    return cluster


def recorded(network, direction):
    """Count the messages recorded in one direction, keyed the same way at both ends."""
    return Counter(
        ((server_id, row[2]) if direction == SENT else (row[2], server_id), row[3:])
        for server_id, server in network.servers.items()
        for row in server.view().trace
        if row[1] == direction
    )


def kinds(server, after=0):
    """Return the tags of the messages in a server's trace."""
    return {row[3] for row in server.view(after).trace if row[1] != ROLE_CHANGED}


def test_votes_and_role_changes_are_always_recorded(network):
    network.servers[1].call(core.propose, (b"x",))
    network.deliver()

    assert kinds(network.servers[1]) == {TAGS[RequestVote], TAGS[RequestVoteReply]}
    role_changes = [row[2:4] for row in network.servers[1].view().trace if row[1] == ROLE_CHANGED]
    assert role_changes[-1] == (LEADER, 1)


@pytest.mark.parametrize("every", [1, 4])
def test_sender_and_receiver_sample_the_same_messages(network, every):
    for server in network:
        server.view(every=every)
    leader = network.servers[1]
    for number in range(12):
        leader.call(core.propose, (b"x",) * (1 + number % 3))
        leader.call(core.read, number, lease=False)
        network.deliver()
    network.tick(20)

    sent = recorded(network, SENT)
    appends = sum(count for (_, row), count in sent.items() if row[0] == TAGS[AppendEntries])
    assert sent == recorded(network, RECEIVED)
    # 12 appends carry 24 entries to each of 2 followers. Every 4th entry is sampled.
    assert appends == (2 * 12 if every == 1 else 2 * 6)
    assert {TAGS[kind] for kind in (AppendEntriesReply, Heartbeat, HeartbeatReply)} <= kinds(leader)


def test_sampling_stops_when_nobody_is_watching(network):
    leader = network.servers[1]
    leader.view()
    network.tick(WATCHED_TICKS)
    ended = leader.clock()
    network.tick(10)

    times = [row[0] for row in leader.view().trace]
    assert len(times) > WATCHED_TICKS // 10
    assert max(times) < ended


def test_each_row_is_returned_once(network):
    """A cursor beyond the newest row must be from before a reboot, so it returns all rows."""
    rows = network.servers[1].view().trace

    assert network.servers[1].view(after=rows[1][0]).trace == rows[2:]
    assert network.servers[1].view(after=10**9).trace == rows


def test_a_rejected_append_is_recorded(network):
    """It explains why a follower is behind."""
    trace, raft = network.servers[1].trace, network.servers[1].raft
    network.servers[1].view()
    refused = AppendEntriesReply(0, 2, 1, 1, False, 0, 5, 0)
    before = network.servers[1].view().trace[-1][0]

    trace.on_messages(RECEIVED, [refused, ReadIndex(0, 2, 1, 1, 9)], raft)

    (row,) = trace.view(RaftViewRequest(1, before, ALL), raft).trace
    assert row[1:] == (RECEIVED, 2, TAGS[AppendEntriesReply], 0, 1, 0, 0, 5, 0)


def test_a_view_has_the_log_indexes_and_terms(network):
    leader, successor = network.servers[1], network.servers[2]
    leader.call(core.propose, (b"x", b"y"))
    network.deliver()
    network.elect(successor)
    successor.save()
    network.partition({1, 3}, {2})
    successor.call(core.propose, (b"z",))

    view = successor.view()
    state = dict(view.state)
    assert view.terms == ((2, 5),)
    assert (state["first"], state["last"], state["commit"], state["applied"]) == (5, 5, 4, 4)
    assert (state["role"], state["term"], state["voted_for"]) == (LEADER, 2, 2)
    assert network.servers[3].view().terms == ((1, 1), (2, 4))


def test_a_view_has_the_lowest_election_timer_since_the_last_one(network):
    """Heartbeats usually reset the timer before anyone looks."""
    follower = network.servers[2]
    follower.view()
    network.partition({1}, {2, 3})
    follower.tick(6)
    network.heal()
    network.servers[1].tick(5)
    network.deliver()

    assert dict(follower.view().state)["timeout_permille"] < 800
    assert dict(follower.view().state)["timeout_permille"] > 800
    assert dict(network.servers[1].view().state)["timeout_permille"] == 1000


def test_a_view_has_the_progress_of_snapshots(network):
    leader = network.servers[1]
    network.partition({1, 2}, {3})
    for _ in range(3):
        leader.call(core.propose, (b"x" * 2_000,))
        network.deliver()
    leader.save()
    leader.view()
    network.heal()
    network.tick(10)

    chunks = [row for row in leader.view().trace if row[1:4] == (SENT, 3, TAGS[InstallSnapshot])]
    assert chunks[0][4] == 1_000
    leader.raft.progress[3].become_snapshot(leader.disk.base)
    assert leader.view().snapshots == ((3, 0, 0),)
    leader.raft.progress[3].install.expected_bytes = 900
    assert leader.view().snapshots == ((3, 0, 900),)


def test_a_leader_records_when_a_member_changed_and_when_it_first_fell_silent(network):
    raft, times = network.servers[1].raft, MemberTimes(partial(next, count(1)))
    silent = Counter[int]()
    times.on_tick(raft, silent.__getitem__)
    core.propose_membership(raft, [Change(Action.ADD_LEARNER, 4)])
    silent.update(dict.fromkeys((1, 3, 4), raft.config.election_ticks_min))  # 4 never responded

    for _ in range(2):
        times.on_tick(raft, silent.__getitem__)

    assert (times.changed_at, times.lost_at) == ({4: 1}, {3: 2})
    silent.clear()
    times.on_tick(raft, silent.__getitem__)
    assert (times.changed_at, times.lost_at) == ({4: 1}, {})


def test_a_follower_records_when_it_lost_its_leader(network):
    raft, times = network.servers[2].raft, MemberTimes(partial(next, count(1)))
    times.on_tick(raft, int)
    raft.role, raft.leader_id = Role.PRE_CANDIDATE, 0

    for _ in range(2):
        times.on_tick(raft, int)

    assert (times.changed_at, times.lost_at) == ({}, {1: 1})
