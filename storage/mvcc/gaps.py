"""Ranges in which scans have found only deleted keys, so that later scans skip them.

A deleted key stays in the memtable until the next flush. Without gaps, each read of the head of a
queue would pass all jobs that were taken since then (K6).
"""

from bisect import bisect_left, bisect_right

GAP_KEYS_MIN = 8
"""Scans step through up to this many consecutive deleted keys: to skip them would be slower."""

GAPS_MAX = 10_000
"""At this bound all gaps are forgotten, and scans find them again."""


class Gaps:
    """Disjoint ranges without a key that has a value; each range excludes its end."""

    def __init__(self) -> None:
        self.edges: list[bytes] = []  # sorted: the start of a gap, its end, the next start, ...

    def add(self, first: bytes, last: bytes) -> None:
        """Note that no key of this range has a value."""
        self._mark(first, last, is_gap=True)

    def __contains__(self, key: bytes) -> bool:
        return bisect_right(self.edges, key) % 2 == 1

    def remove(self, key: bytes) -> None:
        """Take the key out of its gap, because it may have a value now."""
        if key in self:
            self._mark(key, key + b"\0", is_gap=False)

    def skip(self, first: bytes, last: bytes, *, reverse: bool) -> tuple[bytes, bytes] | None:
        """Cut off the gap in which a scan of this range would begin; None if nothing is left."""
        edges = self.edges
        place = bisect_left(edges, last) if reverse else bisect_right(edges, first)
        if place % 2:
            first, last = (first, edges[place - 1]) if reverse else (edges[place], last)
        return (first, last) if first < last else None

    def _mark(self, first: bytes, last: bytes, *, is_gap: bool) -> None:
        """Mark a range as a gap or as no gap, and merge it with neighbours of the same kind."""
        low, high = bisect_left(self.edges, first), bisect_right(self.edges, last)
        sides = (first, low), (last, high)
        self.edges[low:high] = [edge for edge, place in sides if place % 2 != is_gap]
        if len(self.edges) > 2 * GAPS_MAX:
            self.edges.clear()
