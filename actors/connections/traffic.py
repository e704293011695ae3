"""Measures the traffic between this node and another."""

import math
import time
from collections.abc import Iterable

from ...messages.client import CounterList, Durations
from ...messages.peer import (
    SYSTEM_REGION,
    CommitNotice,
    Heartbeat,
    HeartbeatReply,
    PeerMessage,
    Ping,
)


class PeerTraffic:
    """Counts the Raft traffic to and from one node, and times one heartbeat at a time.

    Attributes:
        answered_at: When the node last showed that it receives our messages. Its own requests do
            not show that, because they arrive on another connection.
        pinged_at: When the first ping since then was sent on the current connection, or infinity.
    """

    def __init__(self) -> None:
        self.answered_at = -math.inf
        self.pinged_at = math.inf
        self._sent_bytes = self._received_bytes = self._send_failures = 0
        self._round_trips = Durations()
        self._timed: tuple[int, int] | None = None  # the heartbeat's term and round
        self._sent_at_ns = 0

    def counters(self, node: int) -> CounterList:
        """Return the counters, named after the other node's ID. Any thread may call this."""
        return (
            (f"peer_sent_bytes_{node}", self._sent_bytes),
            (f"peer_received_bytes_{node}", self._received_bytes),
            (f"peer_send_failures_{node}", self._send_failures),
            *self._round_trips.counters(f"peer_round_trips_{node}"),
        )

    def on_send_failed(self, messages: Iterable[PeerMessage]) -> None:
        # Notices also go to a removed node, which must not set off alerts.
        if any(type(message) is not CommitNotice for message in messages):
            self._send_failures += 1

    def on_sent(self, size: int, messages: Iterable[PeerMessage]) -> None:
        self._sent_bytes += size
        for message in messages:
            if type(message) is Ping and not message.is_reply:
                self.pinged_at = min(self.pinged_at, time.monotonic())
            if self._timed:
                continue
            if type(message) is Heartbeat and message.group == SYSTEM_REGION and message.read_round:
                self._timed = message.term, message.read_round
                self._sent_at_ns = time.monotonic_ns()

    def on_disconnected(self) -> None:
        self.pinged_at = math.inf

    def on_answer(self) -> None:
        self.answered_at = time.monotonic()
        self.pinged_at = math.inf

    def on_received(self, size: int, messages: Iterable[PeerMessage]) -> None:
        self._received_bytes += size
        for message in messages:
            if type(message) is Ping and message.is_reply:
                self.on_answer()
            if self._timed and type(message) is HeartbeatReply and message.group == SYSTEM_REGION:
                self.on_answer()  # a new node answers no ping until it has learned the members
                answered = message.term, message.read_round
                if answered == self._timed:
                    self._round_trips.add(time.monotonic_ns() - self._sent_at_ns)
                if answered >= self._timed:  # after a later reply, the timed one will never come
                    self._timed = None
