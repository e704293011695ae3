"""Which servers a node listens to: the members of its cluster, as far as it can know them (K7).

Raft believes every message. A node that has a leader knows the members, and drops the messages of
all other servers. A node without one may have missed that servers were added, and one of these may
lead now, or need its vote (thesis §4.1). So after a while it also listens to unknown servers.
"""

from ..messages.peer import NOBODY
from ..raft.membership import membership_at
from ..raft.state.quorum import VoteResult, joint_vote_result
from ..raft.state.record import LEADER, Raft

SILENT_TIMEOUTS = 3
"""A server counts as silent after this many election timeouts; elections end sooner."""


class Senders:
    """Decides for one server whose messages reach its Raft, and knows which servers are silent."""

    def __init__(self, raft: Raft) -> None:
        self.refused = 0  # messages of servers that were not admitted
        self._raft = raft
        self._silent_ticks_max = SILENT_TIMEOUTS * raft.config.election_ticks_max
        self._leaderless_ticks = 0
        self._silent_ticks: dict[int, int] = {}  # of each follower, while this server leads

    def tick(self) -> None:
        """One unit of time has passed."""
        raft, before = self._raft, self._silent_ticks
        self._leaderless_ticks = self._leaderless_ticks + 1 if raft.leader_id == NOBODY else 0
        self._silent_ticks = {server: before.get(server, 0) + 1 for server in raft.progress}

    def hear(self, server: int) -> bool:
        """A message of this server has come; returns whether to believe it."""
        self._silent_ticks.pop(server, None)
        is_admitted = self._admits(server)
        self.refused += not is_admitted
        return is_admitted

    def silent(self) -> set[int]:
        """The followers that have not answered this leader for a long time."""
        limit = self._silent_ticks_max
        found = {server for server, ticks in self._silent_ticks.items() if ticks >= limit}
        return found - {self._raft.server_id}

    def _admits(self, server: int) -> bool:
        raft = self._raft
        if server == raft.leader_id or server in raft.membership.voters:
            return True
        committed = membership_at(raft, raft.commit_index)
        if server in committed.servers() | raft.membership.servers():
            return True
        return server not in committed.removed and self._may_have_missed_members()

    def _may_have_missed_members(self) -> bool:
        raft = self._raft
        voters, outgoing, *_ = raft.membership
        if raft.role is LEADER:  # without check_quorum it leads on, though it was replaced
            answers = dict.fromkeys(self.silent(), False)
            return joint_vote_result(voters, outgoing, answers) is VoteResult.LOST
        if not voters:  # this node joins, and knows no member yet
            return raft.leader_id == NOBODY
        return self._leaderless_ticks >= self._silent_ticks_max
