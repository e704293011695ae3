"""Decides how many regions a sharded space should have, and how large they may grow.

Every active region costs its nodes CPU time, however small it is. A space should therefore have
one or two regions per node: enough for every node to lead a part of it, and no more. Only when
those have grown to gigabytes does their number follow the data (decision 0101).
"""

from typing import NamedTuple

from .settings import PlacementSettings

AUTOMATIC_BYTES_MAX = 5 * 2**30
"""Any larger region splits, because a move or a repair has to copy all of it."""

REGIONS_PER_NODE_MAX = 2

MERGED_SHARE_MAX = 3 / 4
"""A merge may produce at most this share of the size limit, so that no split follows it."""


class SizeBounds(NamedTuple):
    """The range within which a space's size limit for regions lies."""

    lowest: int
    highest: int

    @property
    def is_automatic(self) -> bool:
        return self.lowest < self.highest


def size_bounds(settings: PlacementSettings) -> SizeBounds:
    """Return the bounds that `region_bytes_max` stands for."""
    if settings.region_bytes_max != "auto":
        return SizeBounds(settings.region_bytes_max, settings.region_bytes_max)
    return SizeBounds(settings.early_split_bytes, AUTOMATIC_BYTES_MAX)


class SpaceShape(NamedTuple):
    """A space's size and number of regions, and what follows from them."""

    size: int  # as far as its regions have reported it
    regions: int  # once the splits and merges in progress have finished
    nodes: int
    bounds: SizeBounds

    @property
    def size_limit(self) -> int:
        """The size above which a region splits.

        While there are fewer regions than nodes, it is one node's share of the space, which at
        least one region must exceed. Afterwards it is two shares, which no region reaches as long
        as all of them grow at the same rate.
        """
        shares = 1 if self.regions < self.nodes else 2
        limit = shares * self.size // self.nodes
        return min(max(self.bounds.lowest, limit), self.bounds.highest)

    @property
    def has_too_many_regions(self) -> bool:
        return self.bounds.is_automatic and self.regions > REGIONS_PER_NODE_MAX * self.nodes

    def allows_merge(self, merged_size: int) -> bool:
        """Return whether a region of this size would be far enough from splitting again."""
        return merged_size <= MERGED_SHARE_MAX * self.size_limit
