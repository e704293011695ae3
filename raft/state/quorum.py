"""Quorum arithmetic for commits and elections.

Under joint consensus, a decision needs a majority of both voter sets (thesis §4.3). An empty set
imposes no constraint, so the same functions work when there are no outgoing voters.
"""

from collections.abc import Collection, Mapping
from enum import Enum

INDEX_MAX = 2**63 - 1
"""The commit index that `committed_index` returns for an empty voter set.

The value exceeds every real index, so an empty set never holds back a joint quorum.
"""


class VoteResult(Enum):
    """The outcome of an election so far."""

    WON = "won"
    LOST = "lost"
    PENDING = "pending"


def majority(voters: Collection[int]) -> int:
    """Return the number of voters that form a majority."""
    return len(voters) // 2 + 1


def committed_index(voters: Collection[int], match: Mapping[int, int]) -> int:
    """Return the highest index stored on a majority. Voters absent from `match` count as 0."""
    if not voters:
        return INDEX_MAX
    indexes = sorted([match.get(voter, 0) for voter in voters], reverse=True)
    return indexes[majority(voters) - 1]


def vote_result(voters: Collection[int], votes: Mapping[int, bool]) -> VoteResult:
    """Return WON if a majority voted yes, LOST if that is impossible, and otherwise PENDING."""
    granted = sum(1 for voter in voters if votes.get(voter) is True)
    rejected = sum(1 for voter in voters if votes.get(voter) is False)
    if not voters or granted >= majority(voters):
        return VoteResult.WON
    if granted + (len(voters) - granted - rejected) < majority(voters):
        return VoteResult.LOST
    return VoteResult.PENDING


def joint_committed_index(
    voters: Collection[int], outgoing: Collection[int], match: Mapping[int, int]
) -> int:
    """Return the highest index stored on a majority of both voter sets."""
    if not outgoing:  # fast path: this runs three times per write
        return committed_index(voters, match)
    return min(committed_index(voters, match), committed_index(outgoing, match))


def joint_vote_result(
    voters: Collection[int], outgoing: Collection[int], votes: Mapping[int, bool]
) -> VoteResult:
    """Return the outcome of an election that needs a majority of both voter sets."""
    results = {vote_result(voters, votes), vote_result(outgoing, votes)}
    if VoteResult.LOST in results:
        return VoteResult.LOST
    return VoteResult.PENDING if VoteResult.PENDING in results else VoteResult.WON
