"""Thesis §4.3: changing several servers at once with joint consensus."""

import pytest

from kvorum.messages.codec import encode_membership
from kvorum.messages.peer import (
    MEMBERSHIP,
    AppendEntries,
    Entry,
    Membership,
    RequestVote,
    RequestVoteReply,
)
from kvorum.raft.core import Action, Change, propose, propose_membership, read
from kvorum.raft.election import campaign
from kvorum.raft.state.record import Refusal, Role
from tests.support.network import Network, Server

JOINT = Membership(voters=(1, 4, 5), outgoing=(1, 2, 3), removed=(2, 3))
NEW = Membership(voters=(1, 4, 5), removed=(2, 3))
REPLACE_2_AND_3 = [
    Change(Action.PROMOTE, 4),
    Change(Action.PROMOTE, 5),
    Change(Action.REMOVE, 2),
    Change(Action.REMOVE, 3),
]


@pytest.fixture
def leader():
    """The leader of servers 1, 2 and 3, which has proposed replacing 2 and 3 with 4 and 5."""
    leader = Server(1, learners=(4, 5)).lead().acked_by(2, 3, 4, 5)
    leader.call(propose_membership, REPLACE_2_AND_3)
    return leader


def test_several_changes_at_once_go_through_a_joint_membership(leader):
    """§6: the cluster first switches to a transitional configuration, joint consensus."""
    assert leader.raft.membership == JOINT
    assert leader.raft.membership.servers() == {1, 2, 3, 4, 5}


def test_single_change_needs_no_joint_membership():
    """Thesis §4.1: any majority before overlaps with any majority after."""
    leader = Server(1).lead().acked_by(2, 3)

    leader.call(propose_membership, [Change(Action.REMOVE, 3)])

    assert leader.raft.membership == Membership(voters=(1, 2), removed=(3,))


@pytest.mark.parametrize(
    ("acking", "committed"),
    [((2,), False), ((2, 3), False), ((4,), False), ((4, 5), False), ((2, 4), True)],
)
def test_joint_commit_needs_both_majorities(leader, acking, committed):
    """§6: agreement requires separate majorities from both the old and new configurations."""
    leader.acked_by(*acking, index=2)

    assert (leader.raft.commit_index == 2) is committed


@pytest.mark.parametrize(
    ("granted", "role"),
    [
        ((2, 3), Role.CANDIDATE),
        ((4, 5), Role.CANDIDATE),
        ((2,), Role.CANDIDATE),
        ((2, 5), Role.LEADER),
        ((4, 5, 3), Role.LEADER),
    ],
)
def test_joint_election_needs_both_majorities(granted, role):
    """§6: neither configuration can elect a leader on its own."""
    candidate = joint_server()
    candidate.call(campaign)

    for voter in granted:
        candidate.receive(RequestVoteReply, voter, vote_granted=True)

    assert {request.target for request in candidate.sent(RequestVote)} == {2, 3, 4, 5}
    assert candidate.raft.role is role


def test_joint_election_is_lost_if_either_majority_rejects():
    """§6: a candidate needs both majorities, so losing one loses the election."""
    candidate = joint_server()
    candidate.call(campaign)

    candidate.receive(RequestVoteReply, 4, vote_granted=False)
    candidate.receive(RequestVoteReply, 5, vote_granted=False)

    assert candidate.raft.role is Role.FOLLOWER


@pytest.mark.parametrize(
    ("replying", "confirmed"), [((2, 3), False), ((4, 5), False), ((3, 4), True)]
)
def test_joint_read_needs_both_majorities(leader, replying, confirmed):
    """§6, thesis §6.4: a majority of just one configuration does not rule out a newer leader."""
    leader.call(read, 7)

    for voter in replying:
        leader.confirmed_by(voter)

    assert [state.context for state in leader.reads] == ([7] if confirmed else [])


def test_leader_leaves_a_joint_membership_once_it_is_committed(leader):
    """§6: once C_old,new has been committed, it is safe for the leader to create C_new."""
    joint_until_commit = leader.raft.membership

    leader.acked_by(2, 4)

    assert joint_until_commit == JOINT
    assert leader.raft.membership == NEW
    assert leader.raft.commit_index == 2


def test_joint_consensus_continues_until_the_joint_entry_commits():
    """§6: until C_old,new itself commits, the old configuration could still decide alone."""
    leader = Server(1, learners=(4, 5)).lead().acked_by(2, 3, 4, 5)
    leader.call(propose, [b"x"])
    leader.call(propose_membership, REPLACE_2_AND_3)

    leader.acked_by(2, 4, index=2)

    assert leader.raft.commit_index == 2
    assert leader.raft.membership == JOINT


def test_outgoing_voters_do_not_count_after_joint_consensus(leader):
    """§6: C_new is committed under the rules of C_new."""
    leader.acked_by(2, 4)

    leader.acked_by(4)

    assert leader.raft.commit_index == 3


def test_no_change_is_accepted_during_joint_consensus(leader):
    """Thesis §4.3: only one change runs at a time, and it lasts for both steps."""
    while_joint = leader.call(propose_membership, [Change(Action.ADD_LEARNER, 6)])
    leader.acked_by(2, 4)
    while_leaving = leader.call(propose_membership, [Change(Action.ADD_LEARNER, 6)])

    assert while_joint is while_leaving is Refusal.CHANGE_PENDING


def test_new_leader_completes_an_inherited_joint_change():
    """§6: the next leader finds C_old,new in its log, and continues."""
    leader = joint_server().lead()
    commit_before = leader.raft.commit_index

    leader.acked_by(3, 5)

    assert commit_before == 0
    assert leader.raft.membership == NEW


def test_demoted_voter_votes_until_joint_consensus_ends():
    """Thesis §4.3: it still counts in the old majority, and becomes a learner after it."""
    leader = Server(1, learners=(4,)).lead().acked_by(2, 3, 4)
    leader.call(propose_membership, [Change(Action.DEMOTE, 3), Change(Action.PROMOTE, 4)])
    joint = leader.raft.membership

    leader.acked_by(2, 3, 4)

    assert joint == Membership(voters=(1, 2, 4), outgoing=(1, 2, 3), learners_next=(3,))
    assert leader.raft.membership == Membership(voters=(1, 2, 4), learners=(3,))


def test_whole_cluster_can_be_replaced_at_once():
    """§6: a leader that is not in C_new manages the change until it commits, then steps down."""
    old, new = (1, 2, 3), (4, 5, 6)
    network = Network(
        *(Server(server_id, learners=new) for server_id in old),
        *(Server(server_id, voters=old, learners=new) for server_id in new),
    )
    leader, *_, newcomer = network
    network.elect(leader).call(propose, [b"a"])
    network.deliver()

    promotions = [Change(Action.PROMOTE, server_id) for server_id in new]
    leader.call(
        propose_membership, promotions + [Change(Action.REMOVE, server_id) for server_id in old]
    )
    network.deliver()

    assert leader.raft.role is Role.FOLLOWER
    assert newcomer.raft.membership == Membership(voters=new, removed=old)
    assert newcomer.raft.leader_id in new
    assert newcomer.state == b"a"


def joint_server():
    """A server with an uncommitted joint membership from a leader of term 1."""
    server = Server(1)
    payload = encode_membership(JOINT)
    server.receive(AppendEntries, 2, term=1, entries=[Entry(1, MEMBERSHIP, payload)])
    return server
