"""Which servers a node listens to: the members of its cluster, as far as it can know them (K7).

Raft believes every message. A node that has a leader knows the members, and drops the messages of
all other servers. A node without one may have missed that servers were added, and one of these may
lead now, or need its vote (thesis §4.1). So after a while it also listens to unknown servers.
"""

from kvorum.messages.peer import NOBODY
from kvorum.raft.membership import membership_at
from kvorum.raft.state.record import Raft

LEADERLESS_TIMEOUTS = 3
"""Election timeouts without a leader until unknown servers are heard; elections end sooner."""


class Senders:
    """Decides for one server whose messages reach its Raft."""

    def __init__(self, raft: Raft) -> None:
        self.refused = 0  # messages of servers that were not admitted
        self._raft = raft
        self._leaderless_ticks = 0

    def tick(self) -> None:
        """One unit of time has passed."""
        has_leader = self._raft.leader_id != NOBODY
        self._leaderless_ticks = 0 if has_leader else self._leaderless_ticks + 1

    def admits(self, server: int) -> bool:
        """Whether to believe what this server says."""
        raft = self._raft
        if server == raft.leader_id or server in raft.membership.voters:
            return True
        committed = membership_at(raft, raft.commit_index)
        if server in committed.servers() | raft.membership.servers():
            return True
        return server not in committed.removed and self._may_have_missed_members()

    def _may_have_missed_members(self) -> bool:
        raft = self._raft
        if not raft.membership.voters:
            return raft.leader_id == NOBODY  # this node joins, and knows no member yet
        return self._leaderless_ticks >= LEADERLESS_TIMEOUTS * raft.config.election_ticks_max
