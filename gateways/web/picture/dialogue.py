"""Joins what the two ends of each message know of it: when it left, and when it arrived.

Each node reports its own half, in any order. A half that stays alone is a message that was lost, or
one of a node that has died since and cannot report it any more.
"""

from collections import deque
from dataclasses import dataclass
from typing import NamedTuple

from ....messages.client import RECEIVED, SENT, TraceRow
from ....messages.hello import node_of

ALONE_US = 300_000
"""After this time the other half will not come."""

HALVES_MAX = 20_000
"""The most halves that wait for their other half; beyond it, the oldest count as alone."""


class Message(NamedTuple):
    """A message between two nodes; times are the gateway's clock, in microseconds."""

    at: int
    heard_at: int | None  # None: it was lost
    source: int
    target: int
    tag: int
    size: int
    fields: TraceRow  # as in the message, from its term on


@dataclass(slots=True, eq=False)
class _Half:
    """What one end knows of a message."""

    time: int
    came: int
    way: int
    what: TraceRow  # source, target, and all else that both ends know
    is_alone: bool = True


class Dialogue:
    """The messages of all nodes."""

    def __init__(self) -> None:
        self._whole: list[Message] = []
        self._alone: dict[tuple[int, TraceRow], deque[_Half]] = {}
        self._waiting: deque[_Half] = deque()  # in the order in which they came

    def add(self, node: int, row: TraceRow, now: int, offset: int) -> None:
        """Add one half; `offset` converts that node's clock to the gateway's."""
        at, way, peer, *rest = row
        ends = (node, node_of(peer)) if way == SENT else (node_of(peer), node)
        half = _Half(at + offset, now, way, (*ends, *rest))
        others = self._alone.get((RECEIVED if way == SENT else SENT, half.what))
        if others:
            said, heard = half.time, self._pop(others).time
            if way == RECEIVED:
                said, heard = heard, said
            self._whole.append(_message(half.what, said, max(said, heard)))
        else:
            self._alone.setdefault((way, half.what), deque()).append(half)
            self._waiting.append(half)

    def take(self, now: int) -> list[Message]:
        """The messages that are complete or will stay incomplete, in the order they were sent."""
        while self._waiting:
            half = self._waiting[0]
            if now - half.came < ALONE_US and len(self._waiting) <= HALVES_MAX:
                break
            self._waiting.popleft()
            if half.is_alone:
                self._pop(self._alone[half.way, half.what])
                heard_at = half.time if half.way == RECEIVED else None
                self._whole.append(_message(half.what, half.time, heard_at))
        found, self._whole = sorted(self._whole, key=lambda message: message.at), []
        return found

    def waiting(self) -> list[Message]:
        """The messages of which only one end has told so far, as if they had arrived at once."""
        return [
            _message(half.what, half.time, half.time) for half in self._waiting if half.is_alone
        ]

    def _pop(self, halves: deque[_Half]) -> _Half:
        """Remove the oldest of these equal halves: its other half has come."""
        half = halves.popleft()
        half.is_alone = False
        if not halves:
            del self._alone[half.way, half.what]
        return half


def _message(what: TraceRow, at: int, heard_at: int | None) -> Message:
    source, target, tag, size, *fields = what
    return Message(at, heard_at, source, target, tag, size, tuple(fields))
