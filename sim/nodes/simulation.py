"""One simulation of whole nodes and their clerks, determined entirely by its seed."""

from collections import Counter
from contextlib import nullcontext
from random import Random

from ...messages.peer import SYSTEM_REGION
from ..timeline import Timeline
from ..transcript import TICK, Transcript
from .clerks import Workload
from .cluster import NodeCluster
from .healing import NodeHealing
from .limits import tiny_limits
from .nemesis import NodeNemesis
from .operator import Operator
from .swarm import draw_nodes
from .watchers import SimulatedWatcher

BOOTSTRAP_TICKS_MAX = 300
"""How long to wait for the bootstrap to finish before the timed fault phase begins anyway."""

WATCHERS_PER_REGION = 2


class NodeSimulation:
    """Simulates whole nodes, with clients, watchers, an operator and fault injection."""

    def __init__(self, seed: int, transcript: Transcript) -> None:
        random = Random(seed)
        self.seed = seed
        self.swarm, self.plan = draw_nodes(random)
        self.timeline = Timeline(random, self.swarm, transcript)
        self.timeline.note(0, "configuration", self.swarm)
        self.timeline.note(0, "node configuration", self.plan)
        keys = [b"key%d" % number for number in range(self.plan.keys)]
        self.cluster = NodeCluster(self.timeline, self.plan, keys)
        env = self.cluster.env
        self.workloads = {region: Workload(env, region, keys) for region in self.plan.regions}
        self.operator = Operator(self.cluster, self.workloads[SYSTEM_REGION])
        self.nemesis = NodeNemesis(self.cluster, list(self.workloads.values()), self.operator)
        watchers = [
            SimulatedWatcher(self.timeline, workload, keys)
            for workload in self.workloads.values()
            for _ in range(WATCHERS_PER_REGION)
        ]
        self.healing = NodeHealing(self.cluster, self.workloads, watchers, self.operator, keys)

    def run(self) -> Counter[str]:
        """Run with faults and then without, and return the event counts.

        Raises:
            AssertionError: An invariant was violated.
        """
        with tiny_limits() if self.plan.tiny_limits else nullcontext():
            return self._run()

    def _run(self) -> Counter[str]:
        self.timeline.stats["seeds with two regions"] += len(self.plan.regions) > 1
        for workload in self.workloads.values():
            workload.start()
        self.nemesis.start()
        for _ in range(BOOTSTRAP_TICKS_MAX):
            if self.cluster.roster.is_bootstrapped():
                break
            self.timeline.run(TICK)
        self.timeline.run(self.swarm.fault_ticks * TICK)
        self.nemesis.stop()
        self.operator.stop()
        for workload in self.workloads.values():
            workload.stop()
        self.cluster.heal()
        self.healing.run()
        self.timeline.stats["ticks"] += self.timeline.now // TICK
        return self.timeline.stats
