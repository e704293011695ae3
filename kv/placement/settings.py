"""The thresholds that govern splitting, merging, repair and balancing."""

from typing import Literal, NamedTuple

LOAD_MAX_DEFAULT = 5_000


class PlacementSettings(NamedTuple):
    """The settings for splitting regions and placing their replicas on nodes."""

    region_bytes_max: int | Literal["auto"] = "auto"  # see sizing.py
    region_load_max: int = LOAD_MAX_DEFAULT  # operations per second; 0 disables splitting by load
    store_timeout_ms: int = 600_000  # the replicas of a store that is silent this long are replaced
    balance: bool = True
    merge_idle_ms: int = 120_000  # how long a reason to merge must last; 0 disables merges
    report_ms: int = 1_000  # all other intervals are multiples of this one
    operator_hold_ms: int = 600_000  # how long balancing skips a region after a manual move
    peer_overhead_bytes: int = 2**20  # added to each replica's size, so that empty ones spread too
    early_split_bytes: int = 32 * 2**20  # the lowest that an automatic size limit gets

    @property
    def full_load(self) -> int:
        """The load by which regions count as busy or idle, even if none is split for its load."""
        return self.region_load_max or LOAD_MAX_DEFAULT

    def weight(self, region_size: int) -> int:
        """Return how much one replica of a region adds to its store's size."""
        return region_size + self.peer_overhead_bytes
