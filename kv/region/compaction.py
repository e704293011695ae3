"""Automatic compaction. The leader decides how much history to keep and logs that revision."""

from collections import deque
from itertools import starmap
from typing import Any, NamedTuple

from msgspec import Struct
from msgspec.structs import astuple

CHECKPOINTS = 64
"""The history is discarded in about this many increments per retention period."""

SCAN_IDLE_MS_MIN, SCAN_IDLE_MS_MAX = 10_000, 65_000
"""How long the revision of a paginated scan stays readable after each page.

The maximum outlasts the minute for which a backup or an export waits for a stalled cluster. The
minimum applies if the region is full, or has written another `history_bytes` since that page.
"""

SCAN_BYTES_FACTOR = 16
"""A scan can postpone compaction only until the history is this multiple of `history_bytes`."""

REGION_HISTORY_BYTES_MIN, REGION_HISTORY_SHARE = 33_554_432, 8
"""A region of a sharded space keeps 32 MiB of history, or an eighth of its size if that is more.

A scan takes longer in a larger region, so more is overwritten before it ends.
"""

FULL_HISTORY_MS = 2_000
"""How long a full region keeps its history, so that watches and paginated reads go on."""

FULL_RESERVE_SHARE = 32
"""A full region also discards a revision once it has stored 1/32 of the disk's reserve after it."""

FULL_SCAN_FACTOR = 8
"""A scan or a backup raises a full region's limit by this factor, and fails if it needs more."""

LARGE_DELETION_BYTES = 16_777_216
"""A compaction at a revision that deleted this much also discards that revision's events.

The events include the deleted values. If the deletion was the last write, they would otherwise
occupy the disk until a later write is compacted.
"""


class Checkpoint(Struct):
    """The store's revision and the total bytes of history written, at one point in time.

    Automatic compaction uses these samples to find the revisions that are old enough to discard.
    """

    at_ms: int  # on the replicated clock
    revision: int
    applied_bytes: int
    full_bytes: int  # stored while the region was full


class _Hold(NamedTuple):
    """A revision that a scan or a backup still needs."""

    revision: int
    read_at_ms: int  # on the local clock, which also runs in a sealed region
    applied_bytes: int  # at that time


