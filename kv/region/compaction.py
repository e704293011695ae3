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


class Checkpoint(NamedTuple):
    """The store's revision and the total bytes of history written, at one point in time.

    Automatic compaction uses these samples to find the revisions that are old enough to discard.
    """

    at_ms: int
    revision: int
    applied_bytes: int


class AutoCompaction:
    """Decides up to which revision the key history can be compacted automatically.

    The age of the history is not persisted. After a restart, compaction may therefore happen late,
    but never early.

    Args:
        history_ms: A revision may be compacted once it is this old.
        history_bytes: A revision may also be compacted once this much newer history exists.

    Attributes:
        revision: The revision to compact to.
    """

    def __init__(self, history_ms: int, history_bytes: int) -> None:
        self.revision = 0
        self._history_ms = history_ms
        self._history_bytes = history_bytes
        self._checkpoints: deque[Checkpoint] = deque()
        self._applied_bytes = 0
        self._scans: deque[tuple[int, int]] = deque()  # (expiry, revision), ascending in both

    @property
    def is_scanned(self) -> bool:
        """Whether a scan or a backup still needs the history."""
        return bool(self._scans)

    def on_applied(self, size: int) -> None:
        """Record that an applied log entry added `size` bytes to the key history."""
        self._applied_bytes += size

    def on_scan(self, now_ms: int, revision: int) -> None:
        """Keep `revision` readable for a client that is in the middle of a scan."""
        while self._scans and self._scans[-1][1] >= revision:
            self._scans.pop()
        self._scans.append((now_ms + SCAN_IDLE_MS, revision))

    def update(self, now_ms: int, revision: int) -> None:
        """Recompute `self.revision`, the revision up to which the history can be compacted.

        The `revision` argument is the store's current revision.
        """
        checkpoints = self._checkpoints
        while self._scans and self._scans[0][0] <= now_ms:
            self._scans.popleft()
        while checkpoints and self._is_due(checkpoints[0], now_ms):
            # A watch may start with that revision's events, which need the state before it.
            self.revision = max(0, checkpoints.popleft().revision - 1)
        if (
            not checkpoints
            or now_ms - checkpoints[-1].at_ms >= self._history_ms // CHECKPOINTS
            or self._applied_bytes - checkpoints[-1].applied_bytes
            >= self._history_bytes // CHECKPOINTS
        ):
            checkpoints.append(Checkpoint(now_ms, revision, self._applied_bytes))

    def _is_due(self, checkpoint: Checkpoint, now_ms: int) -> bool:
        is_scanned = self._scans and self._scans[0][1] < checkpoint.revision
        bytes_max = self._history_bytes * (SCAN_BYTES_FACTOR if is_scanned else 1)
        is_old = not is_scanned and now_ms - checkpoint.at_ms > self._history_ms
        return is_old or self._applied_bytes - checkpoint.applied_bytes > bytes_max
