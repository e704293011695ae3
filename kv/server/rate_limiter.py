"""Limits how often something may happen in each second."""

from collections import Counter


class RateLimiter:
    """Counts events per key within the current second."""

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._counts: Counter[bytes] = Counter()
        self._second = 0

    def is_exhausted(self, key: bytes, now_ms: int) -> bool:
        """Return whether `key`, such as a user, has reached its limit for this second."""
        if now_ms // 1_000 != self._second:
            self._counts.clear()
            self._second = now_ms // 1_000
        return self._counts[key] >= self._limit

    def add(self, key: bytes) -> None:
        """Count one event against the per-second limit for `key`.

        Call `is_exhausted` first, because that call resets the counts when a new second begins.
        """
        self._counts[key] += 1
