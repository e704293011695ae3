"""The Raft actor: the thread that runs all of a node's Raft groups.

It exchanges messages with other nodes, with the KVServer thread (which serves clients) and with the
LogWriter thread (which writes the log to disk).
"""

import time
from collections.abc import Callable

from ..host.logging import EventLog
from ..messages import local_codec
from ..messages.local import StateFull, ToServer
from ..messages.peer import PeerMessage
from ..net.keys import ClusterKey
from ..net.sockets import (
    INPROC_KVSERVER,
    INPROC_LOGWRITER,
    Context,
    Socket,
    local_dealer,
    local_router,
)
from ..platforms.clocks import continuous_clock
from ..raftstore.store import Store
from .connections.peers import PeerTransport
from .loop import Actor, Handler, send_local
from .node.bootstrap import MemberSearch

KVSERVER = b"kvserver"

FOREIGN_PEER = (
    "the other node has data from another cluster that was bootstrapped with the same cluster.key:"
    " stop all nodes, and restore the data directories that belong together"
)

KEY_REJECTED = (
    "the other node closes the connection during the handshake. If cluster.key was rotated, copy"
    " the current file to the host that missed it, and run `kvorum key install FILE` there to"
    " rejoin"
)

CHECK_MS = 1_000
"""The interval between checks for misbehaving peers and their memory use."""

RESOLVE_MS = 200
"""The interval between checks whether an unreachable node's host name has a new address."""

LATE_TICKS_MAX = 10_000
"""The most Raft ticks to catch up on after the process was paused or suspended.

The limit is high enough to expire every Raft lease and timeout. Without it, catching up after a
suspend of several hours would stall the node for minutes.
"""

_CLOCK = continuous_clock()
"""Raft's clock keeps running while the machine is suspended, so that leases expire on time."""


class RaftActor(Actor):
    """Runs all of this node's Raft groups on one thread."""

    def __init__(
        self,
        context: Context,
        store: Store,
        transport: PeerTransport,
        search: MemberSearch,
        tick_ms: int,
        log: EventLog,
        current_key: Callable[[], ClusterKey],
    ) -> None:
        super().__init__(CHECK_MS)
        self._store = store
        self._transport = transport
        self._search = search
        self._tick_ns = tick_ms * 1_000_000
        self._log = log
        self._current_key = current_key
        self._kvserver = local_router(context, INPROC_KVSERVER)
        self._log_writer = local_dealer(context, INPROC_LOGWRITER, b"raft")
        send_local(self._log_writer, [local_codec.encode([])])  # tells the LogWriter our address
        self._to_kvserver: list[ToServer] = []  # held until the KVServer's address is known
        self._has_kvserver = False
        self._logged_unreachable: set[int] = set()
        self._logged_rejecting: set[int] = set()
        self._logged_foreign: set[int] = set()
        self._turn_started_ns = time.clock_gettime_ns(_CLOCK)
        self._tick_due_ns = self._turn_started_ns + self._tick_ns

    def sockets(self) -> dict[Socket, Handler]:
        """Return the sockets to poll, in priority order.

        Completed log writes and messages from other nodes are handled before new proposals.
        """
        return {
            self._log_writer: self._on_log_writer,
            self._transport.listener.router: self._on_peers,
            self._kvserver: self._on_kvserver,
        }

    def begin_turn(self, *, has_messages: bool) -> None:
        """Deliver the Raft ticks that have passed, and run the timers that are due."""
        now_ns = self._turn_started_ns = time.clock_gettime_ns(_CLOCK)
        self._tick_due_ns = max(self._tick_due_ns, now_ns - LATE_TICKS_MAX * self._tick_ns)
        while self._tick_due_ns <= now_ns:
            self._tick_due_ns += self._tick_ns
            self._store.tick()
        super().begin_turn(has_messages=has_messages)

    def tick(self) -> None:
        """Update the peer port's key, enforce its limits, and log problems with other nodes."""
        store, transport = self._store, self._transport
        self.has_new_sockets |= transport.listener.enforce_limits()
        self.has_new_sockets |= transport.set_key(self._current_key())
        transport.measure_silences(store.system.raft.membership.voters, CHECK_MS / 1000)
        transport.replace_stuck_connections()
        rejecting = transport.check_connections()
        for peer in sorted(rejecting - self._logged_rejecting):
            self._log.event("key_rejected", "warning", peer=peer, reason=KEY_REJECTED)
        self._logged_rejecting = rejecting
        if store.knows_members:
            self._search.close()
        for peer in sorted(transport.foreign - self._logged_foreign):
            self._log.event("foreign_peer", "warning", peer=peer, reason=FOREIGN_PEER)
            self._logged_foreign.add(peer)
        self._log.report_growth("peer_frames_refused", transport.refused)
        self._log.report_growth("peer_messages_dropped", store.dropped)
        self._log.report_growth("flooded_by_peers", {"floods": transport.listener.floods})

    def flush(self) -> None:
        """Send Raft's buffered output.

        Network messages and log writes are sent first, because they take the longest to complete.
        """
        to_peers, to_kvserver, to_log_writer, endpoints, requests_join = self._store.turn()
        if endpoints is not None:
            self._transport.set_endpoints(endpoints)
        if to_peers:
            self._send_to_peers(to_peers)
        if to_log_writer:
            send_local(self._log_writer, [local_codec.encode(to_log_writer)])
        self._to_kvserver += to_kvserver
        if self._to_kvserver and self._has_kvserver:
            send_local(self._kvserver, [KVSERVER, local_codec.encode(self._to_kvserver)])
            self._to_kvserver.clear()
        if requests_join:
            if not self._store.knows_members:
                self._transport.add_seeds(self._search.poll())
            self._transport.request_join()
        self._store.reporter.on_turn_end(time.clock_gettime_ns(_CLOCK) - self._turn_started_ns)

    def wait_ms(self) -> int:
        """Return how long the thread may sleep before a Raft timer could expire."""
        idle_ticks = self._store.idle_ticks()
        wait_ns = self._tick_due_ns + idle_ticks * self._tick_ns - time.clock_gettime_ns(_CLOCK)
        return min(max(0, wait_ns // 1_000_000 + 1), super().wait_ms())

    def close(self) -> None:
        """Close the sockets and all connections to other nodes."""
        super().close()
        self._transport.close()
        self._search.close()

    def _on_log_writer(self, frames: list[bytes]) -> None:
        self._store.on_local(local_codec.decode(frames[-1]))

    def _on_kvserver(self, frames: list[bytes]) -> None:
        self._has_kvserver = True
        messages = local_codec.decode(frames[-1])
        self._store.on_local(messages)
        if StateFull in map(type, messages):  # the LogWriter owns the disk's reserve
            send_local(self._log_writer, [local_codec.encode([StateFull()])])

    def _on_peers(self, frames: list[bytes]) -> None:
        messages, joining = self._transport.receive(frames, self._store.is_member)
        self._store.on_remote(messages)
        if joining:
            self._store.on_join_request(joining)

    def _send_to_peers(self, messages: list[PeerMessage]) -> None:
        for server in self._transport.send(messages, self._store.servers):
            self._store.on_unreachable(server)
        unreachable = self._transport.unreachable
        if unreachable:
            self.timers.call_within(RESOLVE_MS, self._transport.follow_addresses)
        if unreachable != self._logged_unreachable:
            for node in sorted(unreachable - self._logged_unreachable):
                self._log.event("peer_unreachable", peer=node)
            for node in sorted(self._logged_unreachable - unreachable):
                self._log.event("peer_reachable", peer=node)
            self._logged_unreachable = set(unreachable)
