"""Recreates the regions of a backup's sharded space."""

from collections import deque
from collections.abc import Callable, Iterator, Sequence
from functools import partial

from ..client import Clerk, ErrorCode, NotApplied, OutcomeUnknown, RegionBusy
from ..client.bulk import NOTICE_S
from .file import SpaceSummary

OnSlowSplit = Callable[[bytes], object]
"""Called with the name of a space once one of its splits has taken several seconds."""


def split_space(clerk: Clerk, space: SpaceSummary, on_slow_split: OnSlowSplit) -> None:
    """Split a space at the boundaries in the backup, if it is sharded."""
    if space.sharding is None:
        return
    try:
        for key in _middle_first(space.sharding.boundaries):
            keep = key not in space.sharding.automatic
            _split_at(clerk, space.name, key, on_slow_split, keep=keep)
    except NotApplied as error:
        # A smaller cluster may reach its limit of replicas. Restore into fewer regions then.
        if error.code is not ErrorCode.TOO_MANY_PEERS:
            raise


def _split_at(
    clerk: Clerk, space: bytes, key: bytes, on_slow_split: OnSlowSplit, *, keep: bool
) -> None:
    split = partial(clerk.admin.split_region, space, key, keep=keep)
    try:
        split(timeout=NOTICE_S)
    except OutcomeUnknown, RegionBusy:
        # The clerk does not report this wait, because its polls of the split succeed.
        on_slow_split(space)
        split(timeout=None)  # for as long as it makes progress


def _middle_first(keys: Sequence[bytes]) -> Iterator[bytes]:
    """Order sorted split points for bisection: the median first, then the median of each half, etc.

    Splitting a keyspace in this order gives evenly sized regions even if it stops early.
    """
    parts = deque([keys])
    while parts:
        if part := parts.popleft():
            middle = len(part) // 2
            yield part[middle]
            parts += part[:middle], part[middle + 1 :]
