"""Lets a thread read cold data without waiting for one page after another (decision 0102)."""

from collections.abc import Callable, Iterator, Sequence
from typing import Protocol

from ..messages.history import NotInMemory
from ..platforms.pages import is_in_memory, start_reading, wait_for_reading
from .mvcc.database import Database, RawRow
from .page_finder import PageFinder

SAMPLE_INTERVAL = 16
"""While reads find their pages in memory, only one key in this many is checked."""

CHECKS_PER_MISS, CHECKS_MAX = 32, 4_096
"""Each disk read pays for this many further checks, which take about as long as it does."""

EXTENT_BYTES_MAX = 131_072
"""Adjacent pages are read together, up to this size. Linux may ignore the rest of a larger hint."""

ADJACENT_PAGES_MIN, READ_AHEAD_BYTES = 32, 1_048_576
"""A lookup that lacks this many adjacent pages is part of a scan, which needs what follows, too."""

LEVELS_MAX = 4
"""For how many levels of a B-tree a waiting lookup reads pages in parallel."""


class Attachable(Protocol):
    """A state whose lookups can go through a `PageCache`."""

    def read_through(self, cache: PageCache | None, /) -> None:
        """Start or stop checking the pages of lookups."""


class PageCache:
    """One thread's view of the kernel's page cache. See `PageCache` in kv/region/disk_queue.py.

    Attributes:
        is_cold: Whether some data is probably not in memory. Otherwise nothing is checked.
        misses: How many missing pages and values the checks have found.
        waits: How often a lookup has waited for some.
        may_wait: False during `without_waiting`.
    """

    is_in_memory = staticmethod(is_in_memory)
    start_reading = staticmethod(start_reading)

    def __init__(self) -> None:
        self.is_cold = False
        self.misses = self.waits = 0
        self.may_wait = True
        self._checks_left = 0
        self._reads = 0

    def set_cold(self, *, is_cold: bool) -> None:
        self.is_cold = is_cold

    def attach(self, state: Attachable) -> None:
        state.read_through(self if self.is_cold else None)

    def without_waiting[T](self, read: Callable[[], T]) -> T:
        self.may_wait = False
        try:
            return read()
        finally:
            self.may_wait = True

    def wants_check(self) -> bool:
        self._reads += 1
        return self._checks_left > 0 or self._reads % SAMPLE_INTERVAL == 0

    def on_disk_reads(self, count: int) -> None:
        """Check all of the next lookups, because the disk was needed this many times."""
        self._checks_left = min(self._checks_left + count * CHECKS_PER_MISS, CHECKS_MAX)

    def require_keys(self, finder: PageFinder, keys: Sequence[bytes]) -> None:
        """Like `require_range`, for the pages of these keys. It may check only a sample of them."""
        if not self._checks_left and not finder.for_keys(keys[::SAMPLE_INTERVAL]).extents:
            return
        self._checks_left = max(0, self._checks_left - len(keys))
        for _ in range(LEVELS_MAX):
            missing, keys = finder.for_keys(keys)
            if missing:
                self._read(missing)
            if not keys:
                return

    def require_range(self, finder: PageFinder, start: bytes, end: bytes) -> None:
        """Read the missing pages in parallel, or raise `NotInMemory` if waiting is not allowed."""
        for _ in range(LEVELS_MAX):
            missing = finder.for_range(start, end)
            if not missing:
                return
            self._read(missing)

    def _read(self, missing: list[range]) -> None:
        self.misses += len(missing)
        extents = _as_disk_reads(missing)
        self.on_disk_reads(len(extents))
        if len(missing) - len(extents) >= ADJACENT_PAGES_MIN:
            _read_ahead(extents[-1].stop)
        if not self.may_wait:
            raise NotInMemory(*extents)
        self.waits += 1
        for extent in extents:
            start_reading(extent)
        for extent in extents:
            wait_for_reading(extent)


class ColdDatabase:
    """Wraps a `Database`, and requires the pages of each lookup from a `PageCache` first."""

    is_cold = True

    def __init__(self, database: Database, finder: PageFinder, cache: PageCache) -> None:
        self._database = database
        self._finder = finder
        self._cache = cache
        self.put_many = database.put_many
        self.delete_many = database.delete_many

    def get(self, key: bytes) -> bytes | None:
        self._require_key(key)
        return self._database.get(key)

    def read_ahead(self, keys: Sequence[bytes]) -> None:
        if len(keys) > 1 or not self._cache.may_wait:
            self._cache.require_keys(self._finder, keys)

    def get_many(self, keys: Sequence[bytes]) -> dict[bytes, bytes]:
        self.read_ahead(keys)
        return self._database.get_many(keys)

    def between(self, start: bytes, end: bytes, *, reads_all: bool = False) -> Iterator[RawRow]:
        if reads_all:
            self._cache.require_range(self._finder, start, end)
        else:
            self._require_key(start)
        return self._database.between(start, end)

    def _require_key(self, key: bytes) -> None:
        if not self._cache.may_wait:  # otherwise there is nothing to do in parallel
            self._cache.require_keys(self._finder, [key])


def _read_ahead(address: int) -> None:
    for extent in _as_disk_reads([range(address, address + READ_AHEAD_BYTES)]):
        start_reading(extent)


def _as_disk_reads(missing: list[range]) -> list[range]:
    """Join adjacent ranges, and divide them into parts of at most `EXTENT_BYTES_MAX`."""
    runs: list[range] = []
    for extent in sorted(missing, key=lambda each: each.start):
        if runs and runs[-1].stop == extent.start:
            runs[-1] = range(runs[-1].start, extent.stop)
        else:
            runs.append(extent)
    return [
        run[offset : offset + EXTENT_BYTES_MAX]
        for run in runs
        for offset in range(0, len(run), EXTENT_BYTES_MAX)
    ]
