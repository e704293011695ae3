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
    """

    def __init__(self, history_ms: int, history_bytes: int, reserve_bytes: int = 0) -> None:
        self.revision = 0
        self._history_ms = history_ms
        self._history_bytes = history_bytes
        self._checkpoints: deque[Checkpoint] = deque()
        self._applied_bytes = self._full_bytes = 0
        self._full_bytes_max = reserve_bytes // FULL_RESERVE_SHARE
        self._is_full = False
        self._scans: deque[tuple[int, int]] = deque()  # (expiry, revision), ascending in both

    @property
    def is_scanned(self) -> bool:
        """Whether a scan or a backup still needs the history."""
        return bool(self._scans)

    def on_applied(self, size: int, stored: int = 0) -> None:
        """Record that a log entry added `size` bytes to the key history, and stored `stored`."""
        self._applied_bytes += size
        self._full_bytes += stored * self._is_full

    def on_scan(self, now_ms: int, revision: int) -> None:
        """Keep `revision` readable for a client that is in the middle of a scan."""
        while self._scans and self._scans[-1][1] >= revision:
            self._scans.pop()
        self._scans.append((now_ms + SCAN_IDLE_MS, revision))

    def update(self, now_ms: int, revision: int, *, is_full: bool = False) -> None:
        """Recompute `self.revision`, the revision up to which the history can be compacted.

        The `revision` argument is the store's current revision.
        """
        checkpoints, self._is_full = self._checkpoints, is_full
        while self._scans and self._scans[0][0] <= now_ms:
            self._scans.popleft()
        while checkpoints and self._is_due(checkpoints[0], now_ms):
            # A watch may start with that revision's events, which need the state before it.
            # A full region cannot keep that, because it holds the values that were deleted last.
            self.revision = max(self.revision, checkpoints.popleft().revision - (not is_full))
        if (
            not checkpoints
            or (is_full and revision > checkpoints[-1].revision)
            or now_ms - checkpoints[-1].at_ms >= self._history_ms // CHECKPOINTS
            or self._applied_bytes - checkpoints[-1].applied_bytes
            >= self._history_bytes // CHECKPOINTS
        ):
            checkpoints.append(Checkpoint(now_ms, revision, self._applied_bytes, self._full_bytes))

    def _is_due(self, checkpoint: Checkpoint, now_ms: int) -> bool:
        is_scanned = self._scans and self._scans[0][1] < checkpoint.revision
        bytes_max = self._history_bytes * (SCAN_BYTES_FACTOR if is_scanned else 1)
        age_ms_max = min(self._history_ms, FULL_HISTORY_MS) if self._is_full else self._history_ms
        is_old = not is_scanned and now_ms - checkpoint.at_ms > age_ms_max
        full_bytes_max = self._full_bytes_max * (FULL_SCAN_FACTOR if is_scanned else 1)
        if self._is_full and self._full_bytes - checkpoint.full_bytes > full_bytes_max:
            return True
        return is_old or self._applied_bytes - checkpoint.applied_bytes > bytes_max
