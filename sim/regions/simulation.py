"""One simulation of a sharded space, determined entirely by its seed."""

from collections import Counter
from random import Random

from ...kv.commands.command import Key, Name
from ...kv.commands.regions import SplitRegion
from ...messages.regions import Sharding
from ..invariants.keys import SPACE, KeyHistory
from ..invariants.shards import CatalogInvariants
from ..nodes.cluster import NodeCluster
from ..nodes.limits import lowered_limits
from ..nodes.page_cache import has_cold_data
from ..timeline import Timeline
from ..transcript import TICK, Transcript
from .clerks import COUNTER, LOG, OPERATOR_LOGIN, SEPARATOR, ShardClerk, Workload, shard_keys
from .healing import RegionHealing
from .liveness import RegionLiveness
from .nemesis import RegionNemesis
from .operator import RegionOperator
from .swarm import draw_for_liveness, draw_regions, draw_with_zones
from .watchers import ShardWatcher

SETUP_TICKS_MAX = 300
"""How long to wait for the space to get its replicas before the timed fault phase begins anyway."""

RECONNECT_CHANCE = 0.8
"""The chance that the clerks reconnect after the faults, which saves waiting for their timeouts."""

REST_CHANCE = 0.1
"""The chance that the cluster is left idle after the fault phase, until balancing finishes."""

DEAD_NODE_CHANCE = 0.3
"""The chance that a node stays down after the fault phase, even during a split or move."""

SEEDS_PER_ZONED_RUN = 5
"""Only every fifth seed has zones, because they need more nodes, which makes a run slower."""

OPERATOR_CLERK, WATCH_CLERK = 8, 9


class RegionSimulation:
    """Simulates nodes that hold a sharded space, with clients, an operator and fault injection.

    With `liveness`, the run ends with lasting faults instead of healing.
    """

    def __init__(self, seed: int, transcript: Transcript, *, liveness: bool = False) -> None:
        random = Random(seed)
        self.seed = seed
        self.liveness = liveness
        if liveness:
            draw = draw_for_liveness
        elif (seed + 1) % SEEDS_PER_ZONED_RUN == 0:
            draw = draw_with_zones
        else:
            draw = draw_regions
        self.swarm, self.plan, plan = draw(random)
        self.plan = self.plan._replace(has_cold_data=has_cold_data(seed))
        self.timeline = Timeline(random, self.swarm, transcript)
        for settings in self.swarm, self.plan, plan:
            self.timeline.note(0, "configuration", settings)
        shards = shard_keys(plan.shard_keys)
        keys = [shard + name for shard in shards for name in (LOG, COUNTER)]
        history = KeyHistory(keys, Sharding(SEPARATOR))
        self.invariants = invariants = CatalogInvariants(self.timeline, history)
        self.cluster = cluster = NodeCluster(self.timeline, self.plan, invariants, is_upgraded=True)
        self._has_dead_node = min(plan.replicas) >= 3 and random.random() < DEAD_NODE_CHANCE
        self.workload = Workload(cluster.env, invariants, shards)
        admin, watching = (
            ShardClerk(cluster.env, invariants, number, OPERATOR_LOGIN)
            for number in (OPERATOR_CLERK, WATCH_CLERK)
        )
        self._other_clerks = admin, watching
        self.operator = RegionOperator(cluster, invariants, admin, plan)
        self.nemesis = RegionNemesis(cluster, self.workload.clerks, self.operator)
        self.watchers = [
            ShardWatcher(invariants, self.workload, watching) for _ in range(plan.watchers)
        ]
        self.healing = RegionHealing(cluster, invariants, self.workload)

    def run(self) -> Counter[str]:
        """Run with faults and then without, and return the event counts.

        Raises:
            AssertionError: An invariant was violated.
        """
        with lowered_limits(tiny=self.plan.tiny_limits):
            return self._run()

    def set_up(self) -> None:
        """Run until the cluster has formed, and the first region has been placed."""
        for _ in range(SETUP_TICKS_MAX):
            if self.invariants.shards:
                break
            self.operator.create_space()
            self.timeline.run(TICK)

    def _split(self, key: bytes) -> None:
        """Give transactions another region from the start, because faults delay most splits."""
        admin = self._other_clerks[0]
        invariants = self.invariants
        sealed = sum(shard.is_sealed for shard in invariants.shards.values())
        for _ in range(SETUP_TICKS_MAX):
            if sum(shard.is_sealed for shard in invariants.shards.values()) > sealed:
                break
            is_split = any(record.start == key for record in invariants.records.values())
            if not (is_split or invariants.calls.pending):
                admin.call(SplitRegion(Name(SPACE), Key(key)))
            self.timeline.run(TICK)

    def _run(self) -> Counter[str]:
        self.set_up()
        shards = self.workload.shards
        if self.liveness:
            self._split(shards[-1])
        if self.liveness or self.workload.transaction_chance:
            self._split(shards[len(shards) // 2])
        self.workload.start()
        self.nemesis.start()
        self.operator.start_requests()
        for watcher in self.watchers:
            watcher.start()
        self.timeline.run(self.swarm.fault_ticks * TICK)
        self.nemesis.stop()
        self.operator.stop_requests()
        self.workload.stop()
        if self.liveness:
            RegionLiveness(self.cluster, self.invariants, self.workload, self.operator).run()
        else:
            self._heal()
        self.timeline.stats["ticks"] += self.timeline.now // TICK
        return self.timeline.stats

    def _heal(self) -> None:
        self.cluster.heal()
        if self.timeline.random.random() < RECONNECT_CHANCE:
            for clerk in (*self.workload.clerks, *self._other_clerks):
                clerk.reconnect()
        if self.timeline.random.random() < REST_CHANCE:
            self.healing.settle()
            self.healing.rest()
        if self._has_dead_node and self.cluster.running():
            self.healing.run_without_a_node(self.operator)
        if self.plan.zones:
            self.healing.run_without_a_zone()
        self.healing.run(self.watchers)
