"""Checks that the voters can write, before a leader proposes a membership command."""

from collections.abc import Container

from ..messages.hello import node_of
from ..messages.local import Propose
from ..messages.payload import Voters, without_requests
from ..raft import core, timeouts
from ..raft.state.record import LEADER, Raft, Refusal
from .member_tracker import MemberTracker


class HealthCheck:
    """Finds out which voters are healthy, for the quorum check of a membership change.

    The leader appends an entry without requests, and a voter is healthy once it has synced that
    entry. A heartbeat reply would not do, because a voter with a full or hung disk still sends it.
    The check normally ends with the next heartbeat. It waits an election timeout for a silent
    voter, and `disk_stall_ticks_max` for one that responds.

    Attributes:
        proposals: The proposals that wait for the result, in order. Each comes with its argument
            for `discount_full_disks`.
    """

    def __init__(self, raft: Raft, member_tracker: MemberTracker, payload: bytes) -> None:
        self.proposals: list[tuple[Propose, Container[int]]] = []
        self._raft = raft
        self._member_tracker = member_tracker
        self._started_at = raft.clock
        self._probe = core.propose(raft, (without_requests(payload),))

    def result(self) -> Voters | Refusal | None:
        """Return a `(server ID, is healthy)` pair per voter, or None while the check is running.

        Return a `Refusal` if this server cannot append entries.
        """
        raft, config, probe = self._raft, self._raft.config, self._probe
        if isinstance(probe, Refusal):
            return probe
        if raft.role is not LEADER:
            return Refusal.NOT_LEADER
        timeout = timeouts.for_writes(
            raft, max(config.election_ticks_max, config.disk_stall_ticks_max)
        )
        is_over, voters = raft.clock - self._started_at >= timeout, []
        if raft.last_applied < probe.first_index and not is_over:
            return None  # or the probe could make the proposals exceed `unapplied_bytes_max`
        for server in raft.membership.voters:
            silent = 0 if server == raft.server_id else self._member_tracker.silent_ticks(server)
            is_healthy = raft.progress[server].match_index >= probe.first_index
            if not (is_healthy or is_over or silent >= timeouts.quorum_timeout(raft)):
                return None
            voters.append((server, is_healthy))
        return tuple(voters)


def discount_full_disks(voters: Voters, full_nodes: Container[int]) -> Voters:
    """Mark the voters on `full_nodes` as unhealthy, if the other healthy voters are a quorum.

    A voter with a full disk passes the check, because it syncs the entry into its reserve. But
    clients can add no data once the quorum depends on it. If the quorum does already, nothing is
    marked, so that an operator can still replace the full nodes one by one.
    """
    discounted = tuple(
        (server, is_healthy and node_of(server) not in full_nodes) for server, is_healthy in voters
    )
    healthy_count = sum(is_healthy for _, is_healthy in discounted)
    return discounted if 2 * healthy_count > len(voters) else voters
