"""The loop that every actor runs: poll, receive all that waits, tick, handle it, flush.

This batches by itself: the busier a node is, the more messages each turn handles. Nothing waits for
a batch to fill, and nothing sleeps while a message waits.
"""

import threading
import time
from collections.abc import Callable
from functools import partial
from typing import Any

import zmq
from zmq.backend import zmq_poll

from .net.sockets import PEER_DOMAIN, Socket, option_of, receive_frame, send_frame

Handler = Callable[[list[bytes]], None]
"""Takes the frames of one message."""

Drain = Callable[[], list[list[bytes]]]
"""Receives the messages that wait at one socket."""

DRAIN_BYTES_MAX = 2_097_152
"""The most that a turn receives from one socket.

The rest waits in libzmq, which hands over the messages of its connections in turn.
"""

MESSAGE_BYTES = 1_024
"""Counted for each message beside its last frame, so that the bound holds for small ones too."""

PARTS_MAX = 50_000
"""The most parts of one message; the actor must then close the socket, which holds the rest."""

LATE_TICKS_MAX = 10_000
"""The most ticks to make up for after a pause: more than any lease or timeout lasts.

All ticks of a night would hold up the node for minutes.
"""

_CLOCK = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)

_AT_ONCE, _MORE = int(zmq.NOBLOCK), int(zmq.NOBLOCK | zmq.SNDMORE)
_READABLE, _EVENTS = int(zmq.POLLIN), int(zmq.EVENTS)


class Actor:
    """What runs on one thread; it has sockets of its own and shares nothing with other actors."""

    has_new_sockets = False
    """Set by an actor that has replaced a socket: the loop then asks for all of them again."""

    def sockets(self) -> dict[Socket, Handler]:
        """The sockets to poll, in order of priority, each with the handler of its messages."""
        raise NotImplementedError

    def tick(self) -> None:
        """One tick of time has passed."""

    def flush(self) -> None:
        """All messages of this turn were handled: send what they led to."""

    def wait_ms(self, until_tick_ms: int) -> int:
        """How long to wait for a message; ticks that pass meanwhile are handed in together."""
        return until_tick_ms

    def can_stop(self) -> bool:
        """Asked after each turn once the actor is to stop; it goes on until this is true."""
        return True

    def close(self) -> None:
        """Close what the actor opened."""
        for socket in self.sockets():
            socket.close()


class ActorThread:
    """Runs one actor, and tells the node when it has ended (O5)."""

    def __init__(
        self, name: str, make: Callable[[], Actor], tick_s: float, on_end: Callable[[str], None]
    ) -> None:
        self.name = name
        self.failure: BaseException | None = None
        self._make = make
        self._tick_s = tick_s
        self._on_end = on_end
        self._stopping = False
        self._thread = threading.Thread(target=self._run, name=name, daemon=True)

    def start(self) -> None:
        """Begin; the actor and its sockets are made on the thread that uses them."""
        self._thread.start()

    def stop(self, timeout_s: float) -> bool:
        """Ask the actor to stop, and wait; returns whether it stopped in time."""
        self._stopping = True
        self._thread.join(timeout_s)
        return not self._thread.is_alive()

    def _run(self) -> None:
        try:
            actor = self._make()
            try:
                self._loop(actor)
            finally:
                actor.close()
        except BaseException as failure:  # noqa: BLE001 - whatever it is, the node must end (O5)
            self.failure = failure
        self._on_end(self.name)

    def _loop(self, actor: Actor) -> None:
        handlers, drains, polled = _listen(actor)
        tick_due = now_s() + self._tick_s
        while not (self._stopping and actor.can_stop()):
            until_tick_ms = max(0, int((tick_due - now_s()) * 1000) + 1)
            ready = zmq_poll(polled, actor.wait_ms(until_tick_ms))
            received = [(handlers[socket], drains[socket]()) for socket, _ in ready]
            # Ticks come after receiving: a message that was sent while this process was paused must
            # not count as received before the pause (R2), and leases count ticks.
            now = now_s()
            tick_due = max(tick_due, now - LATE_TICKS_MAX * self._tick_s)
            while tick_due <= now:
                actor.tick()
                tick_due += self._tick_s
            for handle, messages in received:
                for frames in messages:
                    handle(frames)
            actor.flush()
            if actor.has_new_sockets:
                actor.has_new_sockets = False
                handlers, drains, polled = _listen(actor)


def now_s() -> float:
    """The time that has passed, also while the machine was suspended: leases end then too (R2)."""
    return time.clock_gettime(_CLOCK)


def _listen(actor: Actor) -> tuple[dict[Any, Handler], dict[Any, Drain], list[tuple[Any, int]]]:
    """The handler of each socket, how to receive from it, and what zmq_poll is given."""
    handlers = actor.sockets()
    drains = {socket: _drain_of(socket) for socket in handlers}
    return dict(handlers), drains, [(socket, _READABLE) for socket in handlers]


def _drain_of(socket: Socket) -> Drain:
    is_router = socket.getsockopt(zmq.TYPE) == zmq.ROUTER
    is_for_peers = socket.getsockopt(zmq.ZAP_DOMAIN) == PEER_DOMAIN
    return partial(drain, socket, has_address=is_router, tells_user=is_for_peers)


def drain(socket: Socket, *, has_address: bool, tells_user: bool = False) -> list[list[bytes]]:
    """Receive all messages, up to DRAIN_BYTES_MAX.

    With tells_user, the user id that the ZAP handler gave a connection replaces its address.

    Asking for EVENTS is a system call, and an exception costs twice as much. Mostly one message
    waits, so EVENTS is asked once, after the first; all others are read until there is none.
    """
    messages: list[list[bytes]] = []
    size = 0
    try:
        while size < DRAIN_BYTES_MAX:
            frames = [receive_frame(socket, _AT_ONCE)] if has_address else []
            while True:  # an address never comes alone
                frame = receive_frame(socket, _AT_ONCE, copy=False)  # knows if more follow
                frames.append(frame.bytes)
                is_more = frame.more
                if not is_more or len(frames) >= PARTS_MAX:
                    break
            if tells_user:
                frames[0] = str(frame.get("User-Id")).encode()
            messages.append(frames)
            if is_more or (not size and not option_of(socket, _EVENTS) & _READABLE):
                break
            size += MESSAGE_BYTES + sum(map(len, frames))
    except zmq.Again:
        pass
    return messages


def send_local(socket: Socket, frames: list[bytes]) -> None:
    """Send to an actor of this node; lost only if that actor has ended, which ends the node."""
    try:
        _send_all(socket, frames)
    except zmq.ZMQError as error:
        if error.errno != zmq.EHOSTUNREACH:
            raise


def send(socket: Socket, frames: list[bytes]) -> bool:
    """Send, or lose it if the queue is full or the peer is gone; returns whether it was sent."""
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
    send_frame(socket, frames[-1], _AT_ONCE)
