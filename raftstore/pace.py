"""Measures how slow the nodes and the links between them are, for raft/timeouts.py.

Each node times its own log writes and how late it wakes up. It pings the others, which gives the
round trip and tells them its own figures. Only what completes is measured, so a partition or a
crashed node does not look like slowness.
"""

from collections import deque
from collections.abc import Mapping
from typing import NamedTuple

from ..messages.client import CounterList
from ..messages.hello import node_of
from ..messages.peer import SYSTEM_REGION, Ping
from ..raft.state.quorum import majority
from ..raft.state.record import NO_DELAYS, Delays, Raft
from ..raft.timeouts import MARGIN
from .fitness import Fitness

PERIOD_TICKS, PERIODS = 50, 30
"""Measurements are kept for PERIODS periods of PERIOD_TICKS each, 15 s in production."""

LASTING_PERIODS = 3
"""A delay counts once it has occurred in this many periods. One outage is not slowness."""

HEALTHY_PING_PERIODS = 4
"""How rarely a node pings while it has a leader, has seen no delay, and is as fit as the others."""

WRITE_PAUSES = 4
"""A write passes between threads, so on a starved node it takes up to this many pauses anyway."""

FAILED_TERMS = 3
"""After this many terms without an entry, the fastest voters are presumed to withhold their votes.

The timeouts then allow for all that respond.
"""


class Samples:
    """The longest duration in each of the recent periods, in ticks."""

    def __init__(self) -> None:
        self._peaks = deque([0] * PERIODS, PERIODS)

    def __bool__(self) -> bool:
        return any(self._peaks)

    @property
    def lasting(self) -> int:
        """The longest duration that was reached in `LASTING_PERIODS` periods."""
        return sorted(self._peaks)[-LASTING_PERIODS]

    def add(self, ticks: int) -> None:
        self._peaks[-1] = max(self._peaks[-1], ticks)

    def next_period(self) -> None:
        self._peaks.append(0)


class Neighbor(NamedTuple):
    """What is known about another node."""

    round_trips: Samples
    write: int = 0
    pause: int = 0
    replied_at: int = 0


