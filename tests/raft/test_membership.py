"""Tests for raft/membership.py: computing changes, and when they take effect."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvorum.messages.codec import (
    INTEGER_MAX,
    MEMBERS_MAX,
    REMOVED_MAX,
    decode_membership,
    encode_membership,
    membership_error,
)
from kvorum.messages.peer import AppendEntries, AppendEntriesReply, Heartbeat, Membership, Snapshot
from kvorum.raft import core
from kvorum.raft.core import Action, Change
from kvorum.raft.membership import after_joint, apply_changes, memberships_in
from kvorum.raft.state.quorum import majority
from kvorum.raft.state.record import ProposedAt, RaftConfig, Refusal, Role
from tests.support.network import PAPER, Network, Server, commands, membership_entry

TRIO = Membership((1, 2, 3))
change_lists = st.lists(st.builds(Change, st.sampled_from(Action), st.integers(1, 6)), max_size=5)


# Computing a membership.


@given(st.lists(change_lists, min_size=1, max_size=8))
def test_any_sequence_of_changes_keeps_the_membership_valid(steps):
    """Thesis §4: every intermediate membership is valid and survives a round trip."""
    membership, removed = TRIO, set[int]()
    for changes in steps:
        after = apply_changes(membership, changes)
        if isinstance(after, Refusal):
            continue
        for following in [after, after_joint(after)] if after.outgoing else [after]:
            assert membership_error(following) == ""
            assert decode_membership(encode_membership(following)) == following
            assert removed <= set(following.removed), "a removed server stays removed"
            membership, removed = following, set(following.removed)
        assert not removed & membership.servers()


@given(change_lists, change_lists)
def test_membership_is_joint_exactly_if_majorities_may_not_overlap(first, second):
    """Thesis §4.1, §4.3: only a change of a single voter is safe in one step."""
    before = apply_changes(TRIO, first)
    before = TRIO if isinstance(before, Refusal) else before
    before = after_joint(before) if before.outgoing else before
    after = apply_changes(before, second)
    if isinstance(after, Refusal):
        return

    differing = set(before.voters) ^ set(after.voters)
    assert bool(after.outgoing) == (len(differing) > 1)
    if after.outgoing:
        assert after.outgoing == before.voters
    else:
        all_voters = {*before.voters, *after.voters}
        assert majority(before.voters) + majority(after.voters) > len(all_voters), "they overlap"


@given(change_lists)
def test_leaving_a_joint_membership_keeps_voters_and_learners(changes):
    """Thesis §4.3: a voter that was demoted in it becomes a learner."""
    after = apply_changes(TRIO, changes)
    if isinstance(after, Refusal) or not after.outgoing:
        return
    final = after_joint(after)

    assert final.voters == after.voters
    assert set(final.learners) == {*after.learners, *after.learners_next}
    dropped = after.servers() - final.servers()
    assert dropped <= set(after.outgoing) & set(after.removed)


@pytest.mark.parametrize(
    ("changes", "expected"),
    [
        ([Change(Action.ADD_LEARNER, 4)], Membership((1, 2, 3), learners=(4,))),
        ([Change(Action.DEMOTE, 3)], Membership((1, 2), learners=(3,))),
        ([Change(Action.REMOVE, 3)], Membership((1, 2), removed=(3,))),
        (
            [Change(Action.ADD_LEARNER, 4), Change(Action.PROMOTE, 4), Change(Action.DEMOTE, 1)],
            Membership((2, 3, 4), (1, 2, 3), learners_next=(1,)),
        ),
        (
            [Change(Action.REMOVE, 2), Change(Action.REMOVE, 3)],
            Membership((1,), (1, 2, 3), removed=(2, 3)),
        ),
        (
            [Change(Action.DEMOTE, 3), Change(Action.PROMOTE, 3), Change(Action.REMOVE, 2)],
            Membership((1, 3), removed=(2,)),
        ),
    ],
    ids=["add", "demote", "remove", "swap", "remove two", "demote and promote"],
)
def test_changes_are_applied_in_order(changes, expected):
    assert apply_changes(TRIO, changes) == expected


@pytest.mark.parametrize(
    ("changes", "refusal"),
    [
        ([], Refusal.NO_CHANGE),
        ([Change(Action.ADD_LEARNER, 1)], Refusal.NO_CHANGE),
        ([Change(Action.PROMOTE, 1)], Refusal.NO_CHANGE),
        ([Change(Action.REMOVE, 9)], Refusal.NO_CHANGE),
        ([Change(Action.ADD_LEARNER, 4), Change(Action.REMOVE, 4)], Refusal.NO_CHANGE),
        ([Change(Action.PROMOTE, 9)], Refusal.UNKNOWN_SERVER),
        ([Change(Action.DEMOTE, 9)], Refusal.UNKNOWN_SERVER),
        ([Change(Action.REMOVE, 3), Change(Action.ADD_LEARNER, 3)], Refusal.REMOVED_ID),
        ([Change(Action.DEMOTE, server) for server in (1, 2, 3)], Refusal.NO_VOTERS),
        ([Change(Action.REMOVE, server) for server in (1, 2, 3)], Refusal.NO_VOTERS),
        ([Change(Action.ADD_LEARNER, 0)], Refusal.INVALID_ID),
        ([Change(Action.REMOVE, -1)], Refusal.INVALID_ID),
        ([Change(Action.ADD_LEARNER, INTEGER_MAX + 1)], Refusal.INVALID_ID),
    ],
    ids=str,
)
def test_invalid_change_refuses_the_whole_request(changes, refusal):
    assert apply_changes(TRIO, changes) is refusal
    if refusal is not Refusal.NO_CHANGE:
        assert apply_changes(TRIO, [Change(Action.ADD_LEARNER, 7), *changes]) is refusal


def test_members_and_removed_ids_are_bounded():
    full = Membership((1,), learners=tuple(range(2, MEMBERS_MAX + 1)))
    many_removed = Membership((1, 2), removed=tuple(range(10, 10 + REMOVED_MAX)))

    assert apply_changes(full, [Change(Action.ADD_LEARNER, 1_000)]) is Refusal.TOO_MANY
    assert apply_changes(many_removed, [Change(Action.REMOVE, 2)]) is Refusal.TOO_MANY
    almost = full._replace(learners=full.learners[:-1])
    assert apply_changes(almost, [Change(Action.ADD_LEARNER, MEMBERS_MAX)]) == full


def test_member_limit_includes_outgoing_voters():
    """Peers could not decode a joint membership that exceeds the limit."""
    full = Membership(tuple(range(1, MEMBERS_MAX + 1)))
    swap = [Change(Action.REMOVE, 1), Change(Action.ADD_LEARNER, 1_000)]

    assert apply_changes(full, swap) is Refusal.TOO_MANY


# Proposing a change.


def test_only_a_leader_accepts_a_change():
    assert add(Server(1), 4) is Refusal.NOT_LEADER


def test_no_change_before_the_terms_first_commit():
    """Otherwise two leaders could commit changes with disjoint majorities (Ongaro 2015)."""
    leader = Server(1).lead()

    assert add(leader, 4) is Refusal.NOT_READY
    leader.acked_by(2)
    assert isinstance(add(leader, 4), ProposedAt)


def test_change_is_pending_until_joint_consensus_ends():
    """Thesis §4.3: committing the joint entry does not complete the change."""
    leader = Server(1, voters=(1, 2, 3, 4, 5)).lead().acked_by(2, 3)
    remove_two = [Change(Action.REMOVE, 4), Change(Action.REMOVE, 5)]
    joint = leader.call(core.propose_membership, remove_two)
    assert isinstance(joint, ProposedAt)
    leader.acked_by(2, 3, index=joint.last_index)
    assert leader.raft.membership == Membership((1, 2, 3), removed=(4, 5)), "C_new was appended"

    assert add(leader, 6) is Refusal.CHANGE_PENDING
    leader.acked_by(2)
    assert isinstance(add(leader, 6), ProposedAt)


def test_no_change_during_a_transfer():
    """Thesis §3.10: the log must not grow while the transferee catches up."""
    leader = Server(1).lead().acked_by(2)
    leader.call(core.transfer_leader, 3)

    assert add(leader, 4) is Refusal.TRANSFERRING


def test_invalid_change_appends_nothing():
    leader = Server(1).lead().acked_by(2)

    assert promote(leader, 9) is Refusal.UNKNOWN_SERVER
    assert leader.terms() == (1,)


def test_learner_is_promoted_only_when_caught_up():
    """A voter that is far behind would stall commits."""
    leader = Server(1, learners=(4,), config=PAPER._replace(promote_lag_entries_max=2))
    leader.lead().acked_by(2)
    assert promote(leader, 4) is Refusal.NOT_CAUGHT_UP, "it has never responded"

    leader.acked_by(4)
    leader.call(core.propose, (b"1", b"2", b"3"))
    assert promote(leader, 4) is Refusal.NOT_CAUGHT_UP, "it is three entries behind"

    leader.acked_by(4, index=2)
    assert isinstance(promote(leader, 4), ProposedAt)


def test_server_cannot_be_added_and_promoted_in_one_change():
    """The leader knows nothing about its log yet."""
    leader = Server(1).lead().acked_by(2)
    both = [Change(Action.ADD_LEARNER, 4), Change(Action.PROMOTE, 4)]

    assert leader.call(core.propose_membership, both) is Refusal.NOT_CAUGHT_UP


def test_lagging_learner_is_not_promoted_along_with_leader_removal():
    leader = Server(1, learners=(4,)).lead().acked_by(2)
    changes = [Change(Action.REMOVE, 1), Change(Action.PROMOTE, 4)]

    assert leader.call(core.propose_membership, changes) is Refusal.NOT_CAUGHT_UP


def add(leader: Server, server: int) -> ProposedAt | Refusal:
    return leader.call(core.propose_membership, [Change(Action.ADD_LEARNER, server)])


def promote(leader: Server, server: int) -> ProposedAt | Refusal:
    return leader.call(core.propose_membership, [Change(Action.PROMOTE, server)])


# When a membership takes effect.


def test_change_takes_effect_when_appended():
    """§6: a server uses the latest membership in its log, committed or not."""
    leader = Server(1).lead().acked_by(2)
    leader.sent(AppendEntries)

    propose(leader, (Action.ADD_LEARNER, 4))

    assert leader.raft.membership.learners == (4,)
    assert 4 in {append.target for append in leader.sent(AppendEntries)}


def test_truncated_change_is_rolled_back():
    follower = Server(1, term=1)
    with_learner = Membership((1, 2, 3), learners=(4,))
    follower.receive(
        AppendEntries,
        2,
        entries=(
            membership_entry(1, with_learner),
            membership_entry(1, TRIO),
            membership_entry(1, with_learner),
        ),
    )
    assert follower.raft.membership == with_learner

    follower.receive(AppendEntries, 3, term=2, entries=commands(2))

    assert follower.raft.memberships == [(0, TRIO)]


def test_pending_ack_of_truncated_entries_is_dropped():
    """A reply that was waiting for the disk must not acknowledge deleted entries."""
    follower = Server(1, term=1)
    follower.disk_paused = True
    follower.receive(AppendEntries, 2, entries=commands(1))
    follower.receive(AppendEntries, 2, prev_log_index=1, prev_log_term=1, entries=commands(1, 1))

    after = {"prev_log_index": 1, "prev_log_term": 1}
    follower.receive(AppendEntries, 3, term=2, **after, entries=commands(2, 2))
    finish_writes(follower)

    replies = follower.sent(AppendEntriesReply)
    assert [(reply.target, reply.match_index) for reply in replies] == [(2, 1), (3, 3)]


def test_acknowledgements_before_a_conflict_are_kept():
    """Entries before the conflict are still in the log, whichever leader sent them."""
    follower = Server(1, voters=(1, 2, 3, 4, 5))
    follower.disk_paused = True
    follower.receive(Heartbeat, 2, term=1)  # from here on the disk is busy writing the term
    follower.receive(AppendEntries, 2, entries=commands(1))
    after = {"prev_log_index": 1, "prev_log_term": 1}
    follower.receive(AppendEntries, 3, term=2, **after, entries=commands(2))

    follower.receive(AppendEntries, 4, term=3, **after, entries=commands(3))
    finish_writes(follower)

    replies = follower.sent(AppendEntriesReply)
    assert [(reply.target, reply.match_index) for reply in replies] == [(2, 1), (4, 2)]


def test_memberships_are_recovered_from_the_log():
    """§6: after a restart, the latest one in the log applies, or else the snapshot's."""
    base = Snapshot(4, 1, TRIO)
    with_learner = Membership((1, 2, 3), learners=(4,))

    assert memberships_in(base, []) == [(4, TRIO)]
    entries = [*commands(1), membership_entry(1, with_learner)]
    assert memberships_in(base, entries) == [(4, TRIO), (6, with_learner)]


