"""Hosts all Raft groups of one node, without any I/O.

The `Store` owns everything that exists once per node, and routes each message to the `Peer` of its
region. The Raft actor and the simulator drive it in the same way on every turn:

1. `tick` for each tick that has passed.
2. `on_remote` and `on_local` for each message that is waiting.
3. `turn`, and send what it returns.
4. `end_turn`.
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
    LogWritten,
    Propose,
    ToRaft,
    ToServer,
    WriteLog,
)
from ..messages.meta import ENDPOINT
from ..messages.peer import SYSTEM_REGION, PeerAddress, PeerMessage
from ..raft import core
from ..raft.membership import membership_at
from ..raft.state.record import LEADER, Raft, Role
from .peer import Peer
from .trace import MessageTrace, RaftCounters

JOIN_TICKS = 20
"""The interval between join requests from a node that is not a voter yet."""

ANNOUNCE_TICKS = 50
"""The interval at which a node that was added, or changed its address, announces its address."""

ANNOUNCEMENT_TTL_TICKS = 4 * ANNOUNCE_TICKS
"""How long an address announced by another node stays valid. Expiry clears wrong addresses."""

_RAFT = attrgetter("raft")


class StoreTurn(NamedTuple):
    """The messages and disk requests that a node's Raft groups produced in one loop iteration."""

    to_peers: list[PeerMessage]
    to_server: list[ToServer]
    to_writer: list[WriteLog]  # one batch, with at most one write per region
    endpoints: dict[int, str] | None  # if set, connect to these addresses before sending
    requests_join: bool  # whether to ask the other nodes to admit this one


class Store:
    """The Raft replicas (peers) on one node, and the state that they share.

    Args:
        rafts: The Raft core of each region that the node hosts, including the system region.
        tick_ms: The length of a tick. It is used only in log messages.
        clock_ns: Returns monotonic nanoseconds. It is used only for metrics and the trace.
    """

    def __init__(self, rafts: Iterable[Raft], tick_ms: int, clock_ns: Callable[[], int]) -> None:
        self._clock_ns = clock_ns
        self._counters = RaftCounters()
        self._trace = MessageTrace(lambda: clock_ns() // 1000)
        self.peers = {raft.group: Peer(raft, self._counters, tick_ms) for raft in rafts}
        self.system = self.peers[SYSTEM_REGION]
        self._addresses = AddressBook(self.system.raft)
        self._space = DiskSpace(has_space=True)
        self._ticks = 0
        self._active = dict(self.peers)  # the peers that have had input since the last turn
        self._elections_due: set[int] = set()  # regions whose next tick starts an election
        self._unknown_region_messages = 0
        self._announcements: list[PeerAddress] = []
        self._to_server: list[ToServer] = []
        self._endpoints: dict[int, str] | None = None
        self._requests_join = False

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
            "non_member": sum(peer.senders.refused for peer in self.peers.values()),
            "unknown_region": self._unknown_region_messages,
        }

    def tick(self) -> None:
        """Advance the clock of every Raft group on this node by one tick.

        A tick that would start an election is postponed to the next event loop iteration. After a
        process pause, the leader's heartbeat may already be queued, which makes the election
        unnecessary.
        """
        for region, peer in self.peers.items():
            if region in self._elections_due or not peer.would_campaign:
                peer.tick()
        self._active.update(self.peers)
        self._trace.on_tick(self.system.raft)
        self._ticks += 1
        if self._ticks % JOIN_TICKS == 0:
            self._requests_join = not all(peer.is_voter for peer in self.peers.values())
        if self._ticks % ANNOUNCE_TICKS == 0:
            self._endpoints = self._addresses.endpoints()
            self._announcements = self._addresses.announcements()

    def idle_ticks(self) -> int:
        """Return how many ticks the node can sleep through, provided that no message arrives."""
        return min(map(idle_ticks, map(_RAFT, self.peers.values())))

    def on_remote(self, messages: Sequence[PeerMessage]) -> None:
        """Handle messages from another node."""
        self._counters.on_message(self._clock_ns())
        self._trace.on_messages(RECEIVED, messages)
        for message in messages:
            peer = self._route(message.group)
            if peer is None:
                continue
            if type(message) is not PeerAddress:
                peer.on_remote(message)
            elif peer.senders.admit(message.source):
                self._addresses.on_announcement(message)

    def on_local(self, messages: Sequence[ToRaft]) -> None:
        """Handle messages from the KVServer or the LogWriter."""
        now = self._clock_ns()
        self._counters.on_message(now)
        for message in messages:
            if type(message) is DiskSpace:
                self._on_disk_space(message)
            elif type(message) is RaftViewRequest:
                self._to_server.append(self._trace.view(message, self.system.raft))
            elif peer := self._route(message[0]):  # every other message starts with its region
                self._deliver(peer, message, now)

    def on_join_request(self, server: int) -> None:
        """Handle a server's request to join the cluster.

        Each Raft group that this node leads proposes the next membership change to add the server.
        """
        for peer in self.peers.values():
            peer.on_join_request(server)
        self._active.update(self.peers)

    def on_unreachable(self, server: int) -> None:
        """Record that messages to a server were lost.

        Raft sends the missing entries again once the server is reachable.
        """
        for peer in self.peers.values():
            core.unreachable(peer.raft, server)
        self._active.update(self.peers)

    def turn(self) -> StoreTurn:
        """Return the messages to send. Call this after handling all pending ticks and messages."""
        to_peers: list[PeerMessage] = []
        to_writer: list[WriteLog] = []
        to_server, self._to_server = self._to_server, []
        for region, peer in self._active.items():
            output = peer.turn()
            to_peers += output.to_peers
            to_server += output.to_server
            to_writer += output.to_writer
            if peer.would_campaign:
                self._elections_due.add(region)
            else:
                self._elections_due.discard(region)
        self._active.clear()
        if self._announcements:
            to_peers += self._announcements
            self._announcements = []
        if to_peers:
            self._trace.on_messages(SENT, to_peers)
        for write in to_writer:
            self._counters.on_write(self._clock_ns(), write.region, len(write.entries))
        turn = StoreTurn(to_peers, to_server, to_writer, self._endpoints, self._requests_join)
        self._endpoints, self._requests_join = None, False
        return turn

    def end_turn(self) -> None:
        """Update the metrics and the message trace, after this loop iteration's output was sent."""
        raft = self.system.raft
        last_index = raft.log.last_index if raft.role is LEADER else 0
        self._counters.on_turn_end(self._clock_ns(), last_index, raft.applying_index)
        self._trace.on_turn_end(raft)

    def _route(self, region: int) -> Peer | None:
        peer = self.peers.get(region)
        if peer is None:
            self._unknown_region_messages += 1
        else:
            self._active[region] = peer
        return peer

    def _deliver(self, peer: Peer, message: Any, now: int) -> None:  # noqa: ANN401 - any of ToRaft
        kind = type(message)
        if kind is Propose:
            peer.propose(message, self._space)
            return
        peer.on_local(message)
        if kind is LogWritten:
            self._counters.on_written(now, message.region, message.duration_ns)
        elif kind is DesiredMembers and peer is self.system:
            self._addresses.on_desired_members(message)
            self._endpoints = self._addresses.endpoints()

    def _on_disk_space(self, space: DiskSpace) -> None:
        self._space = space
        for peer in self.peers.values():
            peer.on_disk_space(space)
        self._to_server.append(space)


