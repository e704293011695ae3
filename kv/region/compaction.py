"""Automatic compaction. The leader decides how much history to keep and logs that revision."""

from collections import deque
from typing import NamedTuple

CHECKPOINTS = 64
"""The history is discarded in about this many increments per retention period."""


SCAN_IDLE_MS, SCAN_BYTES_FACTOR = 10_000, 16
"""Limits on how long a paginated scan can postpone the compaction of the revision it reads.

The revision stays readable for SCAN_IDLE_MS after each page, unless the history reaches
SCAN_BYTES_FACTOR times `history_bytes`.
"""

FULL_HISTORY_MS = 2_000
"""How long a full region keeps its history, so that watches and paginated reads go on."""

FULL_RESERVE_SHARE, FULL_SCAN_FACTOR = 32, 8
"""The fraction of the disk's reserve that a full region spends on history, and more for a scan."""

BACKUP_PACE_MS = 10_000
"""A backup may keep as much history as a scan, and up to half as much again as time passes.

After this long, half of that addition is available. It keeps growing, so writes keep going.
"""

LARGE_DELETION_BYTES = 16_777_216
"""A compaction at a revision that deleted this much also discards that revision's events.

The events include the deleted values. If the deletion was the last write, they would otherwise
occupy the disk until a later write is compacted.
"""


class Checkpoint(NamedTuple):
    """The store's revision and the total bytes of history written, at one point in time.

    Automatic compaction uses these samples to find the revisions that are old enough to discard.
    """

    at_ms: int
    revision: int
    applied_bytes: int
    full_bytes: int  # stored while the region was full


class AutoCompaction:
    """Decides up to which revision the key history can be compacted automatically.

    The age of the history is not persisted. After a restart, compaction may therefore happen late,
    but never early.

    Args:
        history_ms: A revision may be compacted once it is this old.
        history_bytes: A revision may also be compacted once this much newer history exists.
        reserve_bytes: The disk's reserve, which limits the history of a full region.

    Attributes:
        revision: The revision to compact to.
        large_deletion: The latest revision that deleted `LARGE_DELETION_BYTES`, or 0.
    """

    def __init__(self, history_ms: int, history_bytes: int, reserve_bytes: int = 0) -> None:
        self.revision = 0
        self.large_deletion = 0
        self._history_ms = history_ms
        self._history_bytes = history_bytes
        self._checkpoints: deque[Checkpoint] = deque()
        self._applied_bytes = self._full_bytes = 0
        self._full_bytes_max = reserve_bytes // FULL_RESERVE_SHARE
        self._is_full = False
        self._scans: deque[tuple[int, int]] = deque()  # (expiry, revision), ascending in both
        self._backups: deque[tuple[int, int]] = deque()  # likewise

    @property
    def is_scanned(self) -> bool:
        """Whether a scan or a backup still needs the history."""
        return bool(self._scans)

    def on_applied(self, size: int, stored: int = 0, revision: int = 0) -> None:
        """Record that a log entry added `size` bytes to the key history, and stored `stored`.

        `revision` is the store's revision after that entry.
        """
        if size >= LARGE_DELETION_BYTES:
            self.large_deletion = revision
        self._applied_bytes += size
        self._full_bytes += stored * self._is_full

    def on_compacted(self, revision: int) -> None:
        """Record the revision up to which the history is compacted, possibly by a client."""
        if revision == self.large_deletion:
            self.revision = max(self.revision, revision)

    def on_scan(self, now_ms: int, revision: int, *, is_backup: bool = False) -> None:
        """Keep `revision` readable for a client that is in the middle of a scan or a backup."""
        scans = self._backups if is_backup else self._scans
        while scans and scans[-1][1] >= revision:
            scans.pop()
        scans.append((now_ms + SCAN_IDLE_MS, revision))

    def backup_load(self, now_ms: int) -> float:
        """Return the history that a full region keeps for a backup, relative to what it may."""
        if not (self._checkpoints and self._is_backed_up(oldest := self._checkpoints[0], now_ms)):
            return 0
        age_ms, scan_bytes = now_ms - oldest.at_ms, self._full_bytes_max * FULL_SCAN_FACTOR
        allowed_bytes = scan_bytes * (1 + age_ms / (age_ms + BACKUP_PACE_MS) / 2)
        return (self._full_bytes - oldest.full_bytes) / allowed_bytes

    def update(self, now_ms: int, revision: int, *, is_full: bool = False) -> None:
        """Recompute `self.revision`, the revision up to which the history can be compacted.

        The `revision` argument is the store's current revision.
        """
        checkpoints, self._is_full = self._checkpoints, is_full
        for scans in self._scans, self._backups:
            while scans and scans[0][0] <= now_ms:
                scans.popleft()
        while checkpoints and self._is_due(checkpoints[0], now_ms):
            # A watch may start with that revision's events, which need the state before it.
            # A full region cannot keep that, because it holds the values that were deleted last.
            expired = checkpoints.popleft().revision
            keeps_events = not is_full and expired != self.large_deletion
            self.revision = max(self.revision, expired - keeps_events)
        if (
            not checkpoints
            or (is_full and revision > checkpoints[-1].revision)
            or now_ms - checkpoints[-1].at_ms >= self._history_ms // CHECKPOINTS
            or self._applied_bytes - checkpoints[-1].applied_bytes
            >= self._history_bytes // CHECKPOINTS
        ):
            checkpoints.append(Checkpoint(now_ms, revision, self._applied_bytes, self._full_bytes))

    def _is_backed_up(self, checkpoint: Checkpoint, now_ms: int) -> bool:
        is_needed = bool(self._backups) and self._backups[0][1] < checkpoint.revision
        return is_needed and now_ms - checkpoint.at_ms <= self._history_ms

    def _is_due(self, checkpoint: Checkpoint, now_ms: int) -> bool:
        is_scanned = self._scans and self._scans[0][1] < checkpoint.revision
        bytes_max = self._history_bytes * (SCAN_BYTES_FACTOR if is_scanned else 1)
        age_ms_max = min(self._history_ms, FULL_HISTORY_MS) if self._is_full else self._history_ms
        is_old = not is_scanned and now_ms - checkpoint.at_ms > age_ms_max
        full_bytes_max = self._full_bytes_max * (FULL_SCAN_FACTOR if is_scanned else 1)
        is_over = self._is_full and self._full_bytes - checkpoint.full_bytes > full_bytes_max
        if is_over and not self._is_backed_up(checkpoint, now_ms):
            return True
        return is_old or self._applied_bytes - checkpoint.applied_bytes > bytes_max
