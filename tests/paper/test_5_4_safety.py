"""§5.4: a leader holds all committed entries, and counts replicas only for its own term."""

import pytest

from kvorum.messages.peer import RequestVote, RequestVoteReply
from kvorum.raft.core import propose
from kvorum.raft.election import campaign
from kvorum.raft.state.record import Role
from tests.support.network import PAPER, Network, Server


@pytest.mark.parametrize("log", [(1,), (1, 2), (1, 1, 4)])
def test_vote_request_describes_the_candidates_log(log):
    """§5.4.1: the RPC includes information about the candidate's log, and goes to all others."""
    candidate = Server(1, log=log)

    candidate.tick(PAPER.election_ticks_max)

    assert [
        (request.target, request.term, request.last_log_index, request.last_log_term)
        for request in candidate.sent(RequestVote)
    ] == [(voter, log[-1] + 1, len(log), log[-1]) for voter in (2, 3)]


@pytest.mark.parametrize(
    ("voter_log", "candidate_log", "granted"),
    [
        ((1,), (1,), True),
        ((1,), (1, 1), True),
        ((1, 1), (1,), False),
        ((1,), (2,), True),
        ((1,), (1, 2), True),
        ((1, 1), (2,), True),
        ((2,), (1,), False),
        ((2,), (1, 1), False),
        ((1, 2), (1,), False),
    ],
)
def test_voter_rejects_candidate_whose_log_is_less_up_to_date(voter_log, candidate_log, granted):
    """§5.4.1: the later last term is more up-to-date; with equal terms, the longer log."""
    voter = Server(1, log=voter_log, term=2)

    voter.receive(
        RequestVote, 2, term=3, last_log_index=len(candidate_log), last_log_term=candidate_log[-1]
    )

    assert [reply.vote_granted for reply in voter.sent(RequestVoteReply)] == [granted]


def test_server_that_lacks_a_committed_entry_cannot_win():
    """§5.4.3: a committed entry is in the logs of the leaders of all higher-numbered terms."""
    behind = Server(3, log=(1,))
    network = Network(Server(1, log=(1, 1)), Server(2, log=(1, 1)), behind)

    behind.call(campaign)
    network.deliver()

    assert behind.raft.role is not Role.LEADER


@pytest.mark.parametrize(
    ("acked_index", "committed"),
    [(1, 0), (2, 0), (3, 3)],
    ids=["term 1", "term 2", "term 3, its own"],
)
def test_only_entries_of_the_leaders_current_term_are_committed_by_counting(acked_index, committed):
    """§5.4.2: Raft never commits entries from previous terms by counting replicas."""
    leader = Server(1, log=(1, 2)).lead()

    leader.acked_by(2, 3, index=acked_index)

    assert leader.raft.current_term == 3
    assert leader.raft.commit_index == committed


@pytest.fixture
def figure_8():
    """Figure 8 up to (c): S1 leads term 4, and its entry of term 2 is on four servers of five."""
    one_entry = PAPER._replace(append_bytes_max=1)
    s1, s2, s3, s4, s5 = servers = [
        Server(server_id, voters=(1, 2, 3, 4, 5), log=(1,), config=one_entry)
        for server_id in (1, 2, 3, 4, 5)
    ]
    network = Network(*servers)

    s1.call(campaign)
    network.deliver(until=lambda: s1.raft.role is Role.LEADER)
    network.partition({1, 2})  # (a)
    network.deliver(until=lambda: s2.terms() == (1, 2))

    s1.restart()
    s5.call(campaign)
    network.deliver(until=lambda: s5.raft.role is Role.LEADER)  # (b)
    s5.outbox.clear()

    s5.restart()
    network.partition({5})
    s1.tick(2 * PAPER.election_ticks_max)
    network.deliver(until=lambda: s3.terms() == s4.terms() == (1, 2) and not s3.outbox)  # (c)
    assert (s1.terms(), s5.terms()) == ((1, 2, 4), (1, 3))
    return network


def test_entry_of_an_earlier_term_on_a_majority_is_not_committed(figure_8):
    """§5.4.2, Figure 8(c): the entry from term 2 is on a majority, but it is not committed."""
    s1, *_ = figure_8

    replicas = [progress for progress in s1.raft.progress.values() if progress.match_index >= 2]

    assert len(replicas) >= 3
    assert s1.raft.role is Role.LEADER
    assert s1.raft.commit_index < 2


def test_entry_of_an_earlier_term_on_a_majority_can_be_overwritten(figure_8):
    """§5.4.2, Figure 8(d): S5 could be elected and overwrite it with its own from term 3."""
    *_, s5 = figure_8
    figure_8.partition({1})

    s5.call(campaign)
    s5.call(campaign)
    figure_8.deliver()

    assert s5.raft.role is Role.LEADER
    assert [server.terms()[:2] for server in figure_8] == [(1, 2)] + [(1, 3)] * 4


def test_committing_a_current_term_entry_protects_earlier_entries(figure_8):
    """§5.4.2, Figure 8(e): the entry from term 2 is then committed too, and S5 cannot win."""
    s1, *_, s5 = figure_8
    figure_8.deliver()
    committed = s1.raft.commit_index
    figure_8.partition({1})

    for _ in range(3):
        s5.call(campaign)
        figure_8.deliver()

    assert committed == 3
    assert s5.raft.role is not Role.LEADER
    assert [server.terms()[:3] for server in figure_8] == [(1, 2, 4)] * 4 + [(1, 3)]


def test_deposed_leaders_uncommitted_entries_are_replaced():
    """§5.4.3, State Machine Safety: no two servers apply different commands at one index."""
    leader, voter, other = network = Network(*(Server(server_id) for server_id in (1, 2, 3)))
    network.elect(leader).call(propose, [b"kept"])
    network.deliver()
    network.partition({1})
    leader.call(propose, [b"lost"])
    network.elect(voter).call(propose, [b"new"])
    network.deliver()

    network.heal()
    network.tick(PAPER.heartbeat_ticks)

    assert leader.state == voter.state == other.state == b"keptnew"
    assert leader.terms() == voter.terms()
