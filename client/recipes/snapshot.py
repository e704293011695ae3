"""The contents of a cache. In a sharded space, each part of its range has a revision of its own."""

from bisect import bisect_right
from operator import itemgetter
from typing import NamedTuple

from ...kv.clerk.op import Event
from ...kv.clerk.watch import Position

_START = itemgetter(0)


class Snapshot(NamedTuple):
    """The cached keys. It is never modified, so readers need no lock.

    A refresh runs concurrently with the watch, so each update skips what is already known.
    """

    positions: list[Position]  # they cover the cache's range, in order
    values: dict[bytes, bytes]

    @property
    def revision(self) -> int:
        """The revision of all keys, or 0 if they have no common one."""
        (_, _, revision), *others = self.positions
        return 0 if others else revision

    def with_events(self, positions: list[Position], events: list[Event]) -> "Snapshot":
        """Apply the changes that lead up to `positions`."""
        values = dict(self.values) if events else self.values
        for event in events:
            if event.revision <= _revision_of(event.key, self.positions):
                continue
            if event.value is None:
                values.pop(event.key, None)
            else:
                values[event.key] = event.value
        return Snapshot(self._advanced(positions), values)

    def with_scan(self, positions: list[Position], scanned: dict[bytes, bytes]) -> "Snapshot":
        """Replace the keys with those that were read at `positions`."""

        def is_newer(key: bytes) -> bool:
            return _revision_of(key, positions) > _revision_of(key, self.positions)

        values = {key: value for key, value in self.values.items() if not is_newer(key)}
        values |= {key: value for key, value in scanned.items() if is_newer(key)}
        return Snapshot(self._advanced(positions), values)

    def _advanced(self, positions: list[Position]) -> list[Position]:
        _, last, _ = self.positions[-1]
        bounds = {start for start, _, _ in self.positions + positions}
        starts = sorted(bounds | {end for _, end, _ in positions if end != last})
        advanced: list[Position] = []
        for start, end in zip(starts, [*starts[1:], last], strict=True):
            revision = max(_revision_of(start, self.positions), _revision_of(start, positions))
            is_continued = advanced and advanced[-1][-1] == revision
            advanced.append((_START(advanced.pop()) if is_continued else start, end, revision))
        return advanced


def _revision_of(key: bytes, positions: list[Position]) -> int:
    start, end, revision = positions[bisect_right(positions, key, key=_START) - 1]
    return revision if start <= key and (not end or key < end) else 0
