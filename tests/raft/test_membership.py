"""raft/membership.py: what changes make of a membership, and when one is in force."""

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
from kvorum.messages.peer import (
    MEMBERSHIP,
    AppendEntries,
    AppendEntriesReply,
    Entry,
    Heartbeat,
    Membership,
    Snapshot,
)
from kvorum.raft import core
from kvorum.raft.core import Action, Change
from kvorum.raft.membership import changed, left, memberships_in
from kvorum.raft.state.quorum import majority
from kvorum.raft.state.record import ProposedAt, RaftConfig, Refusal, Role
from tests.network import PAPER, Network, Server, commands

TRIO = Membership((1, 2, 3))
change_lists = st.lists(st.builds(Change, st.sampled_from(Action), st.integers(1, 6)), max_size=5)


# Computing a membership.


@given(st.lists(change_lists, min_size=1, max_size=8))
def test_a_series_of_changes_keeps_the_membership_legal(steps):
    """Thesis §4: every membership on the way can be encoded and decoded."""
    membership, spent = TRIO, set[int]()
    for changes in steps:
        after = changed(membership, changes)
        if isinstance(after, Refusal):
            continue
        for following in [after, left(after)] if after.outgoing else [after]:
            assert membership_error(following) == ""
            assert decode_membership(encode_membership(following)) == following
            assert spent <= set(following.removed), "a removed server stays removed (M6)"
            membership, spent = following, set(following.removed)
        assert not spent & membership.servers()


@given(change_lists, change_lists)
def test_a_membership_is_joint_exactly_if_majorities_may_not_overlap(first, second):
    """Thesis §4.1, §4.3: one voter more or less is safe in one step, a larger change is not."""
    before = changed(TRIO, first)
    before = TRIO if isinstance(before, Refusal) else before
    before = left(before) if before.outgoing else before
    after = changed(before, second)
    if isinstance(after, Refusal):
        return

    differing = set(before.voters) ^ set(after.voters)
    assert bool(after.outgoing) == (len(differing) > 1)
    if after.outgoing:
        assert after.outgoing == before.voters
    else:
        everyone = {*before.voters, *after.voters}
        assert majority(before.voters) + majority(after.voters) > len(everyone), "they overlap"


@given(change_lists)
def test_leaving_a_joint_membership_keeps_voters_and_learners(changes):
    """Thesis §4.3: a voter that was demoted in it becomes a learner."""
    after = changed(TRIO, changes)
    if isinstance(after, Refusal) or not after.outgoing:
        return
    final = left(after)

    assert final.voters == after.voters
    assert set(final.learners) == {*after.learners, *after.learners_next}
    gone = after.servers() - final.servers()
    assert gone <= set(after.outgoing) & set(after.removed)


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
    ids=["add", "demote", "remove", "swap", "remove two", "there and back"],
)
def test_changes_are_made_in_order(changes, expected):
    """Thesis §4: several changes give the same membership as one after the other."""
    assert changed(TRIO, changes) == expected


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
def test_an_impossible_change_refuses_the_whole_request(changes, refusal):
    """A refusal is a value, and none of the other changes is made."""
    assert changed(TRIO, changes) is refusal
    if refusal is not Refusal.NO_CHANGE:
        assert changed(TRIO, [Change(Action.ADD_LEARNER, 7), *changes]) is refusal


def test_a_membership_is_bounded():
    """O3: members and removed ids are bounded; a membership at the bound is legal."""
    full = Membership((1,), learners=tuple(range(2, MEMBERS_MAX + 1)))
    worn = Membership((1, 2), removed=tuple(range(10, 10 + REMOVED_MAX)))

    assert changed(full, [Change(Action.ADD_LEARNER, 1_000)]) is Refusal.TOO_MANY
    assert changed(worn, [Change(Action.REMOVE, 2)]) is Refusal.TOO_MANY
    almost = full._replace(learners=full.learners[:-1])
    assert changed(almost, [Change(Action.ADD_LEARNER, MEMBERS_MAX)]) == full


