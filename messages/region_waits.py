"""Why a region that is due to split, merge or be repaired has not begun.

The reasons depend on the controller's timers, so only the leader of the system region knows them.
It reports them in a `HealthResponse`.
"""

from collections.abc import Mapping
from enum import Enum
from typing import Literal, NamedTuple

Change = Literal["split", "merge", "repair"]


class Wait(Enum):
    """Why a change does not begin now. The name is sent to clients, and the value is shown."""

    # Splits
    NO_SPLIT_KEY = "no key divides its data or its load"
    SMALL_ENOUGH = "no key divides its load, and it is too small to split by size"
    NO_NODE_TO_SHARE_LOAD = "balancing cannot give half of its load to another node"

    # Merges
    NEIGHBOR_CHANGING = "its neighbor must finish another split or merge first"
    PLACED_BY_HAND = "it or its neighbor was recently moved or transferred by hand"

    # Splits and merges
    UNHEALTHY_OR_CHANGING = "a replica that it needs is down, moving or being repaired"
    NODE_DOWN = "a node that has replicas is down"
    RESTORE_RUNNING = "a restore is running"
    SPACE_SIZE_UNKNOWN = "a region of its space has no leader"
    TRANSACTION_STUCK = "a transaction is waiting for another region"
    OTHER_COPIES = "its nodes are busy copying other regions"

    # Repairs
    NOT_TIMED_OUT = "a node is down, but not yet for regions.store_timeout_ms"
    NO_LEADER = "it has no leader"
    REPORTS_MISSING = "the cluster's new leader has not heard from every node yet"
    SPLIT_OR_MERGE_RUNNING = "its split or merge must finish first"
    NO_SPARE_NODE = "no other node is available for a new replica"

    # All changes
    REPAIR_RUNNING = "a node that it needs is busy with repairs"
    NO_DISK_SPACE = "a node lacks the disk space for the copy"
    TOO_MANY_PEERS = "a node has too many replicas"


Waits = Mapping[tuple[int, Change], Wait]
"""The changes that wait, by region ID and kind."""


class ReportedWait(NamedTuple):
    """A change that waits, as a client sees it. A newer node may report other words."""

    region: int
    change: str
    reason: str  # the name of a `Wait`, in lowercase

    @property
    def explanation(self) -> str:
        """The reason as a clause, such as "a restore is running"."""
        known = Wait.__members__.get(self.reason.upper())
        return known.value if known else self.reason.replace("_", " ")
