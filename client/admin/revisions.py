"""Chooses the first revisions of a cluster that was restored from a backup or recovered.

Clients must never see a revision go backwards, but the new cluster cannot know the highest one
that they have seen. It therefore reads its revisions from a clock that ticks faster than a cluster
commits. That puts it ahead of every earlier cluster, including one that was itself restored.
"""

import time
from typing import NamedTuple

REVISION_GAP = 10**9
"""The minimum number of revisions to skip if the clock is unreliable."""

SHORT_REVISIONS_END = 10**14
"""The first revision with 15 digits. Lua's cjson, which APISIX's etcd client uses, keeps 14."""

_CYCLE_US = 10**12
"""The time modulo this is added to the gap, so that two such restores still differ."""


class RevisionClock(NamedTuple):
    """Counts one revision every `tick_us` microseconds since the Unix time `epoch_us`."""

    epoch_us: int
    tick_us: int

    def revision_at(self, time_us: int) -> int:
        return (time_us - self.epoch_us) // self.tick_us

    def time_of(self, revision: int) -> int:
        return self.epoch_us + revision * self.tick_us

    def fresh_revision(self, saved: int, saved_at_us: int | None = None) -> int:
        """Return a revision above any that the original cluster can have reached.

        Args:
            saved: The revision of the backup, or of the node to recover from.
            saved_at_us: The Unix time at which the cluster had that revision, if known.
        """
        now_us = time.time_ns() // 1000
        now = self.revision_at(now_us)
        then = saved if saved_at_us is None else max(0, self.revision_at(saved_at_us))
        if then < now:
            # A revision that was ahead of the clock, because it was raised, stays as far ahead.
            return now + max(0, saved - then)
        variation = now_us % _CYCLE_US // self.tick_us
        return max(now, saved + REVISION_GAP + variation)


LONG_CLOCK = RevisionClock(epoch_us=0, tick_us=1)
"""For sharded spaces and lease IDs. It fits exactly in a float (below 2**53) until 2255."""

SHORT_CLOCK = RevisionClock(epoch_us=1_735_689_600 * 10**6, tick_us=20)
"""For unsharded spaces: 50,000 revisions a second since 2025, which fit in 14 digits until 2088."""


def fresh_unsharded_revision(saved: int, saved_at_us: int | None = None, current: int = 0) -> int:
    """Return the first revision of the unsharded spaces, with at most 14 digits if possible.

    Args:
        saved: The revision of the backup, or of the node to recover from.
        saved_at_us: The Unix time at which the cluster had that revision, if known.
        current: The revision of the cluster to restore into. The result is higher.
    """
    revision = max(SHORT_CLOCK.fresh_revision(saved, saved_at_us), current + 1)
    if revision < SHORT_REVISIONS_END:
        return revision
    return max(LONG_CLOCK.fresh_revision(saved, saved_at_us), current + 1)


def to_long_clock(revision: int) -> int:
    """Convert a result of `fresh_unsharded_revision` to the same moment on the long clock."""
    return SHORT_CLOCK.time_of(revision) if revision < SHORT_REVISIONS_END else revision
