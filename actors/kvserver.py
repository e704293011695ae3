"""The KVServer actor: the thread that handles client requests and applies committed entries.

It connects the sans-IO `Server` to the client port, the Raft thread and the StateWriter thread,
which writes the state to disk.
"""

import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import zmq

from ..host.audit import AuditLog
from ..host.failed_entry import FailedEntryFile
from ..host.logging import EventLog
from ..kv.audit.records import AuditRecord, Details
from ..kv.region.host import LARGE_BYTES, LargeReply, ResponseBudget
from ..kv.server.server import Server
from ..kv.timers import Timers
from ..messages import local_codec
from ..messages.access import digest_of, operator_secret
from ..messages.client import ClientReply
from ..messages.client_codec import encode, request_bytes_max
from ..messages.hello import node_of
from ..messages.local import Committed, ProposalRefused, Propose, RoleChanged, ToRaft
from ..net.keys import ClusterKey, client_port_keys
from ..net.sockets import (
    CLIENT_DOMAIN,
    INPROC_KVSERVER,
    INPROC_STATEWRITER,
    Context,
    Socket,
    local_dealer,
)
from .connections.inbox import Inbox
from .connections.listener import Listener
from .disk_reads import DiskReadMeter
from .loop import Actor, Drain, Handler, send, send_local

KVSERVER = b"kvserver"

TIMED_FRAME_BYTES_MIN = 2_048
"""The minimum size of a client frame whose processing time is measured.

A client that keeps sending frames that are slow to process is disconnected. Valid writes do not
count, because fair queueing already keeps them from delaying other clients.
"""

LARGE_RESPONSE_POLL_MS = 10
"""How often to check whether ZeroMQ has sent large responses, to release their reserved memory."""

SMALL_BYTES = 1_024
"""Smaller responses are limited only by the length of ZeroMQ's queue."""

UNCHARGED_CLIENTS_MAX = 65_536
"""For how many connections the uncharged bytes are counted. With more, all counts start over."""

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
    """

    def __init__(  # noqa: PLR0913 - the last four are optional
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
    ) -> None:
        super().__init__(TICK_MS, server.timers)
        self._server = server
        self._metrics = server.metrics
        self._disk_reads = disk_reads or DiskReadMeter()
        self._failed_entry = failed_entry
        # This turn's input, for the metrics. Local messages have the times before and after them.
        self._local_input: list[tuple[int, int, list[Any]]] = []
        self._client_frames = self._first_frame_at = 0
        self._log = log
        self._audit = audit
        self._stop_s_max = stop_s_max
        self._stop_deadline: float | None = None
        request_bytes = request_bytes_max(server.limits.value_bytes_max)
        self._current_key = current_key
        self._set_key(current_key())
        keys = client_port_keys(self._key) if is_encrypted else None
        self._listener = Listener(context, *bind, request_bytes, CLIENT_DOMAIN, keys, local)
        self._inbox = Inbox(self._listener)
        server.audit.use_addresses(self._inbox.address_of)
        self._router = self._listener.router
        self._raft = local_dealer(context, INPROC_KVSERVER, KVSERVER)
        self._state_writer = local_dealer(context, INPROC_STATEWRITER, KVSERVER)
        self._large_responses = LargeResponses(server.response_budget, self.timers)
        self._disagreeing: set[int] = set()  # the regions whose state hash mismatch has been logged
        self._had_space = True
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
        server = self._server
        with server.containment.around("metrics"):
            self._disk_reads.tick(server.disk_queue.waited_ms)
        server.tick(time.monotonic())
        self._check_port()
        if server.disk.has_space != self._had_space:
            self._had_space = server.disk.has_space
            self._log.event("disk_has_space" if self._had_space else "disk_full", "warning")

    def is_idle(self) -> bool:
        """Return whether there are no sharded spaces, whose placement needs regular turns."""
        return not self._server.placement.is_needed

    def _follow_key(self) -> None:
        key = self._current_key()
        if key == self._key or not key.may_replace(self._key):
            return
        if key.secret != self._key.secret:
            self._listener.reopen(client_port_keys(key) if self._listener.is_encrypted else None)
        self._set_key(key)

    def _set_key(self, key: ClusterKey) -> None:
        self._key = key
        operator_digest = digest_of(operator_secret(key.secret))
        self._server.set_key(operator_digest, key.generation, key.fingerprint)
        if key.generation:  # also at startup, where the ID keeps a known change from being repeated
            action = "key." + ("retire", "introduce", "switch")[key.stage]
            details: Details = {"generation": key.generation, "fingerprint": key.fingerprint}
            change = f"0.{key.generation}.{key.fingerprint}"
            self._audit.write([AuditRecord("operator", "", action, details, id=change)])

    def _check_port(self) -> None:
        self.timers.call_within(FLOOD_CHECK_MS, self._check_port)
        self._inbox.tick(time.monotonic())
        self._listener.enforce_limits()
        if self._listener.restore_local_socket():
            self._log.event("socket_recreated", "warning", reason="its file was deleted")
        self._follow_key()
        self._notice_disconnection()
        self._metrics.expelled_connections = self._inbox.expelled

    def _log_health(self) -> None:
        self.timers.call_within(HEALTH_LOG_MS, self._log_health)
        self._audit.write()  # what a full disk has held back
        bad_frames = self._server.bad_frames + self._inbox.multipart_messages
        self._log.report_growth("refused_from_clients", {"bad_frames": bad_frames})
        self._log.report_growth("expelled_clients", {"connections": self._inbox.expelled})
        self._log.report_growth("flooded_by_clients", {"floods": self._listener.floods})
        for region in self._server.regions.values():
            if not region.hash_check.disagreement:
                self._disagreeing.discard(region.id)
            elif region.id not in self._disagreeing:
                self._disagreeing.add(region.id)
                fields: dict[str, Any] = {"region": region.id} if region.id else {}
                reason = region.hash_check.disagreement
                self._log.event("states_differ", "warning", **fields, reason=reason)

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
        try:
            self._measure_turn(now, to_raft)
        except Exception as error:  # noqa: BLE001
            self._server.containment.contain("metrics", error)
        self._local_input = []
        self._client_frames = 0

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

    def _measure_turn(self, decoded_at: int, to_raft: list[ToRaft]) -> None:
        """Update the metrics, once the turn's work is done and a bug here cannot interrupt it."""
        metrics = self._metrics
        for received_at, handled_at, messages in self._local_input:
            metrics.on_local_message(received_at)
            for message in messages:
                if type(message) is Committed and message.region == metrics.timed_region:
                    metrics.on_applied(received_at, handled_at)
                elif type(message) in (ProposalRefused, RoleChanged):
                    metrics.discard_batch(message.region)
        if self._client_frames:
            metrics.on_frames(self._client_frames, self._first_frame_at)
        metrics.on_frames_decoded(decoded_at)
        metrics.on_requests_queued(self._server.queued_writes)
        for message in to_raft:
            if type(message) is Propose:
                metrics.on_proposed(decoded_at, message.region)
                break
        self._disk_reads.end_turn()
        metrics.on_turn_end(time.monotonic_ns())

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
        self._client_frames += 1
        client, frame = frames
        server, is_timed = self._server, len(frame) >= TIMED_FRAME_BYTES_MIN
        writes = server.admitted_writes if is_timed else 0
        started_s = time.thread_time() if is_timed else 0.0
        if not server.on_frame(client, frame):
            self._inbox.on_malformed(client, len(frame))
        if is_timed and server.admitted_writes == writes:
            self._inbox.on_decoded(client, time.thread_time() - started_s)

    def _notice_disconnection(self) -> None:
        """Switch to the new client socket if the listener has reopened its port.

        Reopening the port drops all client connections, so this also discards their state.
        """
        if self._router is not self._listener.router:
            self._router, self.has_new_sockets = self._listener.router, True
            self._inbox.forget_connections()
            self._server.on_disconnected()

    def _on_raft(self, frames: list[bytes]) -> None:
        received_at = time.monotonic_ns()
        messages = local_codec.decode(frames[-1])
        for message in messages:
            if type(message) is RoleChanged:
                self._log_role(message)
            self._server.on_raft(message)
        self._local_input.append((received_at, time.monotonic_ns(), messages))

    def _on_state_writer(self, frames: list[bytes]) -> None:
        received_at = time.monotonic_ns()
        messages = local_codec.decode(frames[-1])
        for message in messages:
            self._server.on_state_writer(message)
        self._local_input.append((received_at, time.monotonic_ns(), messages))

    def _log_role(self, message: RoleChanged) -> None:
        region, role, leader_id, term, reason = message
        fields: dict[str, Any] = {"role": role, "leader": node_of(leader_id) or None, "term": term}
        if region:  # a store has many regions, and their leaders change whenever they are balanced
            level = "info" if role == "leader" else "debug"
            self._log.event("peer_became", level, region=region, **fields, because=reason or None)
        else:
            self._log.event("became", **fields, because=reason or None)


