"""A clerk's connections, and the steps of a turn of every clerk: hear, decide, speak, listen."""

import os
import threading
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from errno import EMFILE, ENFILE
from random import SystemRandom

import zmq

from ...client.arguments import Target
from ...kv.client.outcomes import Settled
from ...kv.client.router import CALLS_MAX, Router
from ...messages.client_codec import REPLY_BYTES_MAX, decode_reply, encode
from ...messages.codec import CodecError
from ..net.curve import FirstContact, NoPublicKey
from ..net.keys import CurveKeys
from ..net.sockets import (
    Context,
    context_for_many_sockets,
    option_of,
    receive_frame,
    send_frame,
    tcp_dealer,
)

DRAIN_MAX = 1_024
"""Frames received from one connection in a turn; the rest waits for the next turn."""

UNSENT_FRAMES_MAX = CALLS_MAX
"""With more frames in its queue a server counts as unreachable. Each watched range is a frame, and
all of them leave in one turn when the clerk changes its server."""

CONNECT_S = 0.1
"""How long frames wait for the first connection to a server; then it counts as unreachable."""

READABLE, WRITABLE = int(zmq.POLLIN), int(zmq.POLLOUT)
AT_ONCE, EVENTS = int(zmq.NOBLOCK), int(zmq.EVENTS)
"""Plain integers: enum members took half of the time that checking a socket takes."""


class Connection:
    """The connection to one server; frames wait only until it is open for the first time."""

    def __init__(self, context: Context, endpoint: str, keys: CurveKeys | None, now: float) -> None:
        self.endpoint = endpoint
        self.socket = tcp_dealer(
            context, endpoint, REPLY_BYTES_MAX, keys, frames_max=UNSENT_FRAMES_MAX
        )
        self.descriptor = option_of(self.socket, zmq.FD)
        self.made_at = now
        self.is_up = False
        self.waiting: list[bytes] | None = []  # None once it was open, or CONNECT_S has passed

    def events(self) -> int:
        """Whether the socket is READABLE and WRITABLE, as a bit mask."""
        return option_of(self.socket, EVENTS)

    def has_news(self) -> bool:
        """Whether a frame waits, or the connection was opened or closed."""
        events = self.events()
        return bool(events & READABLE) or bool(events & WRITABLE) is not self.is_up


