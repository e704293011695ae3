"""One simulation of whole nodes and their clerks, determined entirely by its seed."""

from collections import Counter
from random import Random

from ..invariants.calls import ClientCalls
from ..invariants.region import RegionInvariants
from ..timeline import Timeline
from ..transcript import TICK, Transcript
from .clerks import Workload
from .cluster import NodeCluster
from .healing import NodeHealing
from .impatient import ImpatientClerk
from .limits import lowered_limits
from .liveness import check_liveness, for_liveness
from .nemesis import NodeNemesis
from .operator import Operator
from .page_cache import has_cold_data
from .swarm import draw_nodes
from .watchers import SimulatedWatcher

BOOTSTRAP_TICKS_MAX = 300
"""How long to wait for the bootstrap to finish before the timed fault phase begins anyway."""

WATCHERS = 2


class NodeSimulation:
    """Simulates whole nodes, with clients, watchers, an operator and fault injection.

    With `liveness`, the run ends with lasting faults instead of healing.
    """

    def __init__(self, seed: int, transcript: Transcript, *, liveness: bool = False) -> None:
        random = Random(seed)
        self.seed = seed
        self.swarm, self.plan = draw_nodes(random)
        if liveness:
            self.swarm, self.plan = for_liveness(self.swarm, self.plan)
        self.liveness = liveness
        self.plan = self.plan._replace(has_cold_data=has_cold_data(seed))
        self.timeline = Timeline(random, self.swarm, transcript)
        self.timeline.note(0, "configuration", self.swarm)
        self.timeline.note(0, "node configuration", self.plan)
        self._keys = keys = [b"key%d" % number for number in range(self.plan.keys)]
        calls = ClientCalls(self.timeline.stats, has_duplicates=self.plan.duplicate > 0)
        self.invariants = RegionInvariants(keys, calls, self.timeline.stats)
        self.cluster = cluster = NodeCluster(
            self.timeline, self.plan, self.invariants, is_upgraded=liveness
        )
        self.workload = workload = Workload(cluster.env, calls, keys)
        self.operator = Operator(cluster, lambda command: workload.pick().call(command))
        self.nemesis = NodeNemesis(cluster, workload.clerks, self.operator)
        watchers = [SimulatedWatcher(self.timeline, workload, keys) for _ in range(WATCHERS)]
        self.healing = NodeHealing(cluster, workload, watchers, self.operator, keys)
        self._impatient = None
        if liveness:
            number = workload.watch_clerk.number + 1
            self._impatient = ImpatientClerk(cluster.env, calls, keys, number)

    def run(self) -> Counter[str]:
        """Run with faults and then without, and return the event counts.

        Raises:
            AssertionError: An invariant was violated.
        """
        with lowered_limits(tiny=self.plan.tiny_limits):
            return self._run()

    def _run(self) -> Counter[str]:
        self.workload.start()
        self.nemesis.start()
        for _ in range(BOOTSTRAP_TICKS_MAX):
            if self.cluster.roster.is_bootstrapped():
                break
            self.timeline.run(TICK)
        self.timeline.run(self.swarm.fault_ticks * TICK)
        self.nemesis.stop()
        self.operator.stop()
        self.workload.stop()
        if self._impatient:
            check_liveness(self.cluster, self.workload, self._impatient, self._keys)
        else:
            self.cluster.heal()
            self.healing.run()
        self.timeline.stats["ticks"] += self.timeline.now // TICK
        return self.timeline.stats
