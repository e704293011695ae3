"""Runs all Raft groups of one node, without any I/O.

The `Store` owns everything that exists once per node, and routes each message to the `Peer` of its
region. The Raft actor and the simulator drive it in the same way on every turn:

1. `tick` for each tick that has passed.
2. `on_remote` and `on_local` for each message that is waiting.
3. `turn`, and send what it returns.
"""

from collections.abc import Callable, Iterable, Sequence
from operator import attrgetter
from typing import Any, NamedTuple

from ..messages.client import RECEIVED, SENT, RaftViewRequest
from ..messages.codec import MEMBERS_MAX
from ..messages.hello import node_of
from ..messages.local import (
    DesiredMembers,
    DiskSpace,
    LogStatusRequest,
    LogWritten,
    PeerStopped,
    Propose,
    Slowness,
    StartPeer,
    StateFull,
    StopPeer,
    ToRaft,
    ToServer,
    WriteLog,
)
from ..messages.meta import ENDPOINT
from ..messages.peer import (
    NOBODY,
    SYSTEM_REGION,
    CommitNotice,
    FullDisk,
    HardState,
    Heartbeat,
    HeartbeatReply,
    Membership,
    PeerAddress,
    PeerMessage,
    Ping,
    Snapshot,
    StoreHeartbeat,
    StoreMessage,
    StoreRemoved,
)
from ..raft import core, timeouts
from ..raft.membership import membership_at
from ..raft.state.record import LEADER, Raft, Role
from .delay_monitor import PERIOD_TICKS, DelayMonitor
from .idle import IdleRegions
from .outdated import check_notice, commit_notices, is_superseded
from .peer import Peer
from .reporter import BugReporter, Reporter
from .trace import RARE

JOIN_TICKS = 20
"""The interval between join requests from a node that is not a voter yet, and has free space."""

ANNOUNCE_TICKS = 50
"""The interval at which a node that was added, or changed its address, announces its address."""

ANNOUNCEMENT_TTL_TICKS = 4 * ANNOUNCE_TICKS
"""How long an address announced by another node stays valid. Expiry clears wrong addresses."""

ALONE_TICKS = 100
"""How long an idle leader sleeps if it has nobody to send heartbeats to."""

STATE_FULL_TICKS = 1_000
"""For how long a node ranks as full after a `StateFull` message.

Near the limit, each flush frees enough space for a few more writes. A leader that ranked higher in
those moments would never hand over, and a follower would attract the leadership only to lose it.
"""

TURN_TICKS_MAX = 200
"""The most ticks that the awake regions get in one turn together. Each gets at least one.

The timers of an overloaded store thus slow down with it. If it caught up on all of them, its
regions would time out, and their elections would keep it overloaded.
"""

TRAILING_BYTES_MIN = 1_048_576
"""The minimum log size that a region keeps for lagging followers.

The regions of sharded spaces otherwise divide `log_trailing_bytes` equally.
"""

_RAFT = attrgetter("raft")


class StoreTurn(NamedTuple):
    """The messages and disk requests that a node's Raft groups produced in one turn."""

    to_peers: list[PeerMessage]
    to_server: list[ToServer]
    to_writer: list[WriteLog]  # one batch, with at most one write per region
    endpoints: dict[int, str] | None  # if set, connect to these addresses before sending
    requests_join: bool  # whether to ask the other nodes to admit this one


