"""Injects faults at random times, and ends each after a random duration."""

from collections.abc import Callable

from ...raft import core
from ..network import Link
from ..swarm import units_until
from ..transcript import TICK
from .cluster import SimulatedCluster
from .server import SimulatedServer


class Nemesis:
    """The fault injector: crashes, pauses and partitions the simulated servers at random.

    The random seed determines which kinds of fault are enabled.
    """

    def __init__(self, cluster: SimulatedCluster) -> None:
        self._cluster = cluster
        self._timeline = cluster.timeline
        self._random = cluster.timeline.random
        self._stopped = False
        self._isolated_until = 0
        self._faults: dict[str, Callable[[], None]] = {
            "crash": self._crash,
            "crash_all": self._crash_all,
            "pause": self._pause,
            "partition_link": self._partition_link,
            "partition_one_way": self._partition_one_way,
            "partition": self._partition,
            "isolate_leader": self._isolate_leader,
            "depose": self._depose,
            "stall_disk": self._stall_disk,
            "clock": self._clock,
            "abort_snapshot": self._abort_snapshot,
            "unreachable": self._unreachable,
        }

    def start(self) -> None:
        for kind in self._timeline.swarm.faults:
            self._timeline.after(self._until_next(kind), self._inject, kind)

    def stop(self) -> None:
        """Stop injecting faults. Those already in progress continue."""
        self._stopped = True

    def _inject(self, kind: str) -> None:
        if self._stopped:
            return
        if self._cluster.running():
            self._faults[kind]()
            self._timeline.stats[f"faults: {kind}"] += 1
        self._timeline.after(self._until_next(kind), self._inject, kind)

    def _until_next(self, kind: str) -> int:
        return units_until(self._random, self._timeline.swarm.faults[kind])

    def _fault_duration(self) -> int:
        """Return a random fault duration, in simulated time units.

        The mean of the distribution is itself chosen at random, from 2 to 50 ticks.
        """
        return units_until(self._random, self._random.choice((2, 10, 20, 50)))

    def _crash(self) -> None:
        """Crash a random server, now or just before one of its next 12 sends and disk writes."""
        victim = self._cluster.pick(leader=self._random.random() < 0.4)
        if self._random.random() < 0.4:
            victim.crash()
        else:
            victim.crash_after(self._random.randint(1, 12))

    def _crash_all(self) -> None:
        for server in self._cluster.running():
            server.crash()

    def _pause(self) -> None:
        victim = self._cluster.pick(leader=self._random.random() < 0.4)
        victim.pause(in_turn=self._random.random() < 0.5)
        self._timeline.after(self._fault_duration(), lambda _: victim.resume())

    def _partition_link(self) -> None:
        one, other = self._pair()
        self._drop_links([(one, other), (other, one)], self._fault_duration())

    def _partition_one_way(self) -> None:
        self._drop_links([self._pair()], self._fault_duration())

    def _partition(self) -> None:
        ids = list(self._cluster.disks)
        self._random.shuffle(ids)
        size = self._random.randint(1, len(ids) - 1)
        self._separate(ids[:size], ids[size:], self._fault_duration())

    def _isolate_leader(self) -> None:
        """Partition the leader from the other servers for about two election timeouts.

        This tests that the old leader serves no lease reads once a new leader is elected.
        """
        if self._isolated_until > self._timeline.now:
            return
        victim = self._cluster.pick(leader=True)
        others = [other for other in self._cluster.disks if other != victim.server_id]
        units = 2 * TICK * self._random.randint(*self._timeline.swarm.config[:2])
        self._isolated_until = self._timeline.now + units
        extra_fault = self._random.choice(
            (None, None, self._hand_over, self._skew_clocks, self._restart_others)
        )
        if extra_fault:
            extra_fault(victim)
        self._separate([victim.server_id], others, units)

    def _hand_over(self, victim: SimulatedServer) -> None:
        """Make `victim`, a leader that is about to be partitioned, start a leadership transfer."""
        victim.call(core.transfer_leader, self._random.choice(sorted(self._cluster.disks)))
        victim.run_turn()

    def _skew_clocks(self, victim: SimulatedServer) -> None:
        """Slow down the clock of `victim` and speed up all others, by the maximum allowed drift."""
        percent = self._timeline.swarm.clock_percent
        for server in self._cluster.running():
            skew = percent if server is victim else -percent
            self._cluster.set_clock(server, TICK * (100 + skew) // 100)

    def _restart_others(self, victim: SimulatedServer) -> None:
        """Crash every server except the leader, to test lease reads across restarts.

        A restarted server does not remember the leader, but must not vote while that leader's lease
        is valid.
        """
        for server in self._cluster.running():
            if server is not victim:
                server.crash()

    def _depose(self) -> None:
        """Isolate the leader, then crash its successor at the moment the partition heals.

        The two leaders' logs diverge, and the old leader's outdated log may be the longer one.
        """
        victim = self._cluster.pick(leader=True)
        others = [other for other in self._cluster.disks if other != victim.server_id]
        links = [(victim.server_id, other) for other in others]
        dropped = self._cluster.network.partition(links + [(other, one) for one, other in links])
        self._timeline.note(victim.server_id, "is isolated")
        ticks = self._timeline.swarm.config.election_ticks_max * self._random.randint(1, 3)
        self._timeline.after(ticks * TICK, self._rejoin, (dropped, victim))

    def _rejoin(self, isolated: tuple[frozenset[Link], SimulatedServer]) -> None:
        dropped, victim = isolated
        self._heal(dropped)
        leaders = [server for server in self._cluster.running() if server.is_leader]
        for server in leaders if not self._stopped else ():
            if server is not victim:
                server.crash()

    def _separate(self, side: list[int], other_side: list[int], units: int) -> None:
        links = [(one, other) for one in side for other in other_side]
        back = [(other, one) for one, other in links]
        self._drop_links(self._random.choice((links + back, links + back, links, back)), units)

    def _drop_links(self, links: list[Link], units: int) -> None:
        self._timeline.note(0, "partitioned:", links)
        dropped = self._cluster.network.partition(links)
        self._timeline.after(units, self._heal, dropped)

    def _heal(self, dropped: frozenset[Link]) -> None:
        self._timeline.note(0, "healed:", sorted(dropped))
        self._cluster.network.heal(dropped)

    def _stall_disk(self) -> None:
        victim = self._cluster.pick(leader=self._random.random() < 0.4)
        self._timeline.note(victim.server_id, "disk stalls")
        victim.writer.stalled_until = self._timeline.now + self._fault_duration()

    def _clock(self) -> None:
        self._cluster.set_clock(self._cluster.pick(), self._cluster.draw_clock())

    def _abort_snapshot(self) -> None:
        self._cluster.pick(leader=self._random.random() < 0.5).abort_snapshots()

    def _unreachable(self) -> None:
        self._cluster.report_unreachable()

    def _pair(self) -> tuple[int, int]:
        one, other = self._random.sample(sorted(self._cluster.disks), 2)
        return one, other
