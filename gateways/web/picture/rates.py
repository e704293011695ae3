"""Computes rates from the nodes' counters, and lag from the indexes of their logs."""

from bisect import bisect_right
from collections import deque
from operator import itemgetter
from typing import NamedTuple

COMMITS_MAX = 600
"""Samples of the leader's commit index, ten a second: a longer lag is shown as one minute."""


class Rates(NamedTuple):
    """A node's rates between its last two counters; None: unknown."""

    writes_per_s: float | None = None
    reads_per_s: float | None = None
    write_ms: float | None = None  # only a leader answers writes


NO_RATES = Rates()


def rates_between(before: dict[str, int], now: dict[str, int], seconds: float) -> Rates:
    """The rates between two counters of a node; counters that have fallen mean a restart."""

    def grown(name: str) -> int:
        return now.get(name, 0) - before.get(name, 0)

    if not before or grown("operations") < 0 or grown("kvserver_turns") < 0:
        return NO_RATES
    answers = grown("batch_answers")
    write_ms = grown("batch_answers_ns") / answers / 1e6 if answers > 0 else None
    return Rates(grown("operations") / seconds, grown("reads") / seconds, write_ms)


class Lag:
    """How long ago the leader had committed what another node has applied."""

    def __init__(self) -> None:
        self._commits: deque[tuple[int, int]] = deque(maxlen=COMMITS_MAX)

    def on_commit(self, now: int, index: int) -> None:
        """The leader has committed up to there."""
        if not self._commits or index > self._commits[-1][1]:
            self._commits.append((now, index))

    def of(self, now: int, applied: int) -> int:
        """How long a node lags that had applied so much, in the unit of `now`."""
        missed = bisect_right(self._commits, applied, key=itemgetter(1))
        return max(0, now - self._commits[missed][0]) if missed < len(self._commits) else 0
