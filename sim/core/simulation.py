"""One simulated world, drawn from one seed and nothing else."""

from collections import Counter
from random import Random

from ..swarm import Swarm, draw
from ..timeline import Timeline
from ..transcript import TICK, Transcript
from .clients import Clients
from .cluster import SimulatedCluster
from .healing import Healing
from .nemesis import Nemesis


class World:
    """A cluster, its users and its nemesis."""

    def __init__(self, seed: int, transcript: Transcript) -> None:
        random = Random(seed)
        self.seed = seed
        self.swarm = draw(random)
        self.timeline = Timeline(random, self.swarm, transcript)
        self.timeline.note(0, "the world is", self.swarm)
        self.cluster = SimulatedCluster(self.timeline)
        self.clients = Clients(self.cluster)
        self.nemesis = Nemesis(self.cluster)

    def run(self) -> Counter[str]:
        """Run with faults, then without, and return the counts of events; a broken law raises."""
        self.clients.start()
        self.nemesis.start()
        self.timeline.run(self.swarm.fault_ticks * TICK)
        self.nemesis.stop()
        self.clients.stop()
        self.cluster.heal()
        Healing(self.cluster, self.clients, settling(self.swarm)).run()
        self.timeline.facts["ticks"] += self.timeline.now // TICK
        return self.timeline.facts


def settling(swarm: Swarm) -> int:
    """How long after the faults a late message or an old transfer may still have effects."""
    latest = swarm.delay_units + swarm.delay_spread_units
    slowest = latest * 10 if swarm.straggler else latest
    return slowest + swarm.config.transfer_ticks_max * TICK