class AutoCompaction:
    """Decides up to which revision the key history can be compacted automatically.

    The history ages by the replicated clock, as TTLs do. Each flush saves the checkpoints, so both
    limits hold across restarts.

    Args:
        history_ms: A revision may be compacted once it is this old.
        history_bytes: A revision may also be compacted once this much newer history exists.
        reserve_bytes: The disk's reserve, which limits the history of a full region.
        saved: What `dump` returned for the last flush.

    Attributes:
        revision: The revision to compact to.
        large_deletion: The latest revision that deleted `LARGE_DELETION_BYTES`, or 0.
    """

    def __init__(
        self,
        history_ms: int,
        history_bytes: int,
        reserve_bytes: int = 0,
        saved: tuple[Any, ...] = (),
    ) -> None:
        revision, checkpoints = saved or (0, ())
        self.revision: int = revision
        self.large_deletion = 0
        self._history_ms = history_ms
        self._history_bytes = history_bytes
        self._configured_bytes = history_bytes
        self._checkpoints = deque(starmap(Checkpoint, checkpoints))
        self._applied_bytes = self._full_bytes = 0
        self._full_bytes_max = reserve_bytes // FULL_RESERVE_SHARE
        self._is_full = False
        self._scans: deque[_Hold] = deque()  # ascending in all fields

    @property
    def is_scanned(self) -> bool:
        """Whether a scan or a backup still needs the history."""
        return bool(self._scans)

    def dump(self) -> tuple[Any, ...]:
        """Return the state as plain values. The sizes are relative to the current ones."""
        checkpoints = [
            (at_ms, revision, applied_bytes - self._applied_bytes, full_bytes - self._full_bytes)
            for at_ms, revision, applied_bytes, full_bytes in map(astuple, self._checkpoints)
        ]
        return self.revision, checkpoints

    def scale_to(self, region_bytes: int) -> None:
        """Limit the history of a sharded space's region according to its current size."""
        share = max(REGION_HISTORY_BYTES_MIN, region_bytes // REGION_HISTORY_SHARE)
        self._history_bytes = min(self._configured_bytes, share)

    def on_applied(self, clock_ms: int, revision: int, size: int, stored: int = 0) -> None:
        """Record a log entry, given the replicated clock and the store's revision after it.

        The entry has added `size` bytes to the key history, and has written `stored` bytes.
        """
        checkpoints = self._checkpoints
        if size >= LARGE_DELETION_BYTES:
            self.large_deletion = revision
        self._applied_bytes += size
        if self._is_full:
            self._full_bytes += stored
        if checkpoints and checkpoints[-1].revision == revision:
            return
        # The latest revision always has a checkpoint, because the node may stop at any time.
        # It replaces the previous one, unless that would leave too large a gap.
        if len(checkpoints) > 1 and not self._is_full:
            gap_ms = clock_ms - checkpoints[-2].at_ms
            gap_bytes = self._applied_bytes - checkpoints[-2].applied_bytes
            is_recent = gap_ms <= self._history_ms // CHECKPOINTS
            if is_recent and gap_bytes <= self._history_bytes // CHECKPOINTS:
                checkpoints.pop()
        checkpoints.append(Checkpoint(clock_ms, revision, self._applied_bytes, self._full_bytes))

    def on_compacted(self, revision: int) -> None:
        """Record the revision up to which the history is compacted, possibly by a client."""
        if revision == self.large_deletion:
            self.revision = max(self.revision, revision)

    def on_scan(self, now_ms: int, revision: int) -> None:
        """Keep `revision` readable for a client that is in the middle of a scan or a backup."""
        while self._scans and self._scans[-1].revision >= revision:
            self._scans.pop()
        self._scans.append(_Hold(revision, now_ms, self._applied_bytes))

    def update(self, now_ms: int, clock_ms: int, *, is_full: bool = False) -> None:
        """Recompute `self.revision`, given the local time and the replicated clock."""
        self._is_full = is_full
        while self._scans and self._is_abandoned(self._scans[0], now_ms):
            self._scans.popleft()
        checkpoints = self._checkpoints
        while checkpoints and self._is_due(checkpoints[0], clock_ms):
            # A watch may start with that revision's events, which need the state before it.
            # A full region cannot keep that, because it holds the values that were deleted last.
            expired = checkpoints.popleft().revision
            keeps_events = not is_full and expired != self.large_deletion
            self.revision = max(self.revision, expired - 1 if keeps_events else expired)

    def _is_abandoned(self, scan: _Hold, now_ms: int) -> bool:
        added_bytes = self._applied_bytes - scan.applied_bytes
        needs_space = self._is_full or added_bytes > self._history_bytes
        idle_ms = now_ms - scan.read_at_ms
        return idle_ms >= (SCAN_IDLE_MS_MIN if needs_space else SCAN_IDLE_MS_MAX)

    def _is_due(self, checkpoint: Checkpoint, clock_ms: int) -> bool:
        """Return whether the history before a checkpoint may be discarded."""
        history_bytes = self._applied_bytes - checkpoint.applied_bytes
        full_bytes = self._full_bytes - checkpoint.full_bytes if self._is_full else 0
        is_scanned = self._scans and self._scans[0].revision < checkpoint.revision
        if is_scanned:
            return (
                history_bytes > SCAN_BYTES_FACTOR * self._history_bytes
                or full_bytes > FULL_SCAN_FACTOR * self._full_bytes_max
            )
        age_ms_max = min(self._history_ms, FULL_HISTORY_MS) if self._is_full else self._history_ms
        is_old = clock_ms - checkpoint.at_ms > age_ms_max
        return is_old or history_bytes > self._history_bytes or full_bytes > self._full_bytes_max