class AddressBook:
    """The addresses of nodes that were added, or changed their address, after cluster creation.

    Addresses are replicated through the Raft log, and nodes also announce them directly. Without
    the announcements, a follower that was down while the current leader was added could not reply
    to that leader, and so could never catch up.
    """

    def __init__(self, system: Raft) -> None:
        self._raft = system
        self._replicated: dict[int, str] = {}
        self._removed: set[int] = set()
        self._announced: dict[int, tuple[str, int]] = {}  # node ID -> (endpoint, expiry tick)

    def on_desired_members(self, desired: DesiredMembers) -> None:
        """Update the address book from the member list in the replicated state."""
        self._replicated.update(desired.endpoints)
        self._removed = set(desired.removed)
        self._announced.clear()

    def on_announcement(self, message: PeerAddress) -> None:
        """Store the address that another node has announced for itself.

        The announcement is ignored unless the sender has applied entries beyond this node's commit
        index. Otherwise a delayed announcement could restore an old address.
        """
        node, endpoint = node_of(message.source), message.endpoint.decode(errors="replace")
        is_ahead = message.applied_index > self._raft.commit_index
        has_capacity = node in self._announced or len(self._announced) < MEMBERS_MAX
        if is_ahead and has_capacity and ENDPOINT.fullmatch(endpoint):
            self._announced[node] = endpoint, self._raft.clock + ANNOUNCEMENT_TTL_TICKS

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
            if raft.clock < expiry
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
        return max(0, _ticks_until_heartbeat(raft) - 1)
    if raft.role is Role.FOLLOWER and not raft.forwarded and not raft.reads_to_forward:
        return max(0, raft.election_timeout - raft.election_elapsed - 1)
    return 0


def _waits_for_followers(raft: Raft) -> bool:
    """Return whether the leader is waiting for a response from any follower.

    If so, the next tick may trigger a retry and must not be skipped.
    """
    if raft.log.last_index > raft.commit_index or raft.read_rounds or raft.reads_waiting:
        return True
    if raft.transferee or raft.membership.outgoing:
        return True
    return any(progress.install for progress in raft.progress.values())


def _ticks_until_heartbeat(raft: Raft) -> int:
    """Return the ticks until the leader sends heartbeats or checks its quorum."""
    config = raft.config
    heartbeat = config.heartbeat_ticks - raft.heartbeat_elapsed
    return min(heartbeat, config.election_ticks_max - raft.election_elapsed)
