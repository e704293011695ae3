"""Suspends the timers of idle regions (Raft groups), so that a node can hold hundreds.

An idle leader whose followers are up to date stops sending Raft heartbeats. Instead, its node sends
each neighboring node one `StoreHeartbeat` that lists all such regions, and the followers in those
regions stop their election timers. A replica resumes when it has input, when that heartbeat no
longer lists its region, or when a node that it depends on stops responding.

Skipping ticks normally just delays an election. But a read lease is measured in ticks, so a leader
must give up its lease before it skips any.
"""

from collections import defaultdict
from collections.abc import Mapping
from struct import Struct

from ..messages.hello import node_of
from ..messages.peer import SYSTEM_REGION, StoreHeartbeat
from ..raft import core, timeouts
from ..raft.state.quorum import VoteResult, joint_vote_result
from ..raft.state.record import LEADER, Raft
from .peer import Peer

IDLE_HEARTBEATS = 2
"""A leader is suspended after this many heartbeat intervals without input.

Those heartbeats tell the followers the commit index. A longer wait would keep every region that
gets an occasional request awake, and their timers would cost more than the requests.
"""

BACKOFF_TIMEOUTS, SLOWDOWN_MAX = 2, 6
"""The election backoff for replicas that have no leader.

Such a replica's timers slow down further every BACKOFF_TIMEOUTS election timeouts, until they are
SLOWDOWN_MAX times slower. Otherwise the futile elections of hundreds of regions could overload a
store, until even regions that have a quorum could not finish an election.
"""

_ROW = Struct(">QQQ")  # region, term, commit index