class LargeResponses:
    """Sends large responses, and tracks their memory until ZeroMQ has sent them."""

    def __init__(self, budget: ResponseBudget, timers: Timers) -> None:
        self._timers = timers
        self._budget = budget
        self._unsent: list[tuple[zmq.MessageTracker, bytes, int]] = []
        self._uncharged: dict[bytes, int] = {}  # bytes, by connection

    def send_unreserved(self, socket: Socket, client: bytes, frame: bytes) -> None:
        """Send a response that has reserved no memory. Drop it if its client's budget is used up.

        Tracking when ZeroMQ has sent a response is slow. A client's responses are therefore added
        up until they reach `LARGE_BYTES`, and only the last one is tracked and charged for the sum.
        ZeroMQ sends them in order, so the others have left by the time that it has.
        """
        size = self._uncharged.pop(client, 0) + len(frame)
        if size < LARGE_BYTES:
            self._uncharged[client] = size
            send(socket, [client, frame])
        elif self._budget.has_capacity(client, size):
            self._budget.charge(client, size)
            self.send(socket, client, frame, size)
        else:
            self._uncharged[client] = LARGE_BYTES
        if len(self._uncharged) > UNCHARGED_CLIENTS_MAX:
            self._uncharged.clear()

    def send(self, socket: Socket, client: bytes, data: bytes, size: int) -> None:
        """Send a response, or drop it if the client is gone or its queue is full."""
        frame = zmq.Frame(data, track=True, copy=False)
        try:
            tracker = socket.send_multipart([client, frame], zmq.NOBLOCK, copy=False, track=True)
        except zmq.ZMQError as error:
            if error.errno not in (zmq.EAGAIN, zmq.EHOSTUNREACH):
                raise
            tracker = None
        if tracker is None:
            self._budget.release(client, size)
        else:
            self._unsent.append((tracker, client, size))
            self._timers.call_within(LARGE_RESPONSE_POLL_MS, self.release_sent)

    def release_sent(self) -> None:
        """Release the memory reserved for responses that ZeroMQ has finished sending."""
        if not self._unsent:
            return
        unsent, self._unsent = self._unsent, []
        for tracker, client, size in unsent:
            if tracker.done:
                self._budget.release(client, size)
            else:
                self._unsent.append((tracker, client, size))
                self._timers.call_within(LARGE_RESPONSE_POLL_MS, self.release_sent)