def test_a_joint_membership_counts_outgoing_voters_too():
    """O3: they are members while it lasts, and no server must get a membership it cannot decode."""
    full = Membership(tuple(range(1, MEMBERS_MAX + 1)))
    swap = [Change(Action.REMOVE, 1), Change(Action.ADD_LEARNER, 1_000)]

    assert changed(full, swap) is Refusal.TOO_MANY


# When a change may be proposed.


def test_only_a_leader_accepts_a_change():
    """Thesis §4.1: a follower cannot append to the log."""
    assert add(Server(1), 4) is Refusal.NOT_LEADER


def test_no_change_before_the_terms_first_commit():
    """M1: else two leaders could each change the other's majority (Ongaro 2015)."""
    leader = Server(1).lead()

    assert add(leader, 4) is Refusal.NOT_READY
    leader.acknowledged(2)
    assert isinstance(add(leader, 4), ProposedAt)


def test_one_change_at_a_time():
    """M4: the next one waits until this one is committed."""
    leader = Server(1).lead().acknowledged(2)
    add(leader, 4)

    assert add(leader, 5) is Refusal.CHANGE_PENDING
    leader.acknowledged(2)
    assert isinstance(add(leader, 5), ProposedAt)


def test_a_joint_membership_is_a_change_until_it_is_left():
    """Thesis §4.3: the joint membership is committed, the change is not complete."""
    leader = Server(1, voters=(1, 2, 3, 4, 5)).lead().acknowledged(2, 3)
    two_less = [Change(Action.REMOVE, 4), Change(Action.REMOVE, 5)]
    joint = leader.do(core.propose_membership, two_less)
    assert isinstance(joint, ProposedAt)
    leader.acknowledged(2, 3, index=joint.last_index)
    assert leader.raft.membership == Membership((1, 2, 3), removed=(4, 5)), "being left"

    assert add(leader, 6) is Refusal.CHANGE_PENDING
    leader.acknowledged(2)
    assert isinstance(add(leader, 6), ProposedAt)


def test_no_change_during_a_transfer():
    """Thesis §3.10: the log must not grow while the transferee catches up."""
    leader = Server(1).lead().acknowledged(2)
    leader.do(core.transfer_leader, 3)

    assert add(leader, 4) is Refusal.TRANSFERRING


def test_an_impossible_change_leaves_the_log_alone():
    """The leader returns the refusal and appends nothing."""
    leader = Server(1).lead().acknowledged(2)

    assert promote(leader, 9) is Refusal.UNKNOWN_SERVER
    assert leader.terms() == (1,)


def test_a_learner_is_promoted_only_when_caught_up():
    """M5: the vote of a server that lags far behind would stall every commit."""
    leader = Server(1, learners=(4,), config=PAPER._replace(promote_lag_entries_max=2))
    leader.lead().acknowledged(2)
    assert promote(leader, 4) is Refusal.NOT_CAUGHT_UP, "nothing is known of it"

    leader.acknowledged(4)
    leader.do(core.propose, (b"1", b"2", b"3"))
    assert promote(leader, 4) is Refusal.NOT_CAUGHT_UP, "it is three entries behind"

    leader.acknowledged(4, index=2)
    assert isinstance(promote(leader, 4), ProposedAt)


def test_a_new_server_cannot_vote_at_once():
    """M5: added and promoted in one request, its log would be unknown."""
    leader = Server(1).lead().acknowledged(2)
    both = [Change(Action.ADD_LEARNER, 4), Change(Action.PROMOTE, 4)]

    assert leader.do(core.propose_membership, both) is Refusal.NOT_CAUGHT_UP


def test_a_leader_that_removed_itself_still_checks_learners():
    """Thesis §4.2.2: it promotes none that has not caught up."""
    leader = Server(1, learners=(4,)).lead().acknowledged(2)
    changes = [Change(Action.REMOVE, 1), Change(Action.PROMOTE, 4)]

    assert leader.do(core.propose_membership, changes) is Refusal.NOT_CAUGHT_UP


def add(leader: Server, server: int) -> ProposedAt | Refusal:
    """Propose a new learner."""
    return leader.do(core.propose_membership, [Change(Action.ADD_LEARNER, server)])


def promote(leader: Server, server: int) -> ProposedAt | Refusal:
    """Propose that a learner vote."""
    return leader.do(core.propose_membership, [Change(Action.PROMOTE, server)])