class IdleRegions:
    """Suspends the Raft timers of a node's idle replicas, and resumes them when needed.

    The replica of the system region, which holds the cluster's metadata, is never suspended.

    Args:
        peers: All replicas on the node, by region ID.

    Attributes:
        awake: The replicas that are not suspended, by region ID.
    """

    def __init__(self, peers: Mapping[int, Peer]) -> None:
        self.awake = dict(peers)
        self._peers = peers
        self._system = peers[SYSTEM_REGION].raft
        self._last_input: dict[int, int] = {}  # by region, in ticks of the system region's clock
        self._heard_at: dict[int, int] = {}  # by node, for the stores that are responding
        self._received: dict[int, bytes] = {}  # by node: its last list, if nothing changed since
        self._lists: dict[int, bytes] | None = None  # by node; None if they must be rebuilt
        self._suspended: dict[int, set[int]] = {}  # by region: the nodes of its replicas
        # These two count the store's ticks, which go on when a replica skips one.
        self._heartbeat_at = 0  # when the next node-level heartbeats are due
        self._align_at = 0  # the earliest tick at which they may be sent ahead of that

    def wake(self, peer: Peer) -> None:
        """Record that a replica has input to handle, and resume its Raft timers if it was idle."""
        self._last_input[peer.region] = self._system.clock
        # The input may change the replica, so that the same list now has a different effect on it.
        self._received.pop(node_of(peer.raft.leader_id), None)
        if peer.region not in self.awake:
            self.awake[peer.region] = peer
            self._suspended.pop(peer.region, None)
            self._lists = None

    def wake_if_unsettled(self, peer: Peer) -> None:
        """Resume an idle leader that must hand over, because its preferred leader has recovered."""
        is_idle_leader = peer.region not in self.awake and peer.raft.role is LEADER
        if is_idle_leader and not peer.is_settled(self._heard_at):
            self.wake(peer)

    def due(self, ticks: int) -> dict[int, Peer]:
        """Return the replicas whose Raft clock must advance at tick number `ticks`, by region ID.

        Idle (suspended) replicas are left out. Replicas that have long had no leader skip some
        ticks, so that they campaign less often.
        """
        if len(self.awake) == 1:
            return self.awake
        return {
            region: peer
            for region, peer in self.awake.items()
            if region == SYSTEM_REGION
            # A new leader must not skip ticks, or its read lease would last too long.
            or peer.raft.leader_id
            or not (ticks + region) % _slowdown(peer)
        }

    def forget(self, region: int) -> None:
        """Stop tracking a replica that has been removed from the store."""
        self.awake.pop(region, None)
        self._suspended.pop(region, None)
        self._last_input.pop(region, None)
        self._lists = None

    def ticks_until_heartbeat(self, ticks: int) -> int:
        """Return how long after tick number `ticks` the node-level heartbeats are due."""
        return max(0, self._heartbeat_at - ticks)

    def align_heartbeats(self, ticks: int, servers: Mapping[int, int]) -> list[StoreHeartbeat]:
        """Return the node-level heartbeats to send with a reply to the system region's leader.

        If all regions are idle, that leader's heartbeats take the place of this node's timer. The
        node then wakes once for both, and the leader receives one frame from it instead of two.
        """
        if len(self.awake) > 1 or ticks < self._align_at:
            return []
        self._align_at = ticks + max(1, self._system.config.heartbeat_ticks - 1)
        # The timer is set late, so that it fires only if the leader's next heartbeat is missing.
        return self.on_heartbeat_due(ticks + 1, servers)

    def on_heartbeat_due(self, ticks: int, servers: Mapping[int, int]) -> list[StoreHeartbeat]:
        """Suspend the timers of idle leaders, and return the node-level heartbeats to send.

        A node-level heartbeat lists the idle regions that this node leads, and
        replaces their Raft heartbeats. One goes to each node that shares a region with this one.
        While the system region has no known leader, one goes to every node, so that this node finds
        out if it has been removed. `ticks` is the current tick number, and `servers` maps node IDs
        to Raft server IDs.
        """
        now, config = self._system.clock, self._system.config
        self._heartbeat_at = ticks + config.heartbeat_ticks
        for node, heard_at in list(self._heard_at.items()):
            if now - heard_at >= timeouts.for_messages(self._system, config.election_ticks_min):
                del self._heard_at[node]
                self._on_store_changed(node, config.election_ticks_min - 1)
        idle_since = now - IDLE_HEARTBEATS * config.heartbeat_ticks
        for region, peer in list(self.awake.items()):
            is_quiet = self._last_input.setdefault(region, now) <= idle_since
            if region != SYSTEM_REGION and is_quiet and self._is_idle_leader(peer):
                self._suspend(peer)
        if self._lists is None:
            self._lists = self._build_lists()
        source, targets = self._system.server_id, self._neighbors()
        if not self._system.leader_id:  # if this store has been removed, any member will say so
            targets |= servers.keys() - {node_of(source)}
        return [
            StoreHeartbeat(SYSTEM_REGION, source, servers[node], self._lists.get(node, b""))
            for node in sorted(targets)
            if node in servers
        ]

    def on_heartbeat(self, message: StoreHeartbeat) -> None:
        """Handle another node's heartbeat, which lists the idle regions that the node leads.

        This node's followers in those regions stop their election timers. Its
        followers in the sender's other regions restart theirs.
        """
        node, listed = node_of(message.source), message.idle_regions
        if node not in self._heard_at:
            self._on_store_changed(node, 0)
        self._heard_at[node] = self._system.clock
        if listed == self._received.get(node) or len(listed) % _ROW.size:
            return
        self._received.pop(node, None)
        rows, is_settled = set(_ROW.iter_unpack(listed)), True
        for region, peer in self._peers.items():
            raft = peer.raft
            if region == SYSTEM_REGION or node_of(raft.leader_id) != node:
                continue
            is_listed = (region, raft.current_term, raft.commit_index) in rows
            if region not in self.awake:
                if not is_listed:
                    self.wake(peer)
            elif is_listed and _has_no_work(raft):
                self._suspend(peer)
            elif is_listed:  # the follower has work, but its leader sends no Raft heartbeats
                core.reset_election_timer(raft)
                is_settled = False
        if is_settled:
            self._received[node] = listed

    def _suspend(self, peer: Peer) -> None:
        peer.suspend()
        del self.awake[peer.region]
        self._suspended[peer.region] = _nodes_of(peer)
        self._lists = None

    def _on_store_changed(self, node: int, missed_ticks: int) -> None:
        """Wake the idle replicas whose leader or follower is on `node`, which went down or up.

        An idle follower's election timer is paused. If its leader is on `node`, the timer is
        advanced by `missed_ticks` to make up for the pause, so that failover takes no longer than
        usual.
        """
        for region, peer in self._peers.items():
            if region in self.awake:
                continue
            if node in map(node_of, peer.raft.progress):
                self.wake(peer)
            elif node == node_of(peer.raft.leader_id):
                self.wake(peer)
                for _ in range(missed_ticks):  # so that failover takes no longer than usual
                    peer.tick()

    def _is_idle_leader(self, peer: Peer) -> bool:
        raft = peer.raft
        if raft.role is not LEADER or not _has_no_work(raft) or not peer.is_settled(self._heard_at):
            return False
        voters, outgoing, *_ = raft.membership
        store_is_up = {server: node_of(server) in self._heard_at for server in raft.progress}
        store_is_up[raft.server_id] = True
        peer_responds = store_is_up | dict.fromkeys(peer.member_tracker.recently_silent(), False)
        if joint_vote_result(voters, outgoing, peer_responds) is not VoteResult.WON:
            return False  # it needs ticks to notice that it has lost its quorum, and step down
        # `recent_active` cannot change during a suspension, so it must be accurate beforehand.
        # Otherwise a leadership transfer could skip a healthy follower, or choose a failed one.
        return all(
            progress.recent_active == peer_responds[server]
            and (progress.match_index == raft.commit_index or not store_is_up[server])
            for server, progress in raft.progress.items()
            if server != raft.server_id
        )

    def _build_lists(self) -> dict[int, bytes]:
        lists: defaultdict[int, bytes] = defaultdict(bytes)
        for region in self._suspended:
            raft = self._peers[region].raft
            for server in raft.progress:
                lists[node_of(server)] += _ROW.pack(region, raft.current_term, raft.commit_index)
        return dict.fromkeys(set[int]().union(*self._suspended.values()), b"") | lists

    def _neighbors(self) -> set[int]:
        """Return the other nodes that share a region with this one."""
        awake = (peer for region, peer in self.awake.items() if region != SYSTEM_REGION)
        nodes = set(self._lists or ()).union(*map(_nodes_of, awake))
        return nodes - {node_of(self._system.server_id)}


def _slowdown(peer: Peer) -> int:
    """Return how many times slower the timers of a replica without a leader run."""
    raft = peer.raft
    step = BACKOFF_TIMEOUTS * raft.config.election_ticks_max
    backoff = min(1 + peer.member_tracker.leaderless_ticks // step, SLOWDOWN_MAX)
    # If slowness has already lengthened the election timeout, that counts towards the backoff.
    return max(1, backoff * raft.election_timeout // timeouts.election_timeout(raft))


def _nodes_of(peer: Peer) -> set[int]:
    """Return the nodes of a region's replicas, including the voters in the catalog.

    A follower that missed a move then still sends heartbeats to the node of its new leader.
    """
    return set(
        map(node_of, peer.raft.membership.servers().union(peer.member_tracker.desired_voters))
    )


def _has_no_work(raft: Raft) -> bool:
    has_reads = raft.reads_waiting or raft.read_rounds or raft.reads_to_forward or raft.forwarded
    is_applied = raft.applying_index == raft.log.last_index
    return is_applied and not (has_reads or raft.writing or raft.after_write or raft.transferee)