class Store:
    """The Raft replicas on one node, and the state that they share.

    Args:
        rafts: The Raft core of each region that the node holds, including the system region.
        tick_ms: The length of a tick.
        clock_ns: Returns monotonic nanoseconds. It is used only for metrics and the trace.
        report_bug: Is told about the bugs in those, which otherwise raise.
    """

    def __init__(
        self,
        rafts: Iterable[Raft],
        tick_ms: int,
        clock_ns: Callable[[], int],
        report_bug: BugReporter | None = None,
    ) -> None:
        self._tick_ms = tick_ms
        self.peers = {raft.group: Peer(raft, tick_ms) for raft in rafts}
        self.reporter = Reporter(self.peers, clock_ns, report_bug)
        self.system = self.peers[SYSTEM_REGION]
        self._config = self.system.raft.config
        self._idle = IdleRegions(self.peers)
        self._delay_monitor = DelayMonitor(self.system.raft)
        self._by_log = {peer.log_id: peer for peer in self.peers.values()}
        self._logs = PeerLogs()
        self._addresses = AddressBook(self.system.raft, lambda: self._ticks)
        self._space = DiskSpace(has_space=True)
        self._state_full_until = 0  # in ticks
        self._ticks = 0
        self._turn_ticks = 0  # since the last turn
        self._sleep_ticks = 0  # how many the node was last told that it could sleep through
        self._active = dict(self.peers)  # the replicas that have had input since the last turn
        self._elections_due: set[int] = set()  # regions whose next tick starts an election
        self._unknown_region_messages = 0
        self._is_superseded = False
        self._pings: list[Ping] = []  # only the latest, if the process was paused
        self._to_peers: list[PeerMessage] = []
        self._to_server: list[ToServer] = []
        self._endpoints: dict[int, str] | None = None
        self._requests_join = False
        self._limit_logs()

    def servers(self) -> dict[int, int]:
        """Return a dict from each node's ID to its Raft server ID in the system region.

        Messages for the node are addressed to that ID. A node whose data was wiped rejoins under a
        new server ID. While both IDs are members, the new one is returned.
        """
        voters, outgoing, learners, *_ = self.system.raft.membership
        return {node_of(server): server for server in (*outgoing, *voters, *learners)}

    def is_member(self, server: int) -> bool:
        """Return whether a server is a voter or a learner of the system region."""
        membership = self.system.raft.membership
        return server in membership.voters or server in membership.servers()

    @property
    def knows_members(self) -> bool:
        """Whether this node knows the cluster's members.

        A joining node does not know them at first.
        """
        return bool(self.system.raft.membership.voters)

    @property
    def dropped(self) -> dict[str, int]:
        """A dict from the reason for dropping a message to the number of messages dropped."""
        return {
            "non_member": sum(peer.member_tracker.refused for peer in self.peers.values()),
            "unknown_region": self._unknown_region_messages,
        }

    def tick(self) -> None:
        """Advance the clock of every Raft group on this node by one tick.

        A tick that would start an election is postponed until the node has read its waiting
        messages, which may include a heartbeat from the leader. If the process was paused, the
        election waits up to one heartbeat interval longer, so that ZeroMQ has time to deliver the
        messages that arrived during the pause.
        """
        if self._delay_monitor.is_outdated:
            self._adapt_to_delays()
        due = self._idle.due(self._ticks)
        is_heartbeat = len(self.peers) > 1 and not self._idle.ticks_until_heartbeat(self._ticks)
        is_behind = len(self.peers) > 1 and self._turn_ticks > self._late_ticks_max()
        for region, peer in due.items():
            if is_heartbeat:  # the heartbeats of all regions then share one frame per store
                core.expedite_heartbeat(peer.raft)
            if is_behind:
                core.skip_tick(peer.raft)
            elif not peer.postpones_tick(has_read_messages=region in self._elections_due):
                peer.tick()
        self._active.update(due)
        if is_heartbeat:
            self._to_peers += self._idle.on_heartbeat_due(self._ticks, self.servers())
        self._tick_traces()
        self._ticks += 1
        self._turn_ticks += 1
        if self._ticks % JOIN_TICKS == 0:
            self._requests_join = self._space.has_space and not self.system.is_voter
        if self._ticks % PERIOD_TICKS == 0:
            self._next_period()
        if self._ticks % ANNOUNCE_TICKS == 0:
            self._endpoints = self._addresses.endpoints()
            self._to_peers += self._addresses.announcements()
            self._to_peers += commit_notices(self.system.raft)

    def idle_ticks(self) -> int:
        """Return how many ticks the node can sleep through, provided that no message arrives."""
        ticks = min(map(idle_ticks, map(_RAFT, self._idle.awake.values())))
        if len(self.peers) > 1:
            until_heartbeat = self._idle.ticks_until_heartbeat(self._ticks)
            ticks = min(ticks, until_heartbeat, self._late_ticks_max())
        self._sleep_ticks = ticks
        return ticks

    def on_remote(self, messages: Sequence[PeerMessage]) -> None:
        """Handle messages from another node, or raise `OutdatedCopy`."""
        if self.reporter.is_watched or not RARE.isdisjoint(map(type, messages)):
            self.reporter.on_messages(RECEIVED, messages)
        system = self._active[SYSTEM_REGION] = self.system
        for message in messages:
            if message.group != SYSTEM_REGION or type(message) is FullDisk:
                self._on_region_message(message)
            elif type(message) is PeerAddress:
                self._on_announcement(message)
            elif type(message) is CommitNotice:
                check_notice(system.raft, message)
                self._is_superseded |= is_superseded(system.raft, message)
            elif type(message) is StoreHeartbeat:
                self._on_store_heartbeat(message)
            elif type(message) is Ping:
                self._on_ping(message)
            else:
                system.on_remote(message)
                # Only a heartbeat with a read round gets a reply, which ours can accompany.
                if type(message) is Heartbeat and message.read_round and len(self.peers) > 1:
                    self._to_peers += self._idle.align_heartbeats(self._ticks, self.servers())

    def on_local(self, messages: Sequence[ToRaft]) -> None:
        """Handle messages from the KVServer or the LogWriter."""
        for message in messages:
            if type(message) is DiskSpace:
                self._on_disk_space(message)
            elif type(message) is StateFull:
                self._state_full_until = self._ticks + STATE_FULL_TICKS
            elif type(message) is RaftViewRequest:
                self._to_server.append(self.reporter.view(message))
            # Every other message starts with its region. A StopPeer has 0 if that is unknown.
            elif message[0] == SYSTEM_REGION and type(message) is not StopPeer:  # type: ignore[misc]
                self._deliver(self.system, message)
            else:
                self._on_region_request(message)

    def on_join_request(self, server: int) -> None:
        """Handle a server's request to join the cluster.

        If this node is the leader, it proposes the next membership change needed to add the server.
        """
        self.system.on_join_request(server)
        self._active[SYSTEM_REGION] = self.system

    def on_unreachable(self, server: int) -> None:
        """Record that messages to a server were lost.

        Raft sends the missing entries again once the server is reachable.
        """
        core.unreachable(self.system.raft, server)
        for region, peer in self._idle.awake.items():
            for follower in peer.raft.progress if region != SYSTEM_REGION else ():
                if node_of(follower) == node_of(server):
                    core.unreachable(peer.raft, follower)
        self._active.update(self._idle.awake)

    def turn(self) -> StoreTurn:
        """Return the messages to send. Call this after handling all pending ticks and messages."""
        to_writer = self._logs.take_deletions() if self._logs.stopping else []
        to_peers, self._to_peers = self._to_peers, []
        if self._pings:
            to_peers += [ping._replace(sent_at=self._ticks) for ping in self._pings]
            self._pings = []
        to_server, self._to_server = self._to_server, []
        for peer in self._active.values():
            for_peers, for_server, for_writer = peer.turn()
            to_peers += for_peers
            to_server += for_server
            to_writer += for_writer
        if to_server:
            self.reporter.on_progress(to_server)
        if to_peers and (self.reporter.is_watched or not RARE.isdisjoint(map(type, to_peers))):
            self.reporter.on_messages(SENT, to_peers)
        if to_writer:
            self.reporter.on_writes(to_writer)
        if self._turn_ticks or self._elections_due:
            self._after_ticks()
        self._active.clear()
        for write in to_writer:
            if write.region != SYSTEM_REGION:
                self._logs.on_write(write)
        fields = to_peers, to_server, to_writer, self._endpoints, self._requests_join
        self._endpoints, self._requests_join = None, False
        return tuple.__new__(StoreTurn, fields)  # calling the class would add a Python frame

    def _tick_traces(self) -> None:
        for peer in self.reporter.on_tick() if self.reporter.is_watched else ():
            self._idle.wake(peer)  # so that the page has heartbeats to show

    def _late_ticks_max(self) -> int:
        return max(0, TURN_TICKS_MAX // len(self._idle.awake) - 1)

    def _next_period(self) -> None:
        rafts = map(_RAFT, self._idle.awake.values())
        monitor = self._delay_monitor
        is_stalled = any(
            raft.writing and raft.write_elapsed >= timeouts.disk_stall(raft) for raft in rafts
        )
        has_space = self._space.has_space and self._ticks >= self._state_full_until
        pings = monitor.tick(
            self._ticks, self.servers(), has_space=has_space, is_stalled=is_stalled
        )
        self._pings = pings or self._pings
        self.on_local(monitor.ranking.transfers(map(_RAFT, self.peers.values())))
        for peer in self._idle.awake.values():
            if monitor.ranking.must_step_down(peer.raft):
                core.step_down(peer.raft)

    def _adapt_to_delays(self) -> None:
        peers = self.peers.values()
        monitor = self._delay_monitor
        all_delays = monitor.update([peer.raft for peer in peers])
        for peer, delays in zip(peers, all_delays, strict=True):
            worse_leaders = monitor.slower_nodes(delays) | monitor.ranking.worse_leaders(peer.raft)
            peer.set_delays(delays, worse_leaders)
            self._idle.wake_if_unsettled(peer)
        system = self.system.raft.delays
        commit_ticks = system.round_trip + max(system.own_write, system.quorum_write)
        ticks = min(commit_ticks, self._config.delay_ticks_max)
        self._to_server.append(Slowness(ticks * self._tick_ms))

    def _after_ticks(self) -> None:
        self._delay_monitor.on_pause(self._turn_ticks - 1 - self._sleep_ticks)
        self._turn_ticks = 0
        self.reporter.after_ticks(self._ticks * self._tick_ms)
        for region, peer in self._active.items():
            if peer.would_campaign:
                self._elections_due.add(region)
            else:
                self._elections_due.discard(region)

    def _is_removed(self, server: int) -> bool:
        committed = membership_at(self.system.raft, self.system.raft.commit_index)
        return server in committed.removed and server not in committed.outgoing

    def _on_announcement(self, message: PeerAddress) -> None:
        if self.system.member_tracker.admit(message.source):
            self._addresses.on_announcement(message)
        elif self._is_removed(message.source):
            self._addresses.on_removed_announcement(message)

    def _on_ping(self, message: Ping) -> None:
        if self.is_member(message.source):
            self._to_peers += self._delay_monitor.on_ping(message, self._ticks)

    def _on_store_heartbeat(self, message: StoreHeartbeat) -> None:
        if self._is_removed(message.source):
            # No leader replicates to it any more, so it would keep serving its outdated regions.
            self._to_peers.append(StoreRemoved(SYSTEM_REGION, message.target, message.source))
        elif self.is_member(message.source):
            self._idle.on_heartbeat(message)

    def _on_region_message(self, message: PeerMessage) -> None:
        peer = self.peers.get(message.group)
        is_for_store = isinstance(message, StoreMessage)
        if peer is None or message.target != peer.raft.server_id or is_for_store:
            self._unknown_region_messages += 1
            return
        if type(message) is FullDisk:  # it must not keep an idle region awake
            self._active[peer.region] = peer
            peer.on_full_disk(message, self._ticks * self._tick_ms)
            return
        if type(message) is not HeartbeatReply:
            self._idle.wake(peer)
        if peer.region in self._idle.awake:
            self._active[peer.region] = peer
            peer.on_remote(message)

    def _on_region_request(self, message: Any) -> None:  # noqa: ANN401 - any of ToRaft
        kind, region = type(message), message[0]
        if kind is StartPeer:
            self._start(message)
            return
        if kind is StopPeer:
            self._stop(message)
            return
        if kind is LogWritten and (stopped := self._logs.on_written(message)):
            self._to_server.append(stopped)
        elif peer := (self._by_log if kind is LogWritten else self.peers).get(region):
            if kind is not LogStatusRequest and kind is not FullDisk:
                self._idle.wake(peer)
            self._deliver(peer, message)

    def _start(self, message: StartPeer) -> None:
        region, server, snapshot, campaigns = message
        assert region not in self.peers, "two peers of one region on a store"
        raft = core.create(region, server, self._config, self.system.raft.random, snapshot)
        peer = self.peers[region] = self._active[region] = Peer(raft, self._tick_ms)
        self._by_log[server] = peer
        self._idle.wake(peer)
        self._limit_logs()
        peer.set_delays(self.system.raft.delays, ())  # until the next update
        if campaigns:
            peer.campaign_early()

    def _stop(self, message: StopPeer) -> None:
        region = message.region
        if self._by_log.pop(message.peer, None):
            del self.peers[region]
            self._active.pop(region, None)
            self.reporter.on_stopped(region)
            self._elections_due.discard(region)
            self._idle.forget(region)
            self._limit_logs()
        if message.deletes_log:
            self._logs.delete(message)
        else:
            self._to_server.append(PeerStopped(region, message.peer))

    def _limit_logs(self) -> None:
        total = self._config.log_trailing_bytes
        share = max(total // max(1, len(self.peers) - 1), min(total, TRAILING_BYTES_MIN))
        for peer in self.peers.values():
            peer.limit_log(total if peer is self.system else share, self._space)

    def _full_nodes(self) -> set[int]:
        # Followers report at once, but only to the leader. A new leader has only their pings.
        reported = self.system.full_followers(self._ticks * self._tick_ms)
        full_nodes = set(map(node_of, reported)) | self._delay_monitor.ranking.full_nodes()
        if not self._space.has_space:
            full_nodes.add(node_of(self.system.raft.server_id))
        return full_nodes

    def _deliver(self, peer: Peer, message: Any) -> None:  # noqa: ANN401 - any of ToRaft
        self._active[peer.region] = peer
        kind = type(message)
        if kind is Propose:
            full_nodes = self._full_nodes() if message.removes_member else ()
            peer.propose(message, self._space, full_nodes)
            return
        if kind is LogStatusRequest:
            counters = self.reporter.counters(
                self._delay_monitor, self._tick_ms, message.refusing_regions
            )
            if self._is_superseded and not self.system.raft.leader_id:
                counters = (*counters, ("superseded", 1))
            peer.report_status(counters, self.reporter.bugs)
            return
        if kind is LogWritten:
            # Raft's count of ticks includes the wait for earlier writes, but only the writer's
            # measurement includes the ticks that were skipped.
            measured_ticks = message.duration_ns // (self._tick_ms * 1_000_000)
            self._delay_monitor.on_write(max(peer.raft.write_elapsed, measured_ticks))
            self.reporter.on_written(message)
        peer.on_local(message)
        if kind is DesiredMembers and peer is self.system:
            self._addresses.on_desired_members(message)
            self._endpoints = self._addresses.endpoints()

    def _on_disk_space(self, space: DiskSpace) -> None:
        self._space = space
        self._limit_logs()
        self._to_server.append(space)


class PeerLogs:
    """Deletes the Raft logs of this node's stopped replicas of sharded regions.

    The log writer accepts only one write per log at a time, and a deletion is a write. This class
    therefore tracks the writes in flight, and delays a deletion until its log has none.

    Attributes:
        stopping: The `StopPeer` requests of the replicas whose logs await deletion, by replica ID.
    """

    def __init__(self) -> None:
        self.stopping: dict[int, StopPeer] = {}
        self._writing: set[int] = set()  # the replicas that have a write in flight

    def delete(self, request: StopPeer) -> None:
        """Schedule the deletion of a stopped replica's log."""
        self.stopping[request.peer] = request

    def take_deletions(self) -> list[WriteLog]:
        """Return the write requests that erase the Raft logs of stopped replicas.

        A replica is skipped while it has a write in flight. Call `on_write` for each request that
        is sent to the log writer, so that it is not returned again.
        """
        empty = HardState(0, NOBODY, 0), Snapshot(0, 0, Membership())
        idle = [peer for peer in self.stopping if peer not in self._writing]
        return [WriteLog(peer, 0, *empty, None, 0, ()) for peer in idle]

    def on_write(self, write: WriteLog) -> None:
        """Record that a write is being sent to the LogWriter."""
        self._writing.add(write.region)

    def on_written(self, message: LogWritten) -> PeerStopped | None:
        """Record that a write to a region's Raft log has finished.

        If the write was the deletion of a stopping replica's log, return the `PeerStopped` message
        that announces it. Otherwise return None.
        """
        self._writing.discard(message.region)
        return None if message.number else PeerStopped(*self.stopping.pop(message.region)[:2])


class AddressBook:
    """The addresses of nodes that were added, or changed their address, after cluster creation.

    Addresses are replicated through the Raft log, and nodes also announce them directly. Without
    the announcements, a follower that was down while the current leader was added could not reply
    to that leader, and so could never catch up.

    Args:
        system: The system region's Raft core.
        clock: Returns the store's ticks. Unlike a core's clock, it skips none.
    """

    def __init__(self, system: Raft, clock: Callable[[], int]) -> None:
        self._raft = system
        self._clock = clock
        self._replicated: dict[int, str] = {}
        self._removed: set[int] = set()
        self._announced: dict[int, tuple[str, int]] = {}  # node ID -> (endpoint, expiry tick)

    def on_desired_members(self, desired: DesiredMembers) -> None:
        """Record the member additions, removals and address changes that the Raft log contains.

        This discards the addresses that nodes have announced for themselves.
        """
        self._replicated.update(desired.endpoints)
        self._removed = set(desired.removed)
        self._announced.clear()

    def on_announcement(self, message: PeerAddress) -> None:
        """Store the address that another node has announced for itself.

        The announcement is used only if the sender is ahead of this node: its applied index exceeds
        this node's commit index. Any other announcement may be a delayed one, with an outdated
        address.
        """
        if message.applied_index > self._raft.commit_index:
            self._remember(message)

    def on_removed_announcement(self, message: PeerAddress) -> None:
        """Store the address that a removed node has announced, to tell it of its removal.

        The announcement is ignored if the node has since rejoined the cluster, because its address
        may have changed.
        """
        if node_of(message.source) in self._removed:
            self._remember(message)

    def _remember(self, message: PeerAddress) -> None:
        node, endpoint = node_of(message.source), message.endpoint.decode(errors="replace")
        has_capacity = node in self._announced or len(self._announced) < MEMBERS_MAX
        if has_capacity and ENDPOINT.fullmatch(endpoint):
            self._announced[node] = endpoint, self._clock() + ANNOUNCEMENT_TTL_TICKS

    def announcements(self) -> list[PeerAddress]:
        """Return messages that announce this node's address to the other members.

        The list is empty unless this node was added, or changed its address, after cluster
        creation.
        """
        raft = self._raft
        endpoint = self._replicated.get(node_of(raft.server_id), "").encode()
        others = sorted(raft.membership.servers() - {raft.server_id}) if endpoint else []
        return [
            PeerAddress(raft.group, raft.server_id, target, raft.last_applied, endpoint)
            for target in others
        ]

    def endpoints(self) -> dict[int, str]:
        """Return a dict from node ID to address.

        A node that is being removed is included until its removal is committed.
        """
        raft = self._raft
        servers = raft.membership.servers() | membership_at(raft, raft.commit_index).servers()
        gone = self._removed - set(map(node_of, servers))
        self._announced = {
            node: (endpoint, expiry)
            for node, (endpoint, expiry) in self._announced.items()
            if self._clock() < expiry
        }
        replicated = {
            node: endpoint
            for node, endpoint in self._replicated.items()
            if endpoint and node not in gone
        }
        return replicated | {node: endpoint for node, (endpoint, _) in self._announced.items()}


def idle_ticks(raft: Raft) -> int:
    """Return how many upcoming ticks will have no effect, provided that no message arrives.

    An idle node can sleep through these ticks instead of waking up for each one. The result is 0 if
    the next tick may have an effect.
    """
    if raft.writing is not None or raft.after_write:
        return 0
    if raft.role is LEADER and not _waits_for_followers(raft):
        if raft.progress.keys() == {raft.server_id}:
            return ALONE_TICKS
        return max(0, _ticks_until_heartbeat(raft) - 1)
    if raft.role is Role.FOLLOWER and not raft.forwarded and not raft.reads_to_forward:
        # Wake one tick early, or `Store.tick` would mistake the sleep for a process pause, and
        # postpone the election.
        return max(0, timeouts.election_timeout(raft) - raft.election_elapsed - 2)
    return 0


def _waits_for_followers(raft: Raft) -> bool:
    """Return whether the leader is waiting for a response from any follower.

    If so, the next tick may trigger a retry and must not be skipped.
    """
    if raft.log.last_index > raft.commit_index or raft.read_rounds or raft.reads_waiting:
        return True
    if raft.transferee or raft.membership.outgoing:
        return True
    for progress in raft.progress.values():  # noqa: SIM110 - a generator slows down every turn
        if progress.install:
            return True
    return False


def _ticks_until_heartbeat(raft: Raft) -> int:
    """Return the ticks until the leader sends heartbeats or checks its quorum."""
    config = raft.config
    heartbeat = config.heartbeat_ticks - raft.heartbeat_elapsed
    return min(heartbeat, timeouts.quorum_timeout(raft) - raft.election_elapsed)