TRIO = Membership((1, 2, 3))


# When a membership is in force.


def test_a_change_counts_as_soon_as_it_is_in_the_log():
    """§6: a server uses the latest membership in its log, committed or not."""
    leader = Server(1).lead().acknowledged(2)
    leader.sent(AppendEntries)

    propose(leader, (Action.ADD_LEARNER, 4))

    assert leader.raft.membership.learners == (4,)
    assert 4 in {append.target for append in leader.sent(AppendEntries)}


def test_a_truncated_change_is_rolled_back():
    """M4: truncating the entry restores the membership before it."""
    follower = Server(1, term=1)
    wider = Membership((1, 2, 3), learners=(4,))
    follower.hear(AppendEntries, 2, entries=(entry(1, wider), entry(1, TRIO), entry(1, wider)))
    assert follower.raft.membership == wider

    follower.hear(AppendEntries, 3, term=2, entries=commands(2))

    assert follower.raft.memberships == [(0, TRIO)]


def test_an_acknowledgement_of_truncated_entries_is_withdrawn():
    """D2, D7: a reply that waits for the disk must not acknowledge entries that are gone."""
    follower = Server(1, term=1)
    follower.disk_held = True
    follower.hear(AppendEntries, 2, entries=commands(1))
    follower.hear(AppendEntries, 2, prev_log_index=1, prev_log_term=1, entries=commands(1, 1))

    after = {"prev_log_index": 1, "prev_log_term": 1}
    follower.hear(AppendEntries, 3, term=2, **after, entries=commands(2, 2))
    finish_writes(follower)

    replies = follower.sent(AppendEntriesReply)
    assert [(reply.target, reply.match_index) for reply in replies] == [(2, 1), (3, 3)]


def test_acknowledgements_before_a_conflict_are_kept():
    """D7: entries before the conflict are still in the log, whichever leader sent them."""
    follower = Server(1, voters=(1, 2, 3, 4, 5))
    follower.disk_held = True
    follower.hear(Heartbeat, 2, term=1)  # from here on the disk is busy writing the term
    follower.hear(AppendEntries, 2, entries=commands(1))
    after = {"prev_log_index": 1, "prev_log_term": 1}
    follower.hear(AppendEntries, 3, term=2, **after, entries=commands(2))

    follower.hear(AppendEntries, 4, term=3, **after, entries=commands(3))
    finish_writes(follower)

    replies = follower.sent(AppendEntriesReply)
    assert [(reply.target, reply.match_index) for reply in replies] == [(2, 1), (4, 2)]


def test_a_log_is_read_for_its_memberships():
    """§6: after a restart the latest one in the log counts, else the snapshot's."""
    behind = Snapshot(4, 1, TRIO)
    wider = Membership((1, 2, 3), learners=(4,))

    assert memberships_in(behind, []) == [(4, TRIO)]
    entries = [*commands(1), entry(1, wider)]
    assert memberships_in(behind, entries) == [(4, TRIO), (6, wider)]


def test_compaction_keeps_the_membership_that_is_still_needed():
    """M4: a later, uncommitted membership may still be rolled back to it."""
    leader = Server(1, config=PAPER._replace(log_trailing_entries=0)).lead().acknowledged(2)
    propose(leader, (Action.ADD_LEARNER, 4))
    leader.acknowledged(2, 3, 4)
    propose(leader, (Action.REMOVE, 3))

    leader.save()

    assert leader.raft.log.truncated_index == 2
    four, less = (
        Membership((1, 2, 3), learners=(4,)),
        Membership((1, 2), learners=(4,), removed=(3,)),
    )
    assert leader.raft.memberships == [(2, four), (3, less)]
    assert leader.disk.base == Snapshot(2, 1, four)


# What a leader does when the membership changes.


