"""Shares the disk among the reads whose data is not in memory (decision 0102).

The kernel reads the pages in the background, so this needs no threads. An *extent* is a range of
adjacent pages that the disk reads at once.
"""

from collections.abc import Callable, Sequence
from typing import Any, NamedTuple, Protocol

from msgspec import Struct

from ..containment import Containment
from ..fair_queue import FairQueue
from ..timers import Timers

IN_FLIGHT_MAX = 64
"""The most extents that are being read. With more, the disk's own queue could block the thread."""

POLL_MS = 1

WAIT_MS_MAX = 1_000
"""After this long, an extent is no longer waited for. It may be unreadable, or its file deleted."""

RETRY_MS = 60_000
"""For how long reads simply wait on the thread if the kernel has never completed a hint.

A file system with a cache of its own, such as ZFS, may ignore all of them. The period doubles with
each attempt.
"""


class PageCache(Protocol):
    """The part of a node's stored data that is in memory."""

    @property
    def is_cold(self) -> bool:
        """Whether the node has recently had to read from the disk."""

    def attach(self, state: Any, /) -> None:  # noqa: ANN401 - the storage's own type
        """Make a region's state follow `is_cold`. Until then, its reads simply wait."""

    def wants_check(self) -> bool:
        """Return whether to check the next read of one key. While none misses, few are checked."""

    def without_waiting[T](self, read: Callable[[], T], /) -> T:
        """Return `read()`, or raise `NotInMemory` instead of waiting for the disk."""

    def start_reading(self, extent: range, /) -> None:
        """Start reading an extent in the background."""

    def is_in_memory(self, extent: range, /) -> bool:
        """Return whether an extent has been read."""


class _Fetch(Struct):
    unread: int
    on_done: Callable[[], None]


class _Read(NamedTuple):
    extent: range
    fetch: _Fetch


class DiskQueue:
    """Reads extents into memory, a few at a time, and gives each account an equal share.

    Attributes:
        cache_if_cold: The page cache while reads must check it, and otherwise None.
        waited_ms: For how long, in total, at least one read has been waiting.
    """

    def __init__(self, cache: PageCache | None, timers: Timers, containment: Containment) -> None:
        self.cache_if_cold: PageCache | None = None
        self.waited_ms = 0
        self._cache = cache
        self._timers = timers
        self._containment = containment
        self._queued = FairQueue[_Read]()
        self._in_flight: list[tuple[_Read, int]] = []  # with their deadlines
        self._polled_ms = 0
        self._has_completed = False
        self._retry_at_ms = 0
        self._retry_delay_ms = RETRY_MS

    def update(self) -> None:
        """Decide whether reads must check the page cache."""
        ignores_hints = not self._has_completed and self._timers.now_ms < self._retry_at_ms
        is_useful = self._cache is not None and self._cache.is_cold and not ignores_hints
        self.cache_if_cold = self._cache if is_useful else None

    def fetch(self, account: bytes, extents: Sequence[range], on_done: Callable[[], None]) -> None:
        """Read all `extents`, which must not be empty, and call `on_done` in a later turn."""
        if not self._in_flight:
            self._polled_ms = self._timers.now_ms
        fetch = _Fetch(len(extents), on_done)
        for extent in extents:
            self._queued.add(account, _Read(extent, fetch))
        self._start_reads()

    def _start_reads(self) -> None:
        self._queued.serve(IN_FLIGHT_MAX - len(self._in_flight), self._start)
        if self._in_flight:
            self._timers.call_within(POLL_MS, self._poll)

    def _start(self, read: _Read) -> int:
        assert self._cache is not None
        with self._containment.around("prefetch"):
            self._cache.start_reading(read.extent)
        self._in_flight.append((read, self._timers.now_ms + WAIT_MS_MAX))
        return 1

    def _has_arrived(self, extent: range) -> bool:
        assert self._cache is not None
        try:
            return self._cache.is_in_memory(extent)
        except Exception as error:  # noqa: BLE001
            self._containment.contain("prefetch", error)
            return True  # the read finds out for itself

    def _poll(self) -> None:
        now_ms = self._timers.now_ms
        self.waited_ms += now_ms - self._polled_ms
        self._polled_ms = now_ms
        unfinished = []
        for read, deadline_ms in self._in_flight:
            if self._has_arrived(read.extent):
                self._has_completed = True
            elif now_ms >= deadline_ms:
                self._on_expired(now_ms)
            else:
                unfinished.append((read, deadline_ms))
                continue
            read.fetch.unread -= 1
            if not read.fetch.unread:
                read.fetch.on_done()
        self._in_flight = unfinished
        self._start_reads()

    def _on_expired(self, now_ms: int) -> None:
        if now_ms >= self._retry_at_ms:
            self._retry_at_ms = now_ms + self._retry_delay_ms
            self._retry_delay_ms *= 2
