"""raftstore/trace.py: what servers keep of their messages, so that somebody can see them."""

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
from kvorum.raftstore.trace import WATCHED_TICKS, ServerTrace
from tests.network import PAPER, Network, Server

ALL = 1  # every append and every round of reads
LEADER = 3


class TracedServer(Server):
    """A server whose shell keeps a trace."""

    clock = count(1_000)

    def restart(self):
        self.trace = ServerTrace(partial(next, self.clock))
        super().restart()

    def call(self, event, *arguments, **named):  # noqa: ANN002, ANN003 - as those of the event
        if event is core.step:
            self.trace.on_messages(RECEIVED, arguments)
        answer = super().call(event, *arguments, **named)
        if event is core.tick:
            self.trace.on_tick(self.raft)
        self.trace.on_end(self.raft)
        return answer

    def _send(self, *messages):  # noqa: ANN002 - those of Raft
        self.trace.on_messages(SENT, messages)
        super()._send(*messages)

    def live(self, after=0, every=ALL):
        return self.trace.answer(RaftViewRequest(1, after, every), self.raft)


@pytest.fixture
def network():
    """Three servers; the first one is elected."""
    config = PAPER._replace(log_trailing_entries=0, log_behind_bytes_max=0)
    found = Network(*(TracedServer(at, config=config) for at in (1, 2, 3)))
    found.elect(found.servers[1])
    return found


def halves(network, way):
    """Each server's half of the messages, as both ends know them."""
    return Counter(
        ((at, row[2]) if way == SENT else (row[2], at), row[3:])
        for at, server in network.servers.items()
        for row in server.live().trace
        if row[1] == way
    )


def kinds(server, after=0):
    """The tags of the messages in a server's trace."""
    return {row[3] for row in server.live(after).trace if row[1] != ROLE_CHANGED}


def test_an_election_is_kept_though_nobody_watches(network):
    """Votes and roles are rare; heartbeats and appends are not."""
    network.servers[1].call(core.propose, (b"x",))
    network.deliver()

    assert kinds(network.servers[1]) == {TAGS[RequestVote], TAGS[RequestVoteReply]}
    became = [row[2:4] for row in network.servers[1].live().trace if row[1] == ROLE_CHANGED]
    assert became[-1] == (LEADER, 1)


@pytest.mark.parametrize("every", [1, 4])
def test_both_ends_keep_the_same_messages(network, every):
    """Of many appends and rounds of reads only some, but both halves of each."""
    for server in network:
        server.live(every=every)
    leader = network.servers[1]
    for number in range(12):
        leader.call(core.propose, (b"x",) * (1 + number % 3))
        leader.call(core.read, number, lease=False)
        network.deliver()
    network.tick(20)

    said = halves(network, SENT)
    appends = sum(count for (_, row), count in said.items() if row[0] == TAGS[AppendEntries])
    assert said == halves(network, RECEIVED)
    assert appends == (2 * 12 if every == 1 else 2 * 6)  # 24 entries after the first, each 4th
    assert {TAGS[kind] for kind in (AppendEntriesReply, Heartbeat, HeartbeatReply)} <= kinds(leader)


def test_nothing_more_is_kept_when_nobody_watches_any_longer(network):
    """A question keeps the trace going for some seconds."""
    leader = network.servers[1]
    leader.live()
    network.tick(WATCHED_TICKS)
    ended = next(TracedServer.clock)
    network.tick(10)

    times = [row[0] for row in leader.live().trace]
    assert len(times) > WATCHED_TICKS // 10
    assert max(times) < ended


def test_a_row_comes_once(network):
    """The asker names the last one that it has; after a restart of the machine it has none."""
    rows = network.servers[1].live().trace

    assert network.servers[1].live(after=rows[1][0]).trace == rows[2:]
    assert network.servers[1].live(after=10**9).trace == rows


def test_a_refused_append_is_kept(network):
    """It says why a follower is behind; reads that a follower forwards say nothing."""
    trace, raft = network.servers[1].trace, network.servers[1].raft
    network.servers[1].live()
    refused = AppendEntriesReply(0, 2, 1, 1, False, 0, 5, 0)
    before = network.servers[1].live().trace[-1][0]

    trace.on_messages(RECEIVED, [refused, ReadIndex(0, 2, 1, 1, 9)])

    (row,) = trace.answer(RaftViewRequest(1, before, ALL), raft).trace
    assert row[1:] == (RECEIVED, 2, TAGS[AppendEntriesReply], 0, 1, 0, 0, 5, 0)


def test_a_server_tells_its_marks_and_its_terms(network):
    """The first index of a term is that of the log that is left."""
    leader, successor = network.servers[1], network.servers[2]
    leader.call(core.propose, (b"x", b"y"))
    network.deliver()
    network.elect(successor)
    successor.save()
    network.partition({1, 3}, {2})
    successor.call(core.propose, (b"z",))

    live = successor.live()
    state = dict(live.state)
    assert live.terms == ((2, 5),)
    assert (state["first"], state["last"], state["commit"], state["applied"]) == (5, 5, 4, 4)
    assert (state["role"], state["term"], state["voted_for"]) == (LEADER, 2, 2)
    assert network.servers[3].live().terms == ((1, 1), (2, 4))


def test_the_emptiest_timer_since_the_last_answer_is_told(network):
    """A follower's timer starts anew with each heartbeat, mostly before anybody looks."""
    follower = network.servers[2]
    follower.live()
    network.partition({1}, {2, 3})
    follower.tick(6)
    network.heal()
    network.servers[1].tick(5)
    network.deliver()

    assert dict(follower.live().state)["timeout_permille"] < 800
    assert dict(follower.live().state)["timeout_permille"] > 800
    assert dict(network.servers[1].live().state)["timeout_permille"] == 1000


def test_a_snapshot_on_its_way_is_told(network):
    """How much of it the follower has."""
    leader = network.servers[1]
    network.partition({1, 2}, {3})
    for _ in range(3):
        leader.call(core.propose, (b"x" * 2_000,))
        network.deliver()
    leader.save()
    leader.live()
    network.heal()
    network.tick(10)

    chunks = [row for row in leader.live().trace if row[1:4] == (SENT, 3, TAGS[InstallSnapshot])]
    assert chunks[0][4] == 1_000
    leader.raft.progress[3].become_snapshot(leader.disk.base)
    assert leader.live().snapshots == ((3, 0, 0),)
    leader.raft.progress[3].install.expected_bytes = 900
    assert leader.live().snapshots == ((3, 0, 900),)
