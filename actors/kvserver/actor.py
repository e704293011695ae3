"""The KVServer actor: the thread that handles client requests and applies committed entries.

It connects the sans-IO `Server` to the client port, the Raft thread and the StateWriter thread,
which writes the state to disk. Each turn has three steps:

1. Receive: `_on_raft`, `_on_state_writer` and `_on_client` pass messages to the server.
2. Run: `flush` calls `Server.turn`, which returns the messages to send.
3. Send: `flush` sends them to the clients, to Raft and to the StateWriter.
"""

import time
from collections.abc import Callable
from pathlib import Path

from ...host.audit import AuditLog
from ...host.logging import EventLog
from ...host.markers.failed_entry import FailedEntryFile
from ...kv.region.shared import LargeReply
from ...kv.server.server import Server
from ...messages import local_codec
from ...messages.client import ClientReply
from ...messages.client_codec import encode, request_bytes_max
from ...messages.local import RoleChanged
from ...net.keys import ClusterKey
from ...net.sockets import (
    CLIENT_DOMAIN,
    INPROC_KVSERVER,
    INPROC_STATEWRITER,
    Context,
    Socket,
    local_dealer,
)
from ..connections.inbox import Inbox
from ..connections.large_responses import SMALL_BYTES, LargeResponses
from ..connections.listener import Listener
from ..loop import Actor, Drain, Handler, send, send_local
from .condition_log import ConditionLog
from .disk_reads import DiskReadMeter
from .health_log import HealthLog
from .key_follower import KeyFollower
from .turn_meter import LocalInput, TurnMeter

KVSERVER = b"kvserver"

TIMED_FRAME_BYTES_MIN = 2_048
"""The minimum size of a client frame whose processing time is measured.

A client that keeps sending frames that are slow to process is disconnected. Admitted reads and
writes do not count, because honest clients send large ones too. They can slow others down, but
every connection still gets its turn.
"""

TICK_MS = 50

FLOOD_CHECK_MS = 250
"""How often even an idle node checks its memory: ZeroMQ buffers unfinished messages silently."""

HEALTH_LOG_MS = 1_000