def test_compaction_keeps_the_membership_that_is_still_needed():
    """A later, uncommitted membership may still be rolled back to it."""
    leader = Server(1, config=PAPER._replace(log_trailing_entries=0)).lead().acked_by(2)
    propose(leader, (Action.ADD_LEARNER, 4))
    leader.acked_by(2, 3, 4)
    propose(leader, (Action.REMOVE, 3))

    leader.save()

    assert leader.raft.log.truncated_index == 2
    four, less = (
        Membership((1, 2, 3), learners=(4,)),
        Membership((1, 2), learners=(4,), removed=(3,)),
    )
    assert leader.raft.memberships == [(2, four), (3, less)]
    assert leader.disk.base == Snapshot(2, 1, four)


# The leader's response to a change.


def test_leader_tracks_the_progress_of_exactly_the_members():
    """§6: progress is created and deleted with the membership."""
    leader = Server(1).lead().acked_by(2, 3)
    propose(leader, (Action.ADD_LEARNER, 4))
    assert set(leader.raft.progress) == {1, 2, 3, 4}
    leader.acked_by(2)

    propose(leader, (Action.REMOVE, 3))

    assert set(leader.raft.progress) == {1, 2, 4}
    match_index = leader.raft.progress[2].match_index
    leader.receive(AppendEntriesReply, 3, success=True, match_index=3)
    assert (set(leader.raft.progress), match_index) == ({1, 2, 4}, 2), "its ack is ignored"


