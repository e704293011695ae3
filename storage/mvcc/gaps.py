"""Tracks ranges that contain only tombstones, so that scans can skip them.

A tombstone stays in the memtable until the next flush. If these ranges (*gaps*) were not tracked,
every read of the first key of a job queue would visit all jobs deleted since the last flush.
"""

from bisect import bisect_left, bisect_right

from ...messages.client import KEY_BYTES_LIMIT

GAP_KEYS_MIN = 8
"""The most consecutive deleted keys that a scan steps through without recording them as a gap.

For such a short run, stepping through the keys is faster than seeking past them.
"""

GAPS_MAX = 10_000
"""The maximum number of tracked ranges of deleted keys.

Beyond this limit all ranges are discarded, and later scans rediscover them.
"""

_AFTER_ALL_KEYS = b"\xff" * (2 * KEY_BYTES_LIMIT)


class Gaps:
    """Key ranges known to contain only deleted keys, so that scans can skip them."""

    def __init__(self) -> None:
        self.edges: list[bytes] = []  # sorted: the start of a gap, its end, the next start, ...

    def add(self, start: bytes, end: bytes) -> None:
        """Record that `[start, end)` contains no live key."""
        if start < (end or _AFTER_ALL_KEYS):
            self._mark(start, end or _AFTER_ALL_KEYS, is_gap=True)

    def __contains__(self, key: bytes) -> bool:
        return bisect_right(self.edges, key) % 2 == 1

    def remove(self, key: bytes) -> None:
        """Remove `key` from the ranges of deleted keys that scans skip, as it may exist again."""
        if key in self:
            self._mark(key, key + b"\0", is_gap=False)

    def skip(self, start: bytes, end: bytes, *, reverse: bool) -> tuple[bytes, bytes] | None:
        """Shrink a scan's range to skip the deleted keys that the scan would visit first.

        Return the new range, or None if the whole range contains only deleted keys.
        """
        edges, end = self.edges, end or _AFTER_ALL_KEYS
        index = bisect_left(edges, end) if reverse else bisect_right(edges, start)
        if index % 2:
            start, end = (start, edges[index - 1]) if reverse else (edges[index], end)
        return (start, b"" if end == _AFTER_ALL_KEYS else end) if start < end else None

    def _mark(self, start: bytes, end: bytes, *, is_gap: bool) -> None:
        """Mark `[start, end)` as a gap (only deleted keys), or unmark it if `is_gap` is False.

        Adjacent gaps are merged.
        """
        low, high = bisect_left(self.edges, start), bisect_right(self.edges, end)
        sides = (start, low), (end, high)
        self.edges[low:high] = [edge for edge, index in sides if index % 2 != is_gap]
        if len(self.edges) > 2 * GAPS_MAX:
            self.edges.clear()