class Connections:
    """The connections of one clerk, around its router (kv/client/router.py)."""

    def __init__(
        self,
        target: Target,
        on_connection: Callable[[int], None],
    ) -> None:
        """on_connection gets each connection's file descriptor: when it is readable, call hear().

        ZeroMQ signals it only once for all frames, and any use of the socket may consume the
        signal. So after speak() or hear(), call listen() until it returns False.
        """
        self.router = Router(target.endpoints, SystemRandom(), time.monotonic(), target.credentials)
        self._encryption = target.encryption
        self.bad_replies = 0
        self._context = _acquire_context()
        self._first_contact: FirstContact | None  # None: a server was reached
        self._first_contact = FirstContact(self._context, self._encryption)
        self._on_connection = on_connection
        self._connections: dict[str, Connection] = {}
        self._by_descriptor: dict[int, Connection] = {}
        self._is_closed = False
        self._unread: list[int] = []  # connections with more frames than a turn receives
        self._outgoing: list[tuple[str, bytes]] = []
        self._unchecked: set[Connection] = set()  # used since the last check: a signal may be lost

    def hear(self, descriptors: Iterable[int] | None) -> list[Settled]:
        """Receive from these, or all if None; returns the calls that ended. Then call listen()."""
        now = time.monotonic()
        if descriptors is None and self._first_contact and self._connections:
            with suppress(zmq.ZMQError):  # no descriptor is left, or no such host
                self._first_contact.look(tuple(self._connections), now)
        unread, self._unread = self._unread, []
        for descriptor in self._by_descriptor if descriptors is None else unread:
            self._check(self._by_descriptor[descriptor], now)
        for descriptor in descriptors or ():
            connection = self._by_descriptor[descriptor]
            self._unchecked.add(connection)
            self._receive_one(connection, now)  # mostly there is one; listen() finds others
        return self.router.take_settled()

    def decide(self) -> list[Settled]:
        """Choose the requests to send; returns the calls that ended.

        A closed clerk sends nothing: the loop's batch leaves without its frames.
        """
        if self._is_closed:
            return []
        requests, settled = self.router.turn(time.monotonic())
        for endpoint, request in requests:
            self._outgoing.append((endpoint, encode(request)))
        return self._first_contact.explain(settled) if self._first_contact else settled

    def speak(self) -> None:
        """Send them, and do nothing in between: so libzmq's thread wakes once for all frames."""
        outgoing, self._outgoing = self._outgoing, []
        for endpoint, frame in outgoing:
            self._send(endpoint, frame)

    def listen(self) -> bool:
        """Receive frames whose signal was consumed; returns whether anything happened.

        A call may also have ended in speak(), if there was no free file descriptor.
        """
        unchecked, self._unchecked = self._unchecked, set()
        found = [connection for connection in unchecked if connection.has_news()]
        for connection in found:
            self._check(connection, time.monotonic())
        return bool(found) or self.router.has_settled

    def due(self) -> float:
        """When to call hear() and decide() again if no signal comes."""
        now = time.monotonic()
        return now if self._unread else self.router.due(now)

    def close(self) -> list[Settled]:
        """Close all connections; returns the calls that were waiting."""
        self._is_closed = True
        self._end_first_contact()
        for connection in self._connections.values():
            connection.socket.close()
        for left in (
            self._connections,
            self._by_descriptor,
            self._unread,
            self._outgoing,
            self._unchecked,
        ):
            left.clear()
        _release_context(self._context)
        return self.router.close()

    def _check(self, connection: Connection, now: float) -> None:
        """Receive frames, and notice whether the connection was opened or lost."""
        is_up = bool(self._receive(connection, now) & WRITABLE)
        if connection.waiting is None and is_up is connection.is_up:
            return
        was_up, connection.is_up = connection.is_up, is_up
        if is_up:
            self._end_first_contact()
        if is_up and connection.waiting is not None:
            for frame in connection.waiting:
                send_frame(connection.socket, frame, AT_ONCE)
            connection.waiting = None
        elif was_up and not is_up:
            self.router.on_unreachable(connection.endpoint, now)
        elif connection.waiting is not None and now - connection.made_at >= CONNECT_S:
            connection.waiting = None
            self.router.on_unreachable(connection.endpoint, now)

    def _receive(self, connection: Connection, now: float) -> int:
        """Receive all frames, up to a bound; returns the events afterwards.

        It does not ask for the events first: that is a system call, and mostly one frame waits.
        """
        for _ in range(DRAIN_MAX):
            self._receive_one(connection, now)
            events = connection.events()
            if not events & READABLE:
                return events
        self._unread.append(connection.descriptor)
        return connection.events()

    def _receive_one(self, connection: Connection, now: float) -> None:
        """Receive one frame, if there is one."""
        try:
            frame = receive_frame(connection.socket, AT_ONCE)
            self.router.on_reply(connection.endpoint, decode_reply(frame), now)
        except zmq.Again:
            pass
        except CodecError:
            self.bad_replies += 1

    def _send(self, endpoint: str, frame: bytes) -> None:
        try:
            connection = self._connections.get(endpoint) or self._connect(endpoint)
            self._unchecked.add(connection)
            if connection.waiting is None:
                send_frame(connection.socket, frame, AT_ONCE)
            else:
                connection.waiting.append(frame)
        except zmq.ZMQError as error:
            if error.errno in (EMFILE, ENFILE):
                self.router.on_no_descriptor(endpoint, time.monotonic())
            else:  # no server there, or no such host
                self.router.on_unreachable(endpoint, time.monotonic())
        except NoPublicKey:  # other servers have named this one
            self.router.on_unreachable(endpoint, time.monotonic())

    def _connect(self, endpoint: str) -> Connection:
        keys = self._encryption.keys_for(endpoint)
        connection = Connection(self._context, endpoint, keys, time.monotonic())
        self._connections[endpoint] = connection
        self._by_descriptor[connection.descriptor] = connection
        self._on_connection(connection.descriptor)
        return connection

    def _end_first_contact(self) -> None:
        if self._first_contact:
            self._first_contact.close()
            self._first_contact = None


_contexts: dict[int, tuple[Context, int]] = {}  # by process, since a fork must not use its parent's
_contexts_lock = threading.Lock()


def _acquire_context() -> Context:
    """All clerks of a process share one context, and so one I/O thread of libzmq."""
    with _contexts_lock:
        context, users = _contexts.get(os.getpid(), (None, 0))
        context = context or context_for_many_sockets()
        _contexts[os.getpid()] = context, users + 1
        return context


def _release_context(context: Context) -> None:
    with _contexts_lock:
        users = _contexts[os.getpid()][1] - 1
        _contexts[os.getpid()] = context, users
        if users == 0:
            del _contexts[os.getpid()]
            context.term()