def test_new_member_counts_as_active_until_the_next_quorum_check():
    """Adding a server that is still starting up must not depose the leader."""
    leader = Server(1, voters=(1,), config=RaftConfig()).lead()
    propose(leader, (Action.ADD_LEARNER, 4))
    leader.acked_by(4)
    propose(leader, (Action.PROMOTE, 4))

    leader.tick(RaftConfig().election_ticks_max)

    assert leader.raft.role is Role.LEADER


def test_removed_leader_leads_until_removal_commits():
    """Thesis §4.2.2: it does not count itself, and steps down afterwards."""
    leader = Server(1).lead().acked_by(2, 3)
    propose(leader, (Action.REMOVE, 1))
    leader.acked_by(2)
    assert leader.raft.commit_index == 1, "both remaining voters must ack"

    leader.acked_by(3)

    assert (leader.raft.role, leader.raft.commit_index) == (Role.FOLLOWER, 2)
    leader.tick(100)
    assert leader.raft.role is Role.FOLLOWER, "it must not campaign again"


def test_successor_takes_over_from_a_removed_leader():
    """Thesis §4.2.2: another server takes over without waiting for a timeout."""
    network = Network(*(Server(server_id, config=RaftConfig()) for server_id in (1, 2, 3)))
    leader = network.elect(network.servers[1])

    propose(leader, (Action.REMOVE, 1))
    network.deliver()

    leaders = [server for server in network if server.raft.role is Role.LEADER]
    assert [successor.server_id for successor in leaders] in ([2], [3])
    assert {server.raft.commit_index for server in network} >= {2}


def test_last_other_server_can_be_removed():
    """Thesis §4.1: the leader is then a majority by itself."""
    leader = Server(1, voters=(1, 2)).lead().acked_by(2)
    propose(leader, (Action.REMOVE, 2))

    assert leader.raft.commit_index == 2, "its own disk is enough"
    assert leader.raft.membership == Membership((1,), removed=(2,))


def propose(leader: Server, *changes: tuple[Action, int]) -> None:
    """Propose a membership change and assert that it is accepted."""
    result = leader.call(core.propose_membership, [Change(*change) for change in changes])
    assert isinstance(result, ProposedAt)


def finish_writes(server: Server) -> None:
    while server.writing:
        server.finish_write()
