"""The KVServer actor: connects kv/server/server.py with clerks, Raft and the StateWriter."""

import time

from ..kv.region.reads import LONG_BYTES
from ..kv.server.flush import FlushControl
from ..messages import local_codec
from ..messages.client import ReadResponse
from ..messages.client_codec import REQUEST_BYTES_MAX, encode
from ..messages.hello import node_of
from ..messages.local import ProposalRefused, Propose, RoleChanged
from .host.logging import EventLog
from .loop import PARTS_MAX, Actor, Handler, send, send_local
from .net.keys import CurveKeys
from .net.large_replies import LongReplies
from .net.listener import Listener
from .net.sockets import (
    CLIENT_DOMAIN,
    INPROC_KVSERVER,
    INPROC_STATEWRITER,
    Context,
    Socket,
    local_dealer,
)

KVSERVER = b"kvserver"

LONG_REPLY_CHECK_MS = 10
"""How often to check whether a long answer was sent: other answers wait for its memory."""

ENDS_BATCH = {RoleChanged, ProposalRefused}
"""After these messages, the batch that was proposed may never be committed."""


class KVServerActor(Actor):
    """The thread that owns the state."""

    def __init__(
        self,
        context: Context,
        flush_control: FlushControl,
        bind: tuple[str, int],
        keys: CurveKeys | None,
        stop_s_max: float,
        log: EventLog,
    ) -> None:
        self._flush_control = flush_control
        self._server = flush_control.server
        self._counters = self._server.counters
        self._log = log
        self._stop_s_max = stop_s_max
        self._stop_by: float | None = None
        self._listener = Listener(context, *bind, REQUEST_BYTES_MAX, CLIENT_DOMAIN, keys)
        self._raft = local_dealer(context, INPROC_KVSERVER, KVSERVER)
        self._state_writer = local_dealer(context, INPROC_STATEWRITER, KVSERVER)
        self._long_replies = LongReplies(self._server.unsent)
        self._disagreement = ""
        self._had_space = True
        send_local(self._raft, [local_codec.encode([])])  # Raft waits for a first message

    def sockets(self) -> dict[Socket, Handler]:
        """Committed entries come before new requests."""
        return {
            self._raft: self._on_raft,
            self._state_writer: self._on_state_writer,
            self._listener.router: self._on_client,
        }

    def tick(self) -> None:
        """Flush the memtable when it is old enough, and log what is wrong with clients."""
        self._flush_control.freeze_if_due(time.monotonic())
        if self._listener.end_flood():
            self.has_new_sockets = True
        if self._server.room.has_space != self._had_space:
            self._had_space = self._server.room.has_space
            self._log.event("disk_has_space" if self._had_space else "disk_full", "warning")
        self._log.report_growth("refused_from_clients", {"bad_frames": self._server.bad_frames})
        self._log.report_growth("flooded_by_clients", {"floods": self._listener.floods})
        disagreement = self._server.hash_check.disagreement
        if disagreement and not self._disagreement:
            self._log.event("states_differ", "warning", reason=disagreement)
        self._disagreement = disagreement

    def flush(self) -> None:
        """Send what this turn has led to; replies first, so that clients can go on."""
        if self.has_new_sockets:
            self._server.on_disconnected()
        self._long_replies.check()
        now = time.monotonic_ns()
        if self._counters.heard or self._counters.waiting:
            self._counters.on_flush(now)
        to_raft, to_writer, replies = self._flush_control.turn(now // 1_000_000)
        router = self._listener.router
        for client, reply in replies:
            frame = encode(reply)
            if len(frame) >= LONG_BYTES and isinstance(reply, ReadResponse):
                self._long_replies.send(router, client, reply, frame)
            else:
                send(router, [client, frame])
        if to_raft:
            if Propose in map(type, to_raft):
                self._counters.on_left(now)
            send_local(self._raft, [local_codec.encode(to_raft)])
        if to_writer:
            send_local(self._state_writer, [local_codec.encode(to_writer)])
        self._counters.on_end(time.monotonic_ns())

    def wait_ms(self, until_tick_ms: int) -> int:
        """Until the next tick, or sooner for a delayed batch or a long answer."""
        if self._server.is_delayed:
            return min(1, until_tick_ms)
        if self._long_replies.are_waiting:
            return min(LONG_REPLY_CHECK_MS, until_tick_ms)
        return until_tick_ms

    def can_stop(self) -> bool:
        """Once leadership is handed over and the state is flushed, or it takes too long."""
        if self._stop_by is None:
            self._stop_by = time.monotonic() + self._stop_s_max
            self._flush_control.stop()
            return False
        return self._flush_control.is_safe or time.monotonic() >= self._stop_by

    def close(self) -> None:
        """Close the port too."""
        super().close()
        self._listener.close()

    def _on_client(self, frames: list[bytes]) -> None:
        counters = self._counters
        if not counters.heard:
            counters.on_first_frame(time.monotonic_ns())
        counters.heard += 1
        if len(frames) == 2:
            self._server.on_frame(frames[0], frames[1])
        else:
            self._server.bad_frames += 1
            if len(frames) >= PARTS_MAX:  # receiving the remaining parts would take seconds
                self._listener.disconnect_all()
                self.has_new_sockets = True

    def _on_raft(self, frames: list[bytes]) -> None:
        began = time.monotonic_ns()
        self._counters.on_message(began)
        applied_index = self._server.machine.applied_index
        for message in local_codec.decode(frames[-1]):
            if type(message) in ENDS_BATCH:
                self._counters.abandon()
            if type(message) is RoleChanged:
                self._log_role(message)
            self._flush_control.on_raft(message)
        if self._counters.left_at and self._server.machine.applied_index > applied_index:
            self._counters.on_applied(began, time.monotonic_ns())

    def _log_role(self, message: RoleChanged) -> None:
        _, role, leader, term, because = message
        followed = node_of(leader) or None
        self._log.event("became", role=role, leader=followed, term=term, because=because or None)

    def _on_state_writer(self, frames: list[bytes]) -> None:
        self._counters.on_message(time.monotonic_ns())
        for message in local_codec.decode(frames[-1]):
            self._flush_control.on_state_writer(message)