class KVServerActor(Actor):
    """The thread that owns the state machines and the client port.

    Args:
        context: The node's ZeroMQ context.
        server: The request-handling logic, for which this thread does the I/O.
        bind: The host and port for clients.
        current_key: Returns the cluster key, which a rotation changes.
        stop_s_max: How long a shutdown waits for leadership transfers and flushes.
        log: The node's event log.
        audit: The node's audit log.
        is_encrypted: Whether the client port uses CURVE.
        local: A Unix socket on which to serve clients as well.
        disk_reads: The owner of the server's page cache.
        failed_entry: The marker to remove once its entry has been applied.
        is_disk_hung: Returns whether one of the node's threads is stuck in a disk operation.
    """

    def __init__(  # noqa: PLR0913 - the last five are optional
        self,
        context: Context,
        server: Server,
        bind: tuple[str, int],
        current_key: Callable[[], ClusterKey],
        stop_s_max: float,
        log: EventLog,
        audit: AuditLog,
        *,
        is_encrypted: bool = False,
        local: Path | None = None,
        disk_reads: DiskReadMeter | None = None,
        failed_entry: FailedEntryFile | None = None,
        is_disk_hung: Callable[[], bool] = lambda: False,
    ) -> None:
        super().__init__(TICK_MS, server.timers)
        self._server = server
        self._disk_reads = disk_reads or DiskReadMeter()
        self._failed_entry = failed_entry
        self._meter = TurnMeter(server, self._disk_reads)
        # This turn's input, for the meter.
        self._local_input: LocalInput = []
        self._client_frames = self._first_frame_at = 0
        self._log = log
        self._audit = audit
        self._stop_s_max = stop_s_max
        self._stop_deadline: float | None = None
        request_bytes = request_bytes_max(server.limits.value_bytes_max)
        self._key_follower = KeyFollower(current_key, server, audit)
        keys = self._key_follower.port_keys() if is_encrypted else None
        self._listener = Listener(context, *bind, request_bytes, CLIENT_DOMAIN, keys, local)
        self._inbox = Inbox(self._listener)
        server.audit.use_addresses(self._inbox.address_of)
        server.work.use_addresses(self._inbox.address_of)
        self._router = self._listener.router
        self._raft = local_dealer(context, INPROC_KVSERVER, KVSERVER)
        self._state_writer = local_dealer(context, INPROC_STATEWRITER, KVSERVER)
        self._large_responses = LargeResponses(server.budgets.responses, self.timers)
        self._health = HealthLog(log, server, self._listener, self._inbox)
        self._conditions = ConditionLog(log, server, is_disk_hung)
        self.timers.call_within(0, self._log_health)
        # An empty message tells the other actors this actor's address.
        for socket in (self._raft, self._state_writer):
            send_local(socket, [local_codec.encode([])])

    def sockets(self) -> dict[Socket, Handler]:
        """Return the sockets in priority order: committed entries come before new requests."""
        return {
            self._raft: self._on_raft,
            self._state_writer: self._on_state_writer,
            self._listener.router: self._on_client,
        }

    def receiver(self, socket: Socket) -> Drain:
        """Return the function that the event loop calls to read messages from `socket`.

        The client port uses `Inbox.receive`, which protects against abusive clients.
        """
        return self._inbox.receive if socket is self._router else super().receiver(socket)

    def begin_turn(self, *, has_messages: bool) -> None:
        """Run the timers that are due, and start measuring the turn's disk reads."""
        super().begin_turn(has_messages=has_messages)
        if self._disk_reads.cache.is_cold:
            self._disk_reads.begin_turn()

    def tick(self) -> None:
        """Run periodic work, such as flushing state to disk.

        Timers run before the message handlers, as `Placement.tick` requires after a pause.
        """
        self._meter.tick()
        self._server.tick(time.monotonic())
        self._check_port()
        self._conditions.check_node()

    def is_idle(self) -> bool:
        """Return whether there are no sharded spaces, whose placement needs regular turns."""
        return not self._server.placement.is_needed

    def flush(self) -> None:
        """Run the server on the messages received so far, and send the messages it produces.

        Responses to clients are sent first, then messages to the Raft and state writer threads.
        """
        self._notice_disconnection()
        self._large_responses.release_sent()
        now = time.monotonic_ns()
        to_raft, to_state_writer, replies = self._server.turn(now // 1_000_000)
        if self._server.audit.records:  # first, because a flushed entry is never applied again
            self._audit.write(self._server.audit.take())
        if replies:
            self._send_replies(replies)
        if to_raft:
            send_local(self._raft, [local_codec.encode(to_raft)])
        if to_state_writer:
            send_local(self._state_writer, [local_codec.encode(to_state_writer)])
        if self._failed_entry and self._failed_entry.entry:
            self._forget_if_applied(self._failed_entry)
        self._meter.end_turn(
            self._local_input, self._client_frames, self._first_frame_at, now, to_raft
        )
        self._local_input = []
        self._client_frames = 0

    def wait_ms(self) -> int:
        """Return the time until the next timer, or less if the server has unfinished work."""
        return 1 if self._server.needs_turn else super().wait_ms()

    def can_stop(self) -> bool:
        """Return whether the graceful shutdown has finished or timed out.

        The first call starts the shutdown.
        """
        if self._stop_deadline is None:
            self._stop_deadline = time.monotonic() + self._stop_s_max
            self._server.begin_shutdown()
            return False
        return self._server.can_stop or time.monotonic() >= self._stop_deadline

    def close(self) -> None:
        """Write the last audit records, and close all sockets, including the client port."""
        self._server.audit.finish()
        self._audit.write(self._server.audit.take())
        super().close()
        self._inbox.close()
        self._listener.close()

    def _on_client(self, frames: list[bytes]) -> None:
        if not self._client_frames:
            self._first_frame_at = time.monotonic_ns()
            self._server.metrics.reads.on_first_request(self._first_frame_at)
        self._client_frames += 1
        client, frame = frames
        server, is_timed = self._server, len(frame) >= TIMED_FRAME_BYTES_MIN
        admitted = server.admitted_requests if is_timed else 0
        started_s = time.thread_time() if is_timed else 0.0
        if not server.on_frame(client, frame):
            self._inbox.on_malformed(client, len(frame))
        if is_timed and server.admitted_requests == admitted:
            self._inbox.on_decoded(client, time.thread_time() - started_s)

    def _on_raft(self, frames: list[bytes]) -> None:
        received_at = time.monotonic_ns()
        messages = local_codec.decode(frames[-1])
        for message in messages:
            if type(message) is RoleChanged:
                self._health.log_role(message)
            self._server.on_raft(message)
        self._local_input.append((received_at, time.monotonic_ns(), messages))

    def _on_state_writer(self, frames: list[bytes]) -> None:
        received_at = time.monotonic_ns()
        messages = local_codec.decode(frames[-1])
        for message in messages:
            self._server.on_state_writer(message)
        self._local_input.append((received_at, time.monotonic_ns(), messages))

    def _send_replies(self, replies: list[tuple[bytes, ClientReply | LargeReply]]) -> None:
        router = self._listener.router
        for client, reply in replies:
            try:
                frame = encode(reply.reply if isinstance(reply, LargeReply) else reply)
            except Exception as error:  # noqa: BLE001
                self._server.on_unencodable(client, reply, error)
                continue
            if isinstance(reply, LargeReply):
                self._large_responses.send(router, client, frame, reply.reserved_bytes)
            elif len(frame) >= SMALL_BYTES:
                self._large_responses.send_unreserved(router, client, frame)
            else:
                send(router, [client, frame])

    def _forget_if_applied(self, marker: FailedEntryFile) -> None:
        assert marker.entry is not None
        region = self._server.regions.get(marker.entry.region)
        if region is None or region.machine.applied_index >= marker.entry.index:
            marker.remove()

    def _notice_disconnection(self) -> None:
        """Switch to the new client socket if the listener has reopened its port.

        Reopening the port drops all client connections, so this also discards their state.
        """
        if self._router is not self._listener.router:
            self._router, self.has_new_sockets = self._listener.router, True
            self._inbox.forget_connections()
            self._server.on_disconnected()

    def _check_port(self) -> None:
        self.timers.call_within(FLOOD_CHECK_MS, self._check_port)
        self._inbox.tick(time.monotonic())
        self._listener.enforce_limits()
        if self._listener.restore_local_socket():
            self._log.event("socket_recreated", "warning", reason="its file was deleted")
        self._key_follower.follow(self._listener)
        self._notice_disconnection()
        self._server.metrics.expelled_connections = self._inbox.expelled

    def _log_health(self) -> None:
        self.timers.call_within(HEALTH_LOG_MS, self._log_health)
        self._audit.write()  # what a full disk has held back
        self._health.log_problems()
        with self._server.containment.around("metrics"):
            self._conditions.check_regions()
            self._health.log_saturation()
