"""How long the past can be read: the leader decides, and writes it into the log for all."""

from collections import deque
from typing import NamedTuple

MARKS_MAX = 64
"""Moments remembered: the past is forgotten in so many steps, each a small part of it."""


class Mark(NamedTuple):
    """How far the store was at a moment."""

    at_ms: int
    revision: int
    size: int  # of all that was applied until then


class Retention:
    """Each node keeps it from its start on, so a new leader forgets later, and never too early."""

    def __init__(self, history_ms: int, history_bytes: int) -> None:
        """The past is kept for so long, or less if more bytes were written since."""
        self.oldest = 0  # nobody needs what was before this revision
        self._ms, self._bytes = history_ms, history_bytes
        self._marks: deque[Mark] = deque()
        self._size = 0

    def note(self, now_ms: int, revision: int, size: int) -> None:
        """An entry of that size led to that revision."""
        self._size += size
        marks = self._marks
        while marks and (
            now_ms - marks[0].at_ms > self._ms or self._size - marks[0].size > self._bytes
        ):
            # A watch may begin with the events of that revision, and they need the state before it.
            self.oldest = max(0, marks.popleft().revision - 1)
        if (
            not marks
            or now_ms - marks[-1].at_ms >= self._ms // MARKS_MAX
            or self._size - marks[-1].size >= self._bytes // MARKS_MAX
        ):
            marks.append(Mark(now_ms, revision, self._size))
