"""Receives clients' requests fairly, and disconnects (expels) a client that floods the node.

libzmq reads everything that a client sends, and cannot close a single connection of a ROUTER
socket. This module therefore shuts down the underlying socket (decision 0054).
"""

import socket as tcp
import time
from collections import deque
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from typing import NamedTuple

import zmq

from ...net.sockets import get_option, receive_frame, skip_message
from ...platforms.descriptors import open_descriptors
from ...platforms.memory import allocated_bytes, trim_heap
from ...platforms.sockets import bytes_received, start_counting
from ..loop import DRAIN_BYTES_MAX, MESSAGE_BYTES
from .listener import Listener

TURN_S = 0.001
"""The time budget for receiving requests in one turn.

Once it is spent, receiving stops as soon as any connection has been served twice. libzmq serves
connections round-robin, so all others have been served once by then.
"""

MALFORMED_BYTES_MAX = 1_048_576
"""A client is disconnected once its malformed frames total this many bytes.

Each frame counts as its size plus 1 KiB.
"""

SLOW_FRAME_S, SLOW_MS_MAX, SLOW_SHARE = 0.001, 250, 0.02
"""The leaky bucket that disconnects a client whose frames are too slow to decode.

A frame that takes at least `SLOW_FRAME_S` adds its decoding time to the connection's bucket, which
drains at `SLOW_SHARE` seconds per second. The client is disconnected when the bucket reaches
`SLOW_MS_MAX`.
"""

BACKLOG_REQUESTS_MAX = 4
"""A client is disconnected if its unprocessed input exceeds this many maximum-size requests."""

INSPECTION_GROWTH_BYTES = 33_554_432
"""The connections' backlogs are measured each time the heap grows by this much."""

STALLED_BYTES_MIN = 65_536
STALLED_GROWTH_BYTES = 67_108_864
AMPLIFICATION_MAX = 8
"""These recognize an unfinished message of tiny frames, each of which takes 64 bytes in libzmq.

A client is disconnected if it has a backlog of STALLED_BYTES_MIN and completes no request while the
heap grows by STALLED_GROWTH_BYTES, and by AMPLIFICATION_MAX times the backlogs of all clients.
"""

DISCARDED_PARTS_MAX = 2_000
"""The most frames of one multipart message to discard one by one. libzmq skips the rest."""

HOLD_S = 3.0
"""An abusive connection stays open but unread for this long, to delay its client's reconnect."""

HELD_MAX = 64

CLOSED_MAX = 1_024
"""How many closed connections are remembered, to recognize frames that libzmq delivers late."""

FRAMING_BYTES, CURVE_FRAMING_BYTES = 9, 42
"""The most bytes that the wire protocol adds to a frame, without and with encryption."""

UNREAD_BYTES_MAX = 8_388_608
"""An upper bound on the bytes that the kernel buffers for one connection."""

_NOBLOCK, _READABLE, _EVENTS = int(zmq.NOBLOCK), int(zmq.POLLIN), int(zmq.EVENTS)


@dataclass(slots=True)
class _Connection:
    descriptor: int
    address: str
    frames: int = 0
    payload_bytes: int = 0
    malformed_bytes: int = 0
    slow_s: float = 0.0
    slow_at_s: float = 0.0
    last_turn: int = 0
    is_expelled: bool = False


class _Backlog(NamedTuple):
    """How much a client has sent, and how much of that the node has not handled yet."""

    descriptor: int
    connection: _Connection | None
    received_bytes: int
    waiting_bytes: int


