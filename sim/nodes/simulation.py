"""One simulated world of whole nodes and their clerks, drawn from one seed and nothing else."""

from collections import Counter
from random import Random

from ..core.simulation import settling_time
from ..members import Operator
from ..timeline import Timeline
from ..transcript import TICK, Transcript
from ..watchers import SimulatedWatcher
from .clerks import SimulatedClerks
from .healing import NodeHealing
from .nemesis import NodeNemesis
from .nodes import Nodes
from .swarm import draw_nodes

FOUNDING_TICKS_MAX = 300
"""The usual time of faults starts when the founding has ended, or after this many ticks."""


class NodeSimulation:
    """The nodes, their clerks, and the nemesis that causes faults."""

    def __init__(self, seed: int, transcript: Transcript) -> None:
        random = Random(seed)
        self.seed = seed
        self.swarm, self.plan = draw_nodes(random)
        self.timeline = Timeline(random, self.swarm, transcript)
        self.timeline.note(0, "configuration", self.swarm)
        self.timeline.note(0, "its nodes and clerks are", self.plan)
        keys = [b"key%d" % number for number in range(self.plan.keys)]
        self.cluster = Nodes(self.timeline, self.plan, keys)
        self.clerks = SimulatedClerks(self.cluster.shared, self.cluster.calls, keys)
        self.operator = Operator(self.cluster, self.clerks)
        self.nemesis = NodeNemesis(self.cluster, self.clerks, self.operator)
        settling_units = settling_time(self.swarm)
        watchers = [SimulatedWatcher(self.cluster, self.clerks.of_watchers, keys) for _ in range(2)]
        self.healing = NodeHealing(self.cluster, self.clerks, watchers, keys, settling_units)

    def run(self) -> Counter[str]:
        """Run with faults, then without, and count what happened; a broken law raises."""
        self.clerks.start()
        self.nemesis.start()
        for _ in range(FOUNDING_TICKS_MAX):
            if self.cluster.waiting.is_settled():
                break
            self.timeline.run(TICK)
        self.timeline.run(self.swarm.fault_ticks * TICK)
        self.nemesis.stop()
        self.operator.stop()
        self.clerks.stop()
        self.cluster.heal()
        self.healing.run(self.operator)
        self.timeline.stats["ticks"] += self.timeline.now // TICK
        return self.timeline.stats
