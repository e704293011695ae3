"""Chooses the first revision of a cluster that was restored from a backup or recovered.

Clients must never see the revision go backwards, but the new cluster cannot know the highest
revision that they have seen. It therefore starts at the Unix time in microseconds. No Raft group
commits a million revisions per second, so this is ahead of every earlier cluster, including one
that was itself restored. Such revisions fit exactly in a float (below 2**53) until the year 2255.
"""

import time

REVISION_GAP = 10**9
"""The minimum number of revisions to skip if the clock is unreliable."""

_CYCLE_US = 10**12
"""The clock modulo this is added to the gap, so that two such restores still differ."""


def fresh_revision(saved: int, saved_at_us: int | None = None) -> int:
    """Return the first revision for a restored or recovered cluster.

    It is higher than any revision that the original cluster can have reached, so that clients never
    see the revision go backwards.

    Args:
        saved: The revision of the backup, or of the node to recover from.
        saved_at_us: The Unix time at which the cluster had that revision, if known.
    """
    now_us = time.time_ns() // 1000
    if saved_at_us is not None and saved_at_us < now_us:
        # A revision that was ahead of the clock, because it had been raised, stays as far ahead.
        return max(now_us, saved + now_us - saved_at_us)
    if saved_at_us is None and saved < now_us:
        return now_us
    return max(now_us, saved + REVISION_GAP + now_us % _CYCLE_US)
