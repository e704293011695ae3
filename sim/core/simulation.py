"""One simulation run, determined entirely by its seed."""

from collections import Counter
from random import Random

from ..swarm import Swarm, draw
from ..timeline import Timeline
from ..transcript import TICK, Transcript
from .clients import Clients
from .cluster import SimulatedCluster
from .healing import Healing
from .nemesis import Nemesis


class Simulation:
    """A simulated Raft cluster, with its clients and its fault injector (the nemesis)."""

    def __init__(self, seed: int, transcript: Transcript) -> None:
        random = Random(seed)
        self.seed = seed
        self.swarm = draw(random)
        self.timeline = Timeline(random, self.swarm, transcript)
        self.timeline.note(0, "configuration", self.swarm)
        self.cluster = SimulatedCluster(self.timeline)
        self.clients = Clients(self.cluster)
        self.nemesis = Nemesis(self.cluster)

    def run(self) -> Counter[str]:
        """Run with faults, then heal and check liveness.

        Returns:
            How often each kind of event occurred.

        Raises:
            AssertionError: An invariant was violated.
        """
        self.clients.start()
        self.nemesis.start()
        self.timeline.run(self.swarm.fault_ticks * TICK)
        self.nemesis.stop()
        self.clients.stop()
        self.cluster.heal()
        Healing(self.cluster, self.clients, settling_time(self.swarm)).run()
        self.timeline.stats["ticks"] += self.timeline.now // TICK
        return self.timeline.stats


def settling_time(swarm: Swarm) -> int:
    """Return how long to wait, after faults stop, for delayed messages and transfers to end."""
    latest = swarm.delay_units + swarm.delay_spread_units
    slowest = latest * 10 if swarm.straggler else latest
    return slowest + swarm.config.transfer_ticks_max * TICK
