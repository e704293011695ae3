"""Matches the sender's and the receiver's trace records of each Raft message, for the live view.

The two records arrive in any order. A send without a matching receive is a lost message. A receive
without a matching send comes from a node that died before it could report.
"""

from collections import deque
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, NamedTuple

from ....client.admin.trace import RECEIVED, RPCS, SENT, TraceRow, node_of

MATCH_TIMEOUT_US = 300_000
"""How long one node's trace record of a Raft message waits for the other node's record."""

PENDING_MAX = 20_000
"""The most trace records that may wait for the other node's record of the same Raft message.

Beyond this limit, the oldest records are treated as timed out.
"""


class Message(NamedTuple):
    """A Raft message between two nodes. Times are this process's monotonic microseconds."""

    sent_at: int
    received_at: int | None  # None if the message was lost
    source: int
    target: int
    tag: int
    size: int
    fields: TraceRow  # the message's fields, starting with the term

    def to_json(self, names: Mapping[int, str], epoch_ms: float) -> dict[str, Any]:
        """Return the message in the page's format.

        Args:
            names: A mapping from node ID to name.
            epoch_ms: The offset that converts this process's monotonic time to Unix time.
        """
        rpc, received_at = RPCS[self.tag], self.received_at
        return {
            "at": round(self.sent_at / 1000 + epoch_ms, 3),
            "received_at": None if received_at is None else round(received_at / 1000 + epoch_ms, 3),
            "from": names.get(self.source),
            "to": names.get(self.target),
            "rpc": rpc.name,
            "reply": rpc.is_reply,
            "term": self.fields[0],
            "lost": received_at is None,
            "fields": rpc.decode(self.fields),
            "bytes": self.size,
        }


@dataclass(slots=True, eq=False)
class _Record:
    """One node's record of sending or receiving a message."""

    time: int
    reported_at: int
    direction: int
    key: TraceRow  # source, target, and everything else that is the same in both records
    is_unmatched: bool = True


class MessageMatcher:
    """Pairs the sender's and the receiver's record of each Raft message, for the web page."""

    def __init__(self) -> None:
        self._finished: list[Message] = []
        self._unmatched: dict[tuple[int, TraceRow], deque[_Record]] = {}
        self._pending: deque[_Record] = deque()  # in the order reported

    def add(self, node: int, row: TraceRow, now: int, offset: int) -> None:
        """Add a node's record of sending or receiving a Raft message.

        `offset` converts that node's clock to the gateway's.
        """
        time, direction, peer, *rest = row
        ends = (node, node_of(peer)) if direction == SENT else (node_of(peer), node)
        record = _Record(time + offset, now, direction, (*ends, *rest))
        counterparts = self._unmatched.get((RECEIVED if direction == SENT else SENT, record.key))
        if counterparts:
            sent_at, received_at = record.time, self._pop_oldest(counterparts).time
            if direction == RECEIVED:
                sent_at, received_at = received_at, sent_at
            self._finished.append(_message(record.key, sent_at, max(sent_at, received_at)))
        else:
            self._unmatched.setdefault((direction, record.key), deque()).append(record)
            self._pending.append(record)

    def take(self, now: int) -> list[Message]:
        """Remove and return the traced Raft messages that are ready to display, in sending order.

        A message is ready once both its sender and its receiver have reported it. If only one of
        them has, the message becomes ready after a timeout.
        """
        while self._pending:
            record = self._pending[0]
            if now - record.reported_at < MATCH_TIMEOUT_US and len(self._pending) <= PENDING_MAX:
                break
            self._pending.popleft()
            if record.is_unmatched:
                self._pop_oldest(self._unmatched[record.direction, record.key])
                received_at = record.time if record.direction == RECEIVED else None
                self._finished.append(_message(record.key, record.time, received_at))
        messages, self._finished = self._finished, []
        return sorted(messages, key=lambda message: message.sent_at)

    def _pop_oldest(self, records: deque[_Record]) -> _Record:
        record = records.popleft()
        record.is_unmatched = False
        if not records:
            del self._unmatched[record.direction, record.key]
        return record


def _message(key: TraceRow, sent_at: int, received_at: int | None) -> Message:
    source, target, tag, size, *fields = key
    return Message(sent_at, received_at, source, target, tag, size, tuple(fields))
