"""Makes a store's copy for a split or a merge catch up with the writes to its parents.

The copy proceeds in *rounds*. The first one copies all flushed keys. Each later one flushes the
parents, and copies what was written during the round before. The writers are limited to a fraction
of the copy's speed, so the rounds shrink until one is short enough to pause the writes for.
"""

from collections.abc import Sequence

from ...messages.local import CopyProgress, FlushReason
from ..region.proposals import OPERATION_COST
from ..region.region import Region

SPEED_DIVISOR = 4
"""The writers get this fraction of the copy's speed."""

SPEED_WINDOW_MS = 4_000
"""The speed is an average over about this much of the copy's working time."""

ASSUMED_COST_PER_S = 16_777_216
"""The average begins with one second at this speed."""

LAST_ROUND_BYTES = 4_194_304
"""A flush of less than this can wait until the parents are sealed."""

ROUNDS_MAX = 8
"""After this many rounds, more would not help. For example, each write may exceed a last round."""

STALLED_MS = 10_000
"""How long a copy may stand still before it stops slowing the writers and delaying the seal."""


class CopyRounds:
    """Follows the StateWriter's copy of `parents`, flushes them, and limits their writers.

    Attributes:
        percent: How much has been copied. It is 100 once the parents can be sealed.
    """

    def __init__(self, parents: Sequence[Region], now_ms: int) -> None:
        self.percent = 0
        self._parents = parents
        self._rounds = 0
        self._is_behind = True
        self._cost = ASSUMED_COST_PER_S  # what was copied during `_working_ms`
        self._working_ms = 1_000
        self._stalled_ms = 0  # the working time since a key was last copied
        self._highest_percent = 0
        self._gained_at_ms = now_ms  # when that was reached
        self._now_ms = now_ms

    @property
    def is_prepared(self) -> bool:
        """Whether the copy keeps up with the writes, so that the parents can be sealed."""
        return self.percent == 100

    @property
    def is_gaining(self) -> bool:
        """Whether the copy has recently got further than ever."""
        return self._highest_percent > 0 and self._now_ms - self._gained_at_ms < STALLED_MS

    def on_progress(self, progress: CopyProgress) -> None:
        """Handle the StateWriter's report on a step of the copy, or on a flush of a parent."""
        if progress.step_keys:
            self._cost += progress.step_bytes + OPERATION_COST * progress.step_keys
            self._stalled_ms = 0
        if self._is_behind and not progress.is_behind:
            self._rounds += 1
        self._is_behind = progress.is_behind
        if progress.percent < 100:  # the first round, which a snapshot or a full disk restarts
            self._rounds = 0
            self.percent = progress.percent
        else:
            self.percent = max(self.percent, 99)
        if self.percent > self._highest_percent:
            self._highest_percent = self.percent
            self._gained_at_ms = self._now_ms

    def turn(self, now_ms: int) -> None:
        """Start the next round if it is due, and renew the limit on the writers."""
        states = [parent.state for parent in self._parents]
        if self._is_behind or any(state.is_flushing for state in states):
            self._add_working_time(now_ms - self._now_ms)
        elif sum(state.memtable_bytes for state in states) >= LAST_ROUND_BYTES:
            for parent in self._parents:
                parent.request_flush(FlushReason.COPY)
        else:
            self.percent = 100
        if self._rounds >= ROUNDS_MAX:
            self.percent = 100
        self._now_ms = now_ms
        if self._stalled_ms < STALLED_MS:
            cost_per_s = self._cost * 1000 // self._working_ms // SPEED_DIVISOR
            for parent in self._parents:
                parent.writes.limit(cost_per_s // len(self._parents))

    def _add_working_time(self, elapsed_ms: int) -> None:
        self._stalled_ms += elapsed_ms
        self._working_ms += elapsed_ms
        if self._working_ms > SPEED_WINDOW_MS:
            self._cost = self._cost * SPEED_WINDOW_MS // self._working_ms
            self._working_ms = SPEED_WINDOW_MS
