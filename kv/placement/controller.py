"""Decides which regions to place, repair, split, merge, move and drop.

The controller runs on the leader of the system region, which stores the catalog of all regions.
Each run turns that catalog and the nodes' status reports into a read-only view, from which
`make_plan` derives commands that change the catalog.

The reports are not replicated. A new leader starts without any and restarts all timers, so a
failover can delay a decision but never hasten it. Each command carries the version (`generation`)
of the catalog record that it was based on, and has no effect if that record has since changed.
"""

from typing import NamedTuple

from ...messages.region_waits import Waits
from ...messages.regions import RegionState, StoreStatus
from ..commands.command import Command
from . import balance_policy, change_policy, repair_policy, size_policy
from .capacity import Capacity
from .observer import Observer
from .settings import PlacementSettings
from .view import Cluster, View

CHANGES_PER_STORE_MAX = 2
"""How many repairs a store receives at once, and how many copies keep it from starting a split."""


class Plan(NamedTuple):
    """The commands of one run, and what the log and the metrics need to explain them."""

    commands: list[Command]
    merging: set[int]  # the regions that should merge
    without_room: dict[int, set[int]]  # by node, the regions that it has no room to copy
    waits: Waits


def make_plan(view: View) -> Plan:
    """Run the policies in order of priority. Each gets the capacity that the earlier ones left."""
    capacity = Capacity(view)

    # 1. Continue what has begun, and repair. Current keys matter more than history.
    #    Only other repairs count toward a repair's limit.
    required: list[Command] = []
    untouched = []
    for region in sorted(view.regions.values(), key=lambda each: each.state is RegionState.SEALED):
        commands = change_policy.advance(view, region, capacity)
        if not commands:
            commands = repair_policy.repair(view, region, capacity, CHANGES_PER_STORE_MAX)
        if not commands:
            untouched.append(region)
        required += commands

    # 2. Merge, and then split, on nodes that neither send nor receive a repair.
    pairs = size_policy.pairs_to_merge(view, capacity)
    optional = size_policy.merge(view, pairs, capacity, copies_max=CHANGES_PER_STORE_MAX)
    optional += size_policy.split(view, untouched, capacity, copies_max=CHANGES_PER_STORE_MAX)

    # 3. If there is nothing else to start, balance. A replica moves only while no repair is
    #    running, and only to a store without copies.
    merging = {region.id for pair in pairs for region in pair}
    if not required and not optional:
        optional = balance_policy.rebalance(view, merging, capacity, copies_max=1)

    quotas = size_policy.check_quotas(view)
    return Plan(
        [*required, *quotas, *optional], merging, dict(capacity.without_room), capacity.waits
    )


class Controller:
    """Decides when to split regions, replace failed replicas and rebalance them across nodes."""

    def __init__(self, settings: PlacementSettings) -> None:
        self.settings = settings
        self.statuses: dict[int, tuple[StoreStatus, int]] = {}  # by store, with the arrival time
        self._observer = Observer()
        self.plan = Plan(commands=[], merging=set(), without_room={}, waits={})  # the latest one

    def on_report(self, store: int, status: StoreStatus, now_ms: int) -> bool:
        """Record a store's report, and return whether it changed enough to run `decide` now."""
        earlier = self.statuses.get(store)
        self.statuses[store] = status, now_ms
        return earlier is None or _milestones(earlier[0]) != _milestones(status)

    def decide(self, cluster: Cluster, now_ms: int) -> list[Command]:
        """Return the catalog commands to propose. Call this again once they have been applied."""
        self.statuses = {key: each for key, each in self.statuses.items() if key in cluster.servers}
        self.plan = make_plan(self._observer.observe(cluster, self.settings, self.statuses, now_ms))
        return self.plan.commands


def _milestones(status: StoreStatus) -> list[tuple[object, ...]]:
    return [(each.peer, each.flags, each.generation, each.removed) for each in status.peers]
