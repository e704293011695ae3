"""The Raft actor: connects raftstore/peer.py with peers, the KVServer and the LogWriter."""

import time

from ..messages import local_codec
from ..messages.client import RECEIVED, SENT, RaftViewRequest
from ..messages.hello import node_of
from ..messages.local import DesiredMembers, LogWritten, ToServer
from ..messages.peer import PeerMessage
from ..raft.core import unreachable
from ..raft.state.record import Role
from ..raftstore.addresses import ANNOUNCE_TICKS
from ..raftstore.peer import Driver
from ..raftstore.trace import ServerTrace
from .bootstrap import MemberSearch
from .host.logging import EventLog
from .loop import Actor, Handler, send_local
from .net.peers import Peers
from .net.sockets import (
    INPROC_KVSERVER,
    INPROC_LOGWRITER,
    Context,
    Socket,
    local_dealer,
    local_router,
)

KVSERVER = b"kvserver"

ANOTHER_FOUNDING = (
    "it has data of another cluster that was founded with the same cluster.key:"
    " stop all nodes, and put back the data directories that belong together"
)

ASK_TICKS = 20
"""A node that would like to join says so each time so many ticks have passed."""

MEMORY_TICKS = 100
"""How often to look whether the connections of peers take too much memory."""

SLEEP_MS_MAX = 250
"""How long to wait for messages when no tick has anything to do; most heartbeats come sooner."""


class RaftActor(Actor):
    """Runs the driver of one group."""

    def __init__(
        self,
        context: Context,
        driver: Driver,
        peers: Peers,
        search: MemberSearch,
        tick_ms: int,
        log: EventLog,
    ) -> None:
        self._driver = driver
        self._tick_ms = tick_ms
        self._counters = driver.counters
        self._trace = ServerTrace(lambda: time.monotonic_ns() // 1000)
        self._peers = peers
        self._search = search
        self._log = log
        self._kvserver = local_router(context, INPROC_KVSERVER)
        self._log_writer = local_dealer(context, INPROC_LOGWRITER, b"raft")
        self._unreachable: set[int] = set()
        self._foreign: set[int] = set()
        self._to_kvserver: list[ToServer] = []  # from before its first message
        self._has_kvserver = False
        self._ticks = 0
        self._is_election_due = False  # as the last turn left it

    def sockets(self) -> dict[Socket, Handler]:
        """Acknowledgements come before new proposals."""
        return {
            self._log_writer: self._on_log_writer,
            self._peers.listener.router: self._on_peers,
            self._kvserver: self._on_kvserver,
        }

    def tick(self) -> None:
        """Let time pass for Raft, and log what is wrong with peers.

        After a pause, many ticks come before the messages that have waited. A heartbeat may be
        among these: so this node campaigns only if the election is still due a turn later.
        """
        if self._is_election_due or not self._driver.would_campaign:
            self._driver.tick()
        self._trace.on_tick(self._driver.raft)
        self._ticks += 1
        if self._ticks % MEMORY_TICKS == 0 and self._peers.listener.end_flood():
            self.has_new_sockets = True
        if self._ticks % ASK_TICKS == 0:
            self._join()
        if self._ticks % ANNOUNCE_TICKS == 0:
            self._peers.set_endpoints(self._driver.addresses.endpoints())
            self._peers.send(self._driver.addresses.announcements())
        for peer in sorted(self._peers.foreign - self._foreign):
            self._log.event("another_founding", "warning", peer=peer, reason=ANOTHER_FOUNDING)
            self._foreign.add(peer)
        self._log.report_growth("refused_from_peers", self._peers.refused)
        self._log.report_growth("no_member", {"messages": self._driver.senders.refused})
        self._log.report_growth("flooded_by_peers", {"floods": self._peers.listener.floods})

    def flush(self) -> None:
        """Send what this turn has led to; first to peers and disk, which take longest."""
        to_peers, to_kvserver, to_log_writer = self._driver.turn()
        if to_peers:
            self._trace.on_messages(SENT, to_peers)
            self._send_to_peers(to_peers)
        if to_log_writer:
            (write,) = to_log_writer
            self._counters.on_write(time.monotonic_ns(), len(write.entries))
            send_local(self._log_writer, [local_codec.encode(to_log_writer)])
        self._to_kvserver += to_kvserver
        if self._to_kvserver and self._has_kvserver:
            send_local(self._kvserver, [KVSERVER, local_codec.encode(self._to_kvserver)])
            self._to_kvserver.clear()
        raft = self._driver.raft
        last_index = raft.log.last_index if raft.role is Role.LEADER else 0
        self._counters.on_end(time.monotonic_ns(), last_index, raft.applying_index)
        self._is_election_due = self._driver.would_campaign
        self._trace.on_end(raft)

    def wait_ms(self, until_tick_ms: int) -> int:
        """Until the next tick that has anything to do, but not so long that a stop would wait."""
        sleep_ms = self._driver.idle_ticks() * self._tick_ms
        return until_tick_ms + min(sleep_ms, SLEEP_MS_MAX)

    def close(self) -> None:
        """Close the connections to peers too."""
        super().close()
        self._peers.close()
        self._search.close()

    def _on_log_writer(self, frames: list[bytes]) -> None:
        now = time.monotonic_ns()
        self._counters.on_message(now)
        for message in local_codec.decode(frames[-1]):
            if isinstance(message, LogWritten):
                self._counters.on_written(now, message.duration_ns)
            self._driver.on_local(message)

    def _on_kvserver(self, frames: list[bytes]) -> None:
        self._counters.on_message(time.monotonic_ns())
        self._has_kvserver = True
        for message in local_codec.decode(frames[-1]):
            if isinstance(message, RaftViewRequest):
                self._to_kvserver.append(self._trace.answer(message, self._driver.raft))
                continue
            self._driver.on_local(message)
            if isinstance(message, DesiredMembers):
                self._peers.set_endpoints(self._driver.addresses.endpoints())

    def _on_peers(self, frames: list[bytes]) -> None:
        self._counters.on_message(time.monotonic_ns())
        messages = self._peers.receive(frames)
        self._trace.on_messages(RECEIVED, messages)
        for message in messages:
            self._driver.on_peer(message)
        while self._peers.newcomers:
            self._driver.on_newcomer(self._peers.newcomers.pop())

    def _join(self) -> None:
        """Ask to join until this server votes; search for the members until Raft knows them."""
        raft = self._driver.raft
        if raft.membership.voters:
            self._search.close()
        else:
            self._peers.learn(self._search.turn())
        if raft.server_id not in raft.membership.voters:
            self._peers.ask_to_join()

    def _send_to_peers(self, messages: list[PeerMessage]) -> None:
        """Messages to an unreachable peer are lost; Raft sends again when the peer is back."""
        failed = self._peers.send(messages)
        for peer in failed:
            unreachable(self._driver.raft, peer)
        if failed or self._unreachable:
            self._log_reachability({message.target for message in messages}, failed)

    def _log_reachability(self, tried: set[int], failed: set[int]) -> None:
        for peer in sorted(failed - self._unreachable):
            self._log.event("peer_unreachable", peer=node_of(peer))
        for peer in sorted(self._unreachable & tried - failed):
            self._log.event("peer_reachable", peer=node_of(peer))
        self._unreachable = self._unreachable - tried | failed
