"""Compares raft/state/quorum.py with a brute-force search over all majorities."""

from collections.abc import Collection, Mapping
from itertools import combinations

from hypothesis import given
from hypothesis import strategies as st

from kvorum.raft.state.quorum import (
    INDEX_MAX,
    VoteResult,
    committed_index,
    joint_committed_index,
    joint_vote_result,
    majority,
    vote_result,
)

SERVERS = st.integers(1, 7)
VOTERS = st.frozensets(SERVERS)
MATCH = st.dictionaries(SERVERS, st.integers(0, 9))
VOTES = st.dictionaries(SERVERS, st.booleans())


def majorities(voters: Collection[int]) -> list[tuple[int, ...]]:
    """Return every majority of the voters. With no voters, the empty set is one."""
    sizes = range(len(voters) // 2 + 1, len(voters) + 1) if voters else [0]
    return [group for size in sizes for group in combinations(sorted(voters), size)]


def brute_force_committed(voters: Collection[int], match: Mapping[int, int]) -> int:
    return max(
        min((match.get(voter, 0) for voter in group), default=INDEX_MAX)
        for group in majorities(voters)
    )


def brute_force_result(voters: Collection[int], votes: Mapping[int, bool]) -> VoteResult:
    """WON if some majority all voted yes, LOST if every majority includes a no."""
    if any(all(votes.get(voter) for voter in group) for group in majorities(voters)):
        return VoteResult.WON
    if all(any(votes.get(voter) is False for voter in group) for group in majorities(voters)):
        return VoteResult.LOST
    return VoteResult.PENDING


@given(VOTERS, MATCH)
def test_committed_index_matches_brute_force(voters, match):
    assert committed_index(voters, match) == brute_force_committed(voters, match)


@given(VOTERS, VOTES)
def test_election_is_decided_once_no_vote_can_change_it(voters, votes):
    assert vote_result(voters, votes) is brute_force_result(voters, votes)


@given(VOTERS, VOTERS, MATCH)
def test_joint_commit_needs_both_majorities(voters, outgoing, match):
    """§6: the highest index that each of the two sets commits by itself."""
    both = {brute_force_committed(voters, match), brute_force_committed(outgoing, match)}
    assert joint_committed_index(voters, outgoing, match) == min(both)


@given(VOTERS, VOTERS, VOTES)
def test_joint_vote_needs_both_majorities(voters, outgoing, votes):
    """§6: won when both are won, lost as soon as one is lost."""
    results = [brute_force_result(voters, votes), brute_force_result(outgoing, votes)]
    expected = VoteResult.WON if results == [VoteResult.WON] * 2 else VoteResult.PENDING
    expected = VoteResult.LOST if VoteResult.LOST in results else expected
    assert joint_vote_result(voters, outgoing, votes) is expected


@given(VOTERS, MATCH)
def test_joint_quorum_of_one_voter_set_equals_simple_quorum(voters, match):
    alone = committed_index(voters, match)
    assert joint_committed_index(voters, voters, match) == alone
    assert joint_committed_index(voters, (), match) == alone


@given(st.frozensets(SERVERS, min_size=1), MATCH, SERVERS, st.integers(0, 9))
def test_committed_index_is_monotonic_in_match_indexes(voters, match, server, more):
    later = {**match, server: max(match.get(server, 0), more)}
    assert committed_index(voters, later) >= committed_index(voters, match)


@given(st.frozensets(SERVERS, min_size=1))
def test_any_two_majorities_share_a_voter(voters):
    """§5.2: this is why two candidates cannot both win the same term."""
    smallest = [set(group) for group in majorities(voters) if len(group) == majority(voters)]
    assert all(ours & theirs for ours in smallest for theirs in smallest)