class Pace:
    """One node's measurements, from which it derives the `Delays` of each of its Raft groups.

    Args:
        system: The system region's Raft core.
    """

    def __init__(self, system: Raft) -> None:
        self._system = system
        self._negligible = system.config.election_ticks_min // 5  # an election has five such steps
        self._now = 0
        self._writes, self._pauses = Samples(), Samples()
        self._last_write = 0
        self._neighbors: dict[int, Neighbor] = {}  # by node
        self._is_slow = False  # some measurement is not negligible
        self.is_outdated = False  # `update` has work to do
        self.fitness = Fitness(system)

    def tick(
        self, now: int, servers: Mapping[int, int], *, has_space: bool, is_stalled: bool
    ) -> list[Ping]:
        """Start a new period, and return the pings to send. `servers` maps nodes to server IDs."""
        self._now = now
        self._neighbors = {node: each for node, each in self._neighbors.items() if node in servers}
        neighbors = self._neighbors.values()
        windows = self._writes, self._pauses, *(each.round_trips for each in neighbors)
        for window in windows:
            window.next_period()
        if not self._writes:
            self._last_write = 0
        self.is_outdated |= self._is_slow
        is_uneven = self.fitness.update(self._links(), has_space=has_space, is_stalled=is_stalled)
        self.is_outdated |= is_uneven
        self._is_slow = any(windows) or any(each.write or each.pause for each in neighbors)
        is_healthy = self._system.leader_id and not (self._is_slow or is_uneven)
        if is_healthy and now % (HEALTHY_PING_PERIODS * PERIOD_TICKS):
            return []
        others = sorted(set(servers.values()) - {self._system.server_id})
        return [self._ping(server, now, is_reply=False) for server in others]

    def on_write(self, ticks: int) -> None:
        """Record how long a log write took."""
        if ticks > self._negligible or self._last_write:
            self._last_write = self._record(self._writes, ticks)
            self.is_outdated = True

    def on_pause(self, ticks: int) -> None:
        """Record that the node woke up this much later than it meant to."""
        self._record(self._pauses, ticks)

    def on_ping(self, ping: Ping, now: int) -> list[Ping]:
        """Record a member's figures, and return the reply if it asks for one."""
        self.fitness.on_ping(ping)
        node = node_of(ping.source)
        before = self._neighbors.get(node) or Neighbor(Samples())
        after = before._replace(write=ping.write_ticks, pause=ping.pause_ticks)
        self.is_outdated |= after != before
        if ping.is_reply:
            self._record(after.round_trips, now - ping.sent_at)
            after = after._replace(replied_at=now)
        self._neighbors[node] = after
        return [] if ping.is_reply else [self._ping(ping.source, ping.sent_at, is_reply=True)]

    def update(self, rafts: list[Raft]) -> list[Delays]:
        """Return the current `Delays` of each Raft group."""
        self.is_outdated = False
        links = self._links()
        return [self._delays(raft, links) for raft in rafts]

    def slower_nodes(self, delays: Delays) -> set[int]:
        """Return the nodes that should not lead a group, for their much slower disks or links."""
        least = self._system.config.election_ticks_min
        write, round_trip = (
            max(MARGIN * self._write, least),
            max(MARGIN * delays.round_trip, least // MARGIN),
        )
        return {
            node
            for node, each in self._neighbors.items()
            if each.write > write or each.round_trips.lasting > round_trip
        }

    def counters(self, tick_ms: int) -> CounterList:
        """Return this node's lasting delays in milliseconds, for the operator.

        A delay is reported as 0 unless it alone would endanger an election at configured timeouts.
        """
        pause, write = self._pauses.lasting, self._writes.lasting
        disk = write if write > WRITE_PAUSES * pause else 0
        on_the_wire = (
            each.round_trips.lasting - each.pause - pause for each in self._neighbors.values()
        )
        delays = {"disk": disk, "cpu": pause, "network": max([0, *on_the_wire])}
        least = self._system.config.election_ticks_min // MARGIN
        return tuple(
            (f"slow_{cause}_ms", ticks * tick_ms if ticks >= least else 0)
            for cause, ticks in delays.items()
        )

    @property
    def _write(self) -> int:
        # The last write counts at once. Otherwise several elections would have to fail first.
        return max(self._last_write, self._writes.lasting)

    def _record(self, samples: Samples, ticks: int) -> int:
        if ticks <= self._negligible:
            return 0
        samples.add(ticks)
        self._is_slow = True
        return ticks

    def _ping(self, server: int, sent_at: int, *, is_reply: bool) -> Ping:
        own = self._write, self._pauses.lasting, *self.fitness.own
        return Ping(SYSTEM_REGION, self._system.server_id, server, is_reply, sent_at, *own)

    def _links(self) -> dict[int, tuple[int, int]]:
        """Return the round trip and the write time of each node that responds."""
        links, own_pause = {}, self._pauses.lasting
        for node, (round_trips, write, pause, replied_at) in self._neighbors.items():
            # Pings are too rare to coincide with every pause.
            round_trip = round_trips.lasting + pause + own_pause
            if self._now - replied_at <= HEALTHY_PING_PERIODS * PERIOD_TICKS + MARGIN * round_trip:
                links[node] = round_trip, write
        return links

    def _delays(self, raft: Raft, links: Mapping[int, tuple[int, int]]) -> Delays:
        """Return the delays of the fastest quorum, so that a slow minority slows nobody down."""
        voters, outgoing, *_ = raft.membership
        leader = links.get(node_of(raft.leader_id), (self._pauses.lasting, 0))
        needed = [(leader[0], 0)]
        for group in filter(None, (voters, outgoing)):
            # A node with a stalled disk answers pings at once, but not a new term's messages.
            others = sorted(
                (node not in self.fitness.own.writers, sum(links[node]), links[node])
                for node in map(node_of, group)
                if node in links
            )
            count = majority(group) - (raft.server_id in group)
            if raft.current_term - raft.log.last_term >= FAILED_TERMS:
                count = len(group)
            needed += [link for *_, link in others[:count]]
        round_trip, quorum_write = map(max, zip(*needed, strict=True))
        delays = Delays(round_trip, self._write, quorum_write)
        return delays if any(delays) else NO_DELAYS