def test_a_leader_leaves_a_joint_membership_by_itself():
    """Thesis §4.3: as soon as it is committed, by both majorities."""
    leader = Server(1, voters=(1, 2, 3), learners=(4, 5)).lead().acknowledged(2, 3, 4, 5)
    propose(leader, (Action.PROMOTE, 4), (Action.PROMOTE, 5), (Action.DEMOTE, 3))
    joint = leader.raft.membership
    assert joint == Membership((1, 2, 4, 5), (1, 2, 3), learners_next=(3,))

    leader.acknowledged(4, 5, index=2)
    assert leader.raft.membership == joint, "three of the new, one of the old"

    leader.acknowledged(2, index=2)
    assert leader.raft.membership == Membership((1, 2, 4, 5), learners=(3,))


def test_a_new_leader_leaves_a_joint_membership_of_another_leader():
    """Thesis §4.3: the leader that proposed it may be gone."""
    joint = Membership((1, 2), (1, 3, 4))
    heir = Server(1, voters=(1, 3, 4))
    heir.hear(AppendEntries, 3, term=1, entries=(entry(1, joint),))
    heir.lead()

    heir.acknowledged(2, 3)

    assert heir.raft.membership == Membership((1, 2))


def test_a_leader_tracks_the_progress_of_exactly_the_members():
    """§6: progress is created and deleted with the membership."""
    leader = Server(1).lead().acknowledged(2, 3)
    propose(leader, (Action.ADD_LEARNER, 4))
    assert set(leader.raft.progress) == {1, 2, 3, 4}
    leader.acknowledged(2)

    propose(leader, (Action.REMOVE, 3))

    assert set(leader.raft.progress) == {1, 2, 4}
    known = leader.raft.progress[2].match_index
    leader.hear(AppendEntriesReply, 3, success=True, match_index=3)
    assert (set(leader.raft.progress), known) == ({1, 2, 4}, 2), "its answers count no more"


def test_a_new_member_counts_as_active_until_the_next_quorum_check():
    """M2: adding a server that is still starting must not depose the leader."""
    leader = Server(1, voters=(1,), config=RaftConfig()).lead()
    propose(leader, (Action.ADD_LEARNER, 4))
    leader.acknowledged(4)
    propose(leader, (Action.PROMOTE, 4))

    leader.tick(RaftConfig().election_ticks_max)

    assert leader.raft.role is Role.LEADER


def test_a_leader_that_removed_itself_leads_until_that_is_committed():
    """Thesis §4.2.2: it does not count itself, and steps down afterwards."""
    leader = Server(1).lead().acknowledged(2, 3)
    propose(leader, (Action.REMOVE, 1))
    leader.acknowledged(2)
    assert leader.raft.commit_index == 1, "two of two others are needed"

    leader.acknowledged(3)

    assert (leader.raft.role, leader.raft.commit_index) == (Role.FOLLOWER, 2)
    leader.tick(100)
    assert leader.raft.role is Role.FOLLOWER, "nor does it campaign again"


def test_a_cluster_goes_on_when_its_leader_removed_itself():
    """Thesis §4.2.2: it sends the commit index, and another server takes over at once."""
    group = Network(*(Server(server_id, config=RaftConfig()) for server_id in (1, 2, 3)))
    leader = group.elect(group.servers[1])

    propose(leader, (Action.REMOVE, 1))
    group.deliver()

    heirs = [server for server in group if server.raft.role is Role.LEADER]
    assert [heir.server_id for heir in heirs] in ([2], [3])
    assert {server.raft.commit_index for server in group} >= {2}


def test_the_last_other_server_can_be_removed():
    """Thesis §4.1: the leader is then a majority by itself."""
    leader = Server(1, voters=(1, 2)).lead().acknowledged(2)
    propose(leader, (Action.REMOVE, 2))

    assert leader.raft.commit_index == 2, "its own disk is enough"
    assert leader.raft.membership == Membership((1,), removed=(2,))


def propose(leader: Server, *changes: tuple[Action, int]) -> None:
    """Propose a change that is accepted."""
    granted = leader.do(core.propose_membership, [Change(*change) for change in changes])
    assert isinstance(granted, ProposedAt)


def entry(term: int, membership: Membership) -> Entry:
    """The log entry with this membership."""
    return Entry(term, MEMBERSHIP, encode_membership(membership))


def finish_writes(server: Server) -> None:
    """Finish all writes of a held disk."""
    while server.writing:
        server.finish_write()
