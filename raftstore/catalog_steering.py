"""Steers a region's Raft group toward the voters and the leader that the catalog names."""

from collections.abc import Callable, Container

from ..messages.hello import node_of
from ..messages.local import DesiredPeers
from ..messages.peer import NOBODY
from ..raft import core
from ..raft.state.record import CANDIDATE, LEADER, Raft
from .catch_up import is_behind
from .member_tracker import MemberTracker
from .reconcile import change_peers, next_peer_changes, preferred_leader

RETURN_TIMEOUTS, RETURN_TIMEOUTS_MAX = 4, 200
"""How many election timeouts a leader waits before it transfers to the preferred leader.

Writes pause during a transfer, so the wait doubles after each attempt, up to the maximum.
"""


class CatalogSteering:
    """Decides when one replica campaigns, changes its group's members or hands over its leadership.

    Args:
        raft: The region's Raft core.
        member_tracker: Knows which followers respond.
        transfer_to: Starts a leadership transfer, given the successor and the reason to log.
    """

    def __init__(
        self, raft: Raft, member_tracker: MemberTracker, transfer_to: Callable[[int, str], None]
    ) -> None:
        self._raft = raft
        self._member_tracker = member_tracker
        self._transfer_to = transfer_to
        self._desired: DesiredPeers | None = None
        self._slower_nodes: Container[int] = ()
        self._campaigns_until = 0  # in ticks, like the next two
        self._transfer_at = 0
        self._transfer_delay = 0

    def on_desired_peers(self, desired: DesiredPeers) -> None:
        """Adopt the catalog's latest choice. A new preferred leader takes over without a delay."""
        if self._desired is None or self._desired.preferred_leader != desired.preferred_leader:
            self._transfer_at = 0
            self._transfer_delay = RETURN_TIMEOUTS * self._raft.config.election_ticks_max
        self._desired = desired
        self._member_tracker.expect(desired.voters)

    def avoid(self, slower_nodes: Container[int]) -> None:
        """Keep the leadership away from these nodes, unless this replica is leaving."""
        self._slower_nodes = slower_nodes

    def campaign_early(self) -> None:
        """Start an election now, and retry on every tick for one election timeout.

        The other replicas of a new region may not be running yet when the first attempt is made.
        """
        self._campaigns_until = self._raft.clock + self._raft.config.election_ticks_min
        core.campaign(self._raft)

    def is_settled(self, live_nodes: Container[int]) -> bool:
        """Return whether the group needs neither a membership change nor a leadership transfer.

        No transfer is needed if the preferred leader's node is not in `live_nodes`.
        """
        if self._desired is None:
            return True
        needs_transfer = node_of(self._successor(self._desired)) in live_nodes
        return not (needs_transfer or next_peer_changes(self._raft, self._desired))

    def tick(self, may_change_members: Callable[[], bool]) -> None:
        """Take the next step that is due."""
        raft = self._raft
        desired = self._desired
        if desired is None:
            return
        if raft.role is not LEADER:
            self._transfer_delay = RETURN_TIMEOUTS * raft.config.election_ticks_max
            self._transfer_at = raft.clock + self._transfer_delay
        if desired.is_recovering:
            core.force_single_voter(raft)
        elif raft.clock < self._campaigns_until and not raft.leader_id:
            if raft.role is not CANDIDATE:
                core.campaign(raft)
        elif raft.clock % raft.config.heartbeat_ticks == 0 and may_change_members():
            change_peers(raft, desired, self._member_tracker.recently_silent())
            self._transfer_if_ready(self._successor(desired))

    def _successor(self, desired: DesiredPeers) -> int:
        successor = preferred_leader(self._raft, desired)
        is_leaving = self._raft.server_id not in desired.voters
        return successor if is_leaving or node_of(successor) not in self._slower_nodes else NOBODY

    def _transfer_if_ready(self, successor: int) -> None:
        raft = self._raft
        if successor == NOBODY or raft.clock < self._transfer_at or is_behind(raft, successor):
            return
        progress = raft.progress[successor]
        is_active = (
            progress.recent_active and successor not in self._member_tracker.recently_silent()
        )
        if is_active and raft.log.term_at(progress.match_index) == raft.current_term:
            delay_max = RETURN_TIMEOUTS_MAX * raft.config.election_ticks_max
            self._transfer_at = raft.clock + self._transfer_delay
            self._transfer_delay = min(2 * self._transfer_delay, delay_max)
            self._transfer_to(successor, "it is the region's preferred leader")