class Inbox:
    """The receiving side of a node's client port.

    Attributes:
        expelled: The number of clients that this node disconnected for flooding it.
        multipart_messages: The number of messages that were discarded for having several frames.
    """

    def __init__(self, listener: Listener) -> None:
        self.expelled = self.multipart_messages = 0
        self._listener = listener
        self._connections: dict[bytes, _Connection] = {}  # by routing ID
        self._latest: dict[int, bytes] = {}  # the newest routing ID for each descriptor
        self._closed: deque[bytes] = deque()
        self._held: deque[tuple[float, tcp.socket]] = deque()  # each with the time to close it
        self._inspected_bytes = allocated_bytes()
        # The heap's size when each stall began, by the client's descriptor and count of frames.
        self._stalls: dict[tuple[int, int], int] = {}
        self._turn = 0
        # The routing ID of the next request, if `skip_message` has already received it.
        self._next_client = b""

    def receive(self) -> Iterator[list[bytes]]:
        """Yield the waiting requests as [routing ID, frame], without blocking.

        To keep the event loop responsive, this stops early after `DRAIN_BYTES_MAX` bytes, or once
        the caller has spent about `TURN_S` seconds handling the requests.
        """
        router, size, deadline = self._listener.router, 0, time.monotonic() + TURN_S
        turn = self._turn = self._turn + 1
        try:
            while size < DRAIN_BYTES_MAX:
                client = self._next_client or receive_frame(router, _NOBLOCK)
                self._next_client = b""
                frame = receive_frame(router, _NOBLOCK, copy=False)
                connection = self._connections.get(client) or self._add(client, frame)
                length = len(frame)
                connection.frames += 1
                connection.payload_bytes += length
                if frame.more:
                    self._discard_parts(client)
                    return
                if not connection.is_expelled:
                    yield [client, frame.bytes]
                if connection.last_turn == turn and time.monotonic() >= deadline:
                    return
                connection.last_turn = turn
                # Usually only one message is waiting, and this check costs half as much as Again.
                if not size and not get_option(router, _EVENTS) & _READABLE:
                    return
                size += MESSAGE_BYTES + length
        except zmq.Again:
            return

    def address_of(self, client: bytes) -> str:
        """Return a client's IP address or "localhost", or "" if it has been forgotten."""
        connection = self._connections.get(client)
        return connection.address if connection else ""

    def on_malformed(self, client: bytes, size: int) -> None:
        """Count a malformed frame against the client that sent it.

        The client is disconnected once its malformed frames total `MALFORMED_BYTES_MAX` bytes.
        """
        connection = self._connections[client]
        connection.malformed_bytes += MESSAGE_BYTES + size
        if connection.malformed_bytes >= MALFORMED_BYTES_MAX:
            self._expel(client)

    def on_decoded(self, client: bytes, cpu_s: float) -> None:
        """Record the CPU time spent decoding a client's frame.

        A client is disconnected if its frames keep taking too long to decode.
        """
        if cpu_s < SLOW_FRAME_S:
            return
        connection, now_s = self._connections[client], time.monotonic()
        forgiven_s = SLOW_SHARE * (now_s - connection.slow_at_s)
        connection.slow_s = max(0.0, connection.slow_s - forgiven_s) + cpu_s
        connection.slow_at_s = now_s
        if connection.slow_s >= SLOW_MS_MAX / 1_000:
            self._expel(client)

    def tick(self, now_s: float) -> None:
        """Stop reading from clients that have sent far more data than the node has processed.

        Closing such a client's socket at once would let it reconnect at once, so a later tick
        closes it, after `HOLD_S` seconds.
        """
        if self._held and self._held[0][0] <= now_s:
            while self._held and self._held[0][0] <= now_s:
                self._held.popleft()[1].close()
            trim_heap()
        size = allocated_bytes()
        if size - self._inspected_bytes >= INSPECTION_GROWTH_BYTES:
            self._inspected_bytes = size
            self._expel_backlogged(size)
        self._inspected_bytes = min(self._inspected_bytes, size)

    def forget_connections(self) -> None:
        """Clear all per-connection state after the listener has closed all connections.

        New connections may reuse the old routing IDs.
        """
        self._connections.clear()
        self._latest.clear()
        self._closed.clear()
        self._stalls.clear()
        self._next_client = b""

    def close(self) -> None:
        """Close the remaining sockets of clients that were cut off for abusing the server.

        Such sockets are kept open for a while, unread, to delay the client's reconnect.
        """
        while self._held:
            self._held.popleft()[1].close()

    def _add(self, client: bytes, frame: zmq.Frame) -> _Connection:
        try:
            descriptor = int(frame.get(zmq.SRCFD))
        except zmq.ZMQError:  # the message that `skip_message` adds
            return _Connection(-1, "", is_expelled=True)
        if descriptor in self._latest:
            self._closed.append(self._latest[descriptor])
            if len(self._closed) > CLOSED_MAX:
                del self._connections[self._closed.popleft()]
        self._latest[descriptor] = client
        connection = self._connections[client] = _Connection(descriptor, _peer_address(frame))
        return connection

    def _expel(self, client: bytes) -> None:
        connection = self._connections[client]
        descriptor = connection.descriptor
        was_expelled, connection.is_expelled = connection.is_expelled, True
        # The frame may have waited while its connection closed and another took the descriptor.
        if (
            not was_expelled
            and self._latest.get(descriptor) == client
            and self._is_client(descriptor)
        ):
            self._cut_off(descriptor, connection.payload_bytes)

    def _discard_parts(self, client: bytes) -> None:
        self.multipart_messages += 1
        connection = self._connections[client]
        for _ in range(DISCARDED_PARTS_MAX):
            part = receive_frame(self._listener.router, _NOBLOCK, copy=False)
            if not connection.is_expelled:
                self.on_malformed(client, len(part))
            if not part.more:
                return
        try:
            self._next_client = skip_message(self._listener.router)
        except zmq.ZMQError:  # no descriptors are left
            self._listener.disconnect_all()

    def _expel_backlogged(self, heap_bytes: int) -> None:
        """Stop reading from each client that has sent far more bytes than the node has handled.

        The bytes received are taken from the kernel's socket statistics, because libzmq buffers an
        unfinished multipart message without reporting it. Where there are no such statistics, the
        listener's memory limit ends a flood by disconnecting all clients.
        """
        allowed = BACKLOG_REQUESTS_MAX * self._listener.message_bytes_max
        backlogs = self._backlogs_above(min(STALLED_BYTES_MIN, allowed))
        total_bytes = sum(backlog.waiting_bytes for backlog in backlogs)
        growth_max = max(STALLED_GROWTH_BYTES, AMPLIFICATION_MAX * total_bytes)
        earlier = self._stalls
        self._stalls = {}
        for backlog in backlogs:
            connection = backlog.connection
            # A stall lasts for as long as the connection's count of frames stays the same.
            frames = connection.frames if connection else 0
            stall = backlog.descriptor, frames
            self._stalls[stall] = earlier.get(stall, heap_bytes)
            growth = heap_bytes - self._stalls[stall]
            is_abusive = growth >= growth_max or backlog.waiting_bytes > allowed
            if is_abusive and self._cut_off(backlog.descriptor, backlog.received_bytes):
                del self._stalls[stall]
                if connection:
                    connection.is_expelled = True

    def _backlogs_above(self, limit_bytes: int) -> list[_Backlog]:
        local = self._listener.local_name
        framing = CURVE_FRAMING_BYTES if self._listener.is_encrypted else FRAMING_BYTES
        backlogs = []
        for descriptor in open_descriptors():
            connection = self._connections.get(self._latest.get(descriptor, b""))
            received = bytes_received(descriptor)
            if received is None:
                received = 0
                if local and start_counting(descriptor, local) and connection:
                    connection.payload_bytes = connection.frames = 0
            handled = connection.payload_bytes + framing * connection.frames if connection else 0
            waiting = received - handled
            if waiting > limit_bytes and self._is_client(descriptor):
                backlogs.append(_Backlog(descriptor, connection, received, waiting))
        return backlogs

    def _is_client(self, descriptor: int) -> bool:
        """Return whether a descriptor is a connection to this port that is still being read."""
        if any(held.fileno() == descriptor for _, held in self._held):
            return False
        with suppress(OSError), tcp.fromfd(descriptor, tcp.AF_UNIX, tcp.SOCK_STREAM) as socket:
            return self._listener.has_name_of(socket)
        return False

    def _cut_off(self, descriptor: int, received_bytes_min: int) -> bool:
        """Stop reading from an abusive client's socket, and return whether that was done.

        The socket stays open for `HOLD_S` seconds, so that the client does not reconnect at once.
        Descriptors get reused, so this first checks that `descriptor` is a client connection that
        has received at least `received_bytes_min` bytes.
        """
        try:
            # This duplicates the descriptor, so it cannot pass to another connection meanwhile.
            socket = tcp.fromfd(descriptor, tcp.AF_UNIX, tcp.SOCK_STREAM)
        except OSError:
            return False
        with suppress(OSError):
            peer = socket.getpeername()  # fails for the listening socket, which has the same port
            received = bytes_received(socket.fileno())
            # A Unix socket, whose peer has no name, is exempt from the minimum, because its bytes
            # are not counted from the start of the connection.
            is_large = received is None or received >= received_bytes_min or not peer
            if is_large and self._listener.has_name_of(socket):
                # After SHUT_RD, an empty receive buffer reads as the end of the stream, but the
                # client is told nothing.
                socket.setsockopt(tcp.SOL_SOCKET, tcp.SO_RCVBUF, 1)
                socket.shutdown(tcp.SHUT_RD)
                socket.recv(UNREAD_BYTES_MAX, tcp.MSG_DONTWAIT | tcp.MSG_TRUNC)
                self.expelled += 1
                self._held.append((time.monotonic() + HOLD_S, socket))
                if len(self._held) > HELD_MAX:
                    self._held.popleft()[1].close()
                return True
        socket.close()
        return False


def _peer_address(frame: zmq.Frame) -> str:
    try:
        address = str(frame.get("Peer-Address")).removeprefix("::ffff:")
    except zmq.ZMQError, UnicodeError:  # the connection was reset while it was accepted
        return ""
    return "localhost" if address.startswith("localhost") else address  # libzmq appends a PID
