"""The event loop that every actor runs. One iteration of the loop is called a turn.

In each turn, the loop polls the actor's sockets, receives the waiting messages, runs the timers
that are due, handles the messages and flushes the actor's output. Without messages, the actor
sleeps until its next timer.

Batching is implicit: the busier a node is, the more messages each turn handles. The loop never
waits for a batch to fill, and never sleeps while a message is waiting.
"""

import os
import threading
import time
from collections.abc import Callable, Iterable
from functools import partial
from typing import Any

import zmq
from zmq.backend import zmq_poll

from ..kv.timers import Timers
from ..net.sockets import PEER_DOMAIN, Socket, get_option, receive_frame, send_frame

Handler = Callable[[list[bytes]], None]
"""A function that handles one ZeroMQ message, given as a list of frames."""

Drain = Callable[[], Iterable[list[bytes]]]
"""A function that receives the messages waiting on one socket."""

DRAIN_BYTES_MAX = 2_097_152
"""The most bytes that one turn receives from one socket.

Further messages stay queued in libzmq, which serves the socket's connections round-robin.
"""

MESSAGE_BYTES = 1_024
"""The fixed number of bytes that each message counts toward `DRAIN_BYTES_MAX`, besides its size.

This bounds the number of small messages that one turn receives.
"""

PARTS_MAX = 50_000
"""The maximum number of frames to receive from one multipart message.

If a message reaches this limit, the rest of it stays unread, so the actor must close the socket.
"""

IDLE_TICK_MS = 1_000
"""The interval between the ticks of an actor that is idle and receives no messages."""

STOPPING_POLL_MS = 10

_NOBLOCK, _MORE = int(zmq.NOBLOCK), int(zmq.NOBLOCK | zmq.SNDMORE)
_READABLE, _EVENTS = int(zmq.POLLIN), int(zmq.EVENTS)


