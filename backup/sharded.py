"""Recreates a sharded space of a backup, and its regions."""

from collections import deque
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Any

from ..client import Clerk, ErrorCode, NotApplied, OutcomeUnknown, RegionBusy, op
from ..client.admin.revisions import LONG_CLOCK
from ..client.bulk import NOTICE_S
from .file import BackupReader, SpaceSummary

OnSlowSplit = Callable[[bytes], object]
"""Called with the name of a space once one of its splits has taken several seconds."""


def create_sharded_space(clerk: Clerk, backup: BackupReader, space: SpaceSummary) -> bool:
    """Create a sharded space with one region. Return False if it already exists.

    It starts at a higher revision than the original space can have reached, so that clients never
    see the revision go backwards.
    """
    assert space.sharding is not None
    request = op.create_space(
        space.name,
        history=space.history,
        value_bytes_max=space.value_bytes_max,
        sharded=True,
        shard_separator=space.sharding.separator,
        replicas=space.sharding.replicas,
        splittable=space.sharding.splittable,
    )
    command: Any = request.command
    revision = LONG_CLOCK.fresh_revision(space.sharding.revision, backup.header.created_at_us)
    return clerk.call(request._replace(command=command._replace(revision=revision)))


def split_space(clerk: Clerk, space: SpaceSummary, on_slow_split: OnSlowSplit) -> None:
    """Split a space at the boundaries in the backup, if it is sharded."""
    if space.sharding is None:
        return
    try:
        for key in _middle_first(space.sharding.boundaries):
            keep = key not in space.sharding.automatic
            _split_at(clerk, space.name, key, on_slow_split, keep=keep)
    except NotApplied as error:
        # A smaller cluster may reach its limit of peers. Restore into fewer regions then.
        if error.code is not ErrorCode.TOO_MANY_PEERS:
            raise


def _split_at(
    clerk: Clerk, space: bytes, key: bytes, on_slow_split: OnSlowSplit, *, keep: bool
) -> None:
    split = partial(clerk.admin.split_region, space, key, keep=keep)
    try:
        split(timeout=NOTICE_S)
    except (OutcomeUnknown, RegionBusy):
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
