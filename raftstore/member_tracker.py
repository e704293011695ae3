"""Decides whose Raft messages a replica accepts, and notices followers that have fallen silent."""

from ..messages.peer import NOBODY
from ..raft import timeouts
from ..raft.membership import membership_at
from ..raft.state.quorum import VoteResult, joint_vote_result
from ..raft.state.record import LEADER, Raft

SILENT_TIMEOUTS = 3
"""The number of election timeouts without a message after which a follower is unresponsive.

A server that has had no leader for this long also starts to accept messages from non-members.
"""


class MemberTracker:
    """Drops Raft messages from non-members, and tracks which followers have stopped responding.

    The Raft core trusts every message, so it needs this filter. But an unknown server may be a new
    member whose addition this server missed (thesis §4.1). A server that does not lead therefore
    accepts its messages if the catalog lists it as a voter, or after a while without a leader.
    """

    def __init__(self, raft: Raft) -> None:
        self.refused = 0  # the number of messages dropped
        self.desired_voters: tuple[int, ...] = ()  # according to the catalog
        self._raft = raft
        self.leaderless_ticks = 0  # since the server last knew a leader
        self._silent_ticks: dict[int, int] = {}  # follower -> ticks since its last message
        self._unconfirmed: set[int] = set()  # the followers not heard from since a suspension

    def tick(self) -> None:
        """Advance time by one tick."""
        raft, previous = self._raft, self._silent_ticks
        self.leaderless_ticks = self.leaderless_ticks + 1 if raft.leader_id == NOBODY else 0
        if previous or raft.progress:
            self._silent_ticks = {server: previous.get(server, 0) + 1 for server in raft.progress}

    def expect(self, desired_voters: tuple[int, ...]) -> None:
        """Record the voters that the catalog lists."""
        self.desired_voters = desired_voters

    def admit(self, server: int) -> bool:
        """Return whether to accept a Raft message from `server`, based on the group's membership.

        This also records that `server` is responsive.
        """
        self._silent_ticks.pop(server, None)
        self._unconfirmed.discard(server)
        raft = self._raft
        if server == raft.leader_id or server in raft.membership.voters:
            return True
        is_admitted = self._admits_non_voter(server)
        self.refused += not is_admitted
        return is_admitted

    def silent(self) -> set[int]:
        """Return the followers that have sent nothing for `SILENT_TIMEOUTS` election timeouts."""
        return self._silent_for(self._silent_ticks_max)

    def recently_silent(self) -> set[int]:
        """Return the followers not heard from in an election timeout, or since a suspension."""
        return self._silent_for(timeouts.quorum_timeout(self._raft)) | self._unconfirmed

    def assume_silent(self) -> None:
        """Count every follower as recently silent until its next message."""
        self._unconfirmed = self._raft.progress.keys() - {self._raft.server_id}

    def silent_ticks(self, server: int) -> int:
        """Return the ticks since a follower's last message to this leader."""
        return self._silent_ticks.get(server, 0)

    @property
    def _silent_ticks_max(self) -> int:
        return SILENT_TIMEOUTS * timeouts.quorum_timeout(self._raft)

    def _silent_for(self, limit: int) -> set[int]:
        silent = {server for server, ticks in self._silent_ticks.items() if ticks >= limit}
        return silent - {self._raft.server_id}

    def _admits_non_voter(self, server: int) -> bool:
        raft = self._raft
        committed = membership_at(raft, raft.commit_index)
        if server in committed.servers() | raft.membership.servers():
            return True
        is_expected = server in self.desired_voters and raft.role is not LEADER
        return server not in committed.removed and (is_expected or self._may_have_missed_members())

    def _may_have_missed_members(self) -> bool:
        raft = self._raft
        voters, outgoing, *_ = raft.membership
        if raft.role is LEADER:  # without check_quorum, a replaced leader keeps leading
            votes = dict.fromkeys(self.silent(), False)
            return joint_vote_result(voters, outgoing, votes) is VoteResult.LOST
        if not voters:  # this node is joining and knows no members yet
            return raft.leader_id == NOBODY
        return self.leaderless_ticks >= self._silent_ticks_max
