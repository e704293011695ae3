"""An index from keys to the watched ranges that contain them."""

from bisect import bisect_left
from collections.abc import Iterable

from ...messages.history import KeyRange

PREFIX_LOOKUPS_PER_RANGE = 5
"""Checking one watched range costs about as much as looking up this many prefixes of a key."""


class RangeIndex[T]:
    """Holds items under key ranges, and finds the ranges that contain any of a set of keys.

    Ranges are indexed by their *stem*, the common prefix of their start and end. Every key in a
    range starts with its stem, so a key need not be compared with all ranges.
    """

    def __init__(self) -> None:
        # The innermost dicts are ordered sets. A `set` would make simulations nondeterministic.
        self._by_stem: dict[bytes, dict[KeyRange, dict[T, None]]] = {}
        self._ranges: dict[KeyRange, dict[T, None]] = {}
        self._stem_counts: dict[int, int] = {}  # by length

    def __bool__(self) -> bool:
        return bool(self._ranges)

    def add(self, keys: KeyRange, item: T) -> None:
        """Add an item under a range."""
        if keys not in self._ranges:
            stem = _stem(*keys)
            if stem not in self._by_stem:
                self._by_stem[stem] = {}
                self._stem_counts[len(stem)] = self._stem_counts.get(len(stem), 0) + 1
            self._ranges[keys] = self._by_stem[stem][keys] = {}
        self._ranges[keys][item] = None

    def remove(self, keys: KeyRange, item: T) -> None:
        """Remove an item from the range under which it was added."""
        del self._ranges[keys][item]
        if not self._ranges[keys]:
            stem = _stem(*keys)
            del self._ranges[keys], self._by_stem[stem][keys]
            if not self._by_stem[stem]:
                del self._by_stem[stem]
                if remaining := self._stem_counts.pop(len(stem)) - 1:
                    self._stem_counts[len(stem)] = remaining

    def matching(self, keys: Iterable[bytes]) -> list[T]:
        """Return the items whose range contains at least one of the keys."""
        changed = sorted(set(keys))
        stems: Iterable[bytes] = self._by_stem
        if len(changed) * len(self._stem_counts) < PREFIX_LOOKUPS_PER_RANGE * len(self._by_stem):
            prefixes = {key[:length] for length in self._stem_counts for key in changed}
            stems = sorted(prefixes & self._by_stem.keys())
        matches: list[T] = []
        for stem in stems:
            for (start, end), items in self._by_stem[stem].items():
                index = bisect_left(changed, start)
                if index < len(changed) and (not end or changed[index] < end):
                    matches += items
        return matches

    def all(self) -> list[T]:
        """Return all items."""
        return [item for items in self._ranges.values() for item in items]


def _stem(start: bytes, end: bytes) -> bytes:
    """Return the longest common prefix of `start` and `end`.

    Every key in `[start, end)` has this prefix.
    """
    length = min(len(start), len(end))
    difference = int.from_bytes(start[:length]) ^ int.from_bytes(end[:length])
    return start[: length - (difference.bit_length() + 7) // 8]