class Actor:
    """The code that runs on one thread. It owns its sockets and communicates only through them.

    Args:
        tick_ms: The interval between calls to `tick`, unless the actor is idle.
        timers: The timer queue, if the actor's core already has one.

    Attributes:
        has_new_sockets: Set this after replacing a socket, so that the loop calls `sockets` again.
    """

    def __init__(self, tick_ms: int = 100, timers: Timers | None = None) -> None:
        self.has_new_sockets = False
        self.timers = timers or Timers()
        self._tick_interval_ms = tick_ms
        self._is_ticking_slowly = False
        self.timers.call_within(0, self._on_tick_due)

    def sockets(self) -> dict[Socket, Handler]:
        """Return the sockets to poll, in priority order, each with its message handler."""
        raise NotImplementedError

    def receiver(self, socket: Socket) -> Drain:
        """Return the function that the event loop calls to read messages from `socket`."""
        is_router = socket.getsockopt(zmq.TYPE) == zmq.ROUTER
        is_for_peers = socket.getsockopt(zmq.ZAP_DOMAIN) == PEER_DOMAIN
        return partial(drain, socket, has_address=is_router, with_user_id=is_for_peers)

    def begin_turn(self, *, has_messages: bool) -> None:
        """Run the timers that are due. Called before the message handlers."""
        self.timers.advance(time.monotonic_ns() // 1_000_000)
        if has_messages and self._is_ticking_slowly:
            self._is_ticking_slowly = False
            self.timers.call_within(self._tick_interval_ms, self._on_tick_due)

    def tick(self) -> None:
        """Do periodic work."""

    def is_idle(self) -> bool:
        """Return whether the next tick can wait for `IDLE_TICK_MS`, unless a message arrives."""
        return False

    def _on_tick_due(self) -> None:
        self.tick()
        self._is_ticking_slowly = self.is_idle()
        delay_ms = IDLE_TICK_MS if self._is_ticking_slowly else self._tick_interval_ms
        self.timers.call_within(delay_ms, self._on_tick_due)

    def flush(self) -> None:
        """Send the buffered output. Called once per turn, after the message handlers."""

    def wait_ms(self) -> int:
        """Return how long the loop may wait for a message."""
        return max(0, self.timers.due_ms - time.monotonic_ns() // 1_000_000)

    def can_stop(self) -> bool:
        """Return whether the actor may stop now. Called repeatedly once a stop is requested."""
        return True

    def close(self) -> None:
        """Release the actor's resources."""
        for socket in self.sockets():
            socket.close()


class ActorThread:
    """Runs one actor on a thread.

    Args:
        name: The thread's name.
        factory: Creates the actor.
        on_end: Called with `name` when the actor has stopped or failed. If it failed, the `failure`
            attribute holds the exception.
    """

    def __init__(
        self, name: str, factory: Callable[[], Actor], on_end: Callable[[str], None]
    ) -> None:
        self.name = name
        self.failure: BaseException | None = None
        self._factory = factory
        self._on_end = on_end
        self._stopping = False
        self._stop_reader, self._stop_writer = os.pipe()  # closing the writer wakes the thread
        self._thread = threading.Thread(target=self._run, name=name, daemon=True)

    def start(self) -> None:
        """Start the thread. The actor and its sockets are created on it."""
        self._thread.start()

    def stop(self, timeout_s: float) -> bool:
        """Ask the actor to stop, and return whether it did within the timeout. Call it once."""
        self._stopping = True
        os.close(self._stop_writer)
        self._thread.join(timeout_s)
        return not self._thread.is_alive()

    def _run(self) -> None:
        try:
            actor = self._factory()
            try:
                self._loop(actor)
            finally:
                actor.close()
        except BaseException as failure:  # noqa: BLE001 - any failure must stop the node
            self.failure = failure
        os.close(self._stop_reader)
        self._on_end(self.name)

    def _loop(self, actor: Actor) -> None:
        handlers, drains, polled = _poll_set(actor)
        stop_request = [(self._stop_reader, _READABLE)]
        while True:
            if not self._stopping:
                ready = zmq_poll(polled + stop_request, actor.wait_ms())
            elif actor.can_stop():
                return
            else:
                ready = zmq_poll(polled, min(actor.wait_ms(), STOPPING_POLL_MS))
            received = [(handlers[each], drains[each]()) for each, _ in ready if each in handlers]
            # Read the clock after receiving. Leases count ticks, so a message sent while this
            # process was paused must not appear to have arrived before the pause.
            actor.begin_turn(has_messages=bool(received))
            for handle, messages in received:
                for frames in messages:
                    handle(frames)
            actor.flush()
            if actor.has_new_sockets:
                actor.has_new_sockets = False
                handlers, drains, polled = _poll_set(actor)


def _poll_set(actor: Actor) -> tuple[dict[Any, Handler], dict[Any, Drain], list[tuple[Any, int]]]:
    """Prepare an actor's sockets for polling.

    Returns:
        A dict from socket to message handler, a dict from socket to receive function, and the list
        of sockets to poll.
    """
    handlers = actor.sockets()
    drains = {socket: actor.receiver(socket) for socket in handlers}
    return dict(handlers), drains, [(socket, _READABLE) for socket in handlers]


def drain(socket: Socket, *, has_address: bool, with_user_id: bool = False) -> list[list[bytes]]:
    """Receive the messages waiting on a socket, up to `DRAIN_BYTES_MAX`, without blocking.

    Args:
        socket: The socket to read from.
        has_address: Whether each message starts with a routing ID.
        with_user_id: Replace the routing ID with the sender's authenticated identity.
    """
    messages: list[list[bytes]] = []
    size = 0
    try:
        while size < DRAIN_BYTES_MAX:
            frames = [receive_frame(socket, _NOBLOCK)] if has_address else []
            while True:  # at least one frame follows the routing ID
                frame = receive_frame(socket, _NOBLOCK, copy=False)  # a Frame, which has `more`
                frames.append(frame.bytes)
                has_more = frame.more
                if not has_more or len(frames) >= PARTS_MAX:
                    break
            if with_user_id:
                frames[0] = str(frame.get("User-Id")).encode()
            messages.append(frames)
            # Usually only one message is waiting. After the first, check EVENTS, which costs half
            # as much as raising zmq.Again. If more are waiting, read until zmq.Again.
            if has_more or (not size and not get_option(socket, _EVENTS) & _READABLE):
                break
            size += MESSAGE_BYTES + sum(map(len, frames))
    except zmq.Again:
        pass
    return messages


def send_local(socket: Socket, frames: list[bytes]) -> None:
    """Send a message to another actor. It is lost only if that actor has already stopped."""
    try:
        _send_all(socket, frames)
    except zmq.ZMQError as error:
        if error.errno != zmq.EHOSTUNREACH:
            raise


def send(socket: Socket, frames: list[bytes]) -> bool:
    """Send without blocking. Return False if the queue is full or the receiver is gone."""
    try:
        _send_all(socket, frames)
    except zmq.ZMQError as error:
        if error.errno in (zmq.EAGAIN, zmq.EHOSTUNREACH):
            return False
        raise
    return True


def _send_all(socket: Socket, frames: list[bytes]) -> None:
    for frame in frames[:-1]:
        send_frame(socket, frame, _MORE)
    send_frame(socket, frames[-1], _NOBLOCK)
