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
from .leader_ranking import LeaderRanking

PERIOD_TICKS = 50
"""The length of a period. Only the longest duration of each period is kept."""

PERIODS = 30
"""For how many periods measurements are kept, which is 15 s in production."""

ELECTION_STEPS = 5
"""An election has this many steps. A delay is negligible if they still fit into its timeout."""

LASTING_PERIODS = 3
"""A delay counts once it has occurred in this many periods. One outage is not slowness."""

HEALTHY_PING_PERIODS = 4
"""How rarely a node pings while it has a leader, has seen no delay, and ranks like the others."""

HANDOVER_PAUSES = 4
"""A write or a ping passes between threads, so a starved node adds up to this many pauses to it."""

FAILED_TERMS = 3
"""After this many terms without an entry, the fastest voters are presumed to withhold their votes.

The timeouts then allow for all that respond.
"""


class Samples:
    """The longest duration in each of the recent periods, in ticks."""

    def __init__(self) -> None:
        self._peaks = deque([0] * PERIODS, maxlen=PERIODS)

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
    write: int = 0  # how many ticks its log writes take
    pause: int = 0  # how many ticks late it wakes up
    replied_at: int = 0  # the tick at which it last answered a ping


class Latency(NamedTuple):
    """How many ticks another node takes to receive an entry, write it and respond."""

    round_trip: int  # including the pauses of both nodes
    write: int


class DelayMonitor:
    """One node's measurements, from which it derives the `Delays` of each of its Raft groups.

    Args:
        system: The system region's Raft core.
    """

    def __init__(self, system: Raft) -> None:
        self._system = system
        self._negligible = system.config.election_ticks_min // ELECTION_STEPS
        self._now = 0
        self._writes = Samples()
        self._pauses = Samples()
        self._all_pauses = Samples()  # including those that are negligible on their own
        self._last_write = 0
        self._neighbors: dict[int, Neighbor] = {}  # by node
        self._is_slow = False  # some measurement is not negligible
        self.is_outdated = False  # `update` has work to do
        self.ranking = LeaderRanking(system)

    def tick(
        self, now: int, servers: Mapping[int, int], *, has_space: bool, is_stalled: bool
    ) -> list[Ping]:
        """Start a new period, and return the pings to send. `servers` maps nodes to server IDs."""
        self._now = now
        self._neighbors = {node: each for node, each in self._neighbors.items() if node in servers}
        was_slow = self._is_slow
        self._forget_oldest_period()
        responsive = self._latencies().keys()
        is_uneven = self.ranking.update(responsive, has_space=has_space, is_stalled=is_stalled)
        if was_slow or is_uneven:
            self.is_outdated = True
        is_healthy = self._system.leader_id and not self._is_slow and not is_uneven
        if is_healthy and now % (HEALTHY_PING_PERIODS * PERIOD_TICKS) != 0:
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
        if ticks > 0:
            self._all_pauses.add(ticks)
            self._record(self._pauses, ticks)

    def on_ping(self, ping: Ping, now: int) -> list[Ping]:
        """Record a member's figures, and return the reply if it asks for one."""
        self.ranking.on_ping(ping)
        node = node_of(ping.source)
        before = self._neighbors.get(node) or Neighbor(Samples())
        after = before._replace(write=ping.write_ticks, pause=ping.pause_ticks)
        if after != before:
            self.is_outdated = True
        if ping.is_reply:
            self._record(after.round_trips, now - ping.sent_at)
            after = after._replace(replied_at=now)
        self._neighbors[node] = after
        return [] if ping.is_reply else [self._ping(ping.source, ping.sent_at, is_reply=True)]

    def update(self, rafts: list[Raft]) -> list[Delays]:
        """Return the current `Delays` of each Raft group."""
        self.is_outdated = False
        latencies = self._latencies()
        return [self._delays(raft, latencies) for raft in rafts]

    def slower_nodes(self, delays: Delays) -> set[int]:
        """Return the nodes that should not lead a group, for their much slower disks or links."""
        timeout = self._system.config.election_ticks_min
        write_max = max(MARGIN * self._write, timeout)
        round_trip_max = max(MARGIN * delays.round_trip, timeout // MARGIN)
        return {
            node
            for node, each in self._neighbors.items()
            if each.write > write_max or each.round_trips.lasting > round_trip_max
        }

    def counters(self, tick_ms: int) -> CounterList:
        """Return this node's lasting delays in milliseconds, for the operator.

        A delay is reported as 0 unless it alone would endanger an election at configured timeouts.
        """
        pause = self._all_pauses.lasting
        write = self._writes.lasting
        # A pause also lengthens writes and round trips, but it is reported only as a slow CPU.
        disk = write if write > HANDOVER_PAUSES * pause else 0
        network = 0
        for neighbor in self._neighbors.values():
            round_trip = neighbor.round_trips.lasting
            pauses = pause + neighbor.pause
            if round_trip > HANDOVER_PAUSES * pauses:
                network = max(network, round_trip - pauses)
        threshold = self._system.config.election_ticks_min // MARGIN

        def reported_ms(ticks: int) -> int:
            return ticks * tick_ms if ticks >= threshold else 0

        return (
            ("slow_disk_ms", reported_ms(disk)),
            ("slow_cpu_ms", reported_ms(pause)),
            ("slow_network_ms", reported_ms(network)),
        )

    @property
    def _write(self) -> int:
        # The last write counts at once. Otherwise several elections would have to fail first.
        return max(self._last_write, self._writes.lasting)

    def _forget_oldest_period(self) -> None:
        neighbors = self._neighbors.values()
        measurements = [self._writes, self._pauses]
        measurements += [each.round_trips for each in neighbors]
        for samples in measurements:
            samples.next_period()
        self._all_pauses.next_period()
        if not self._writes:
            self._last_write = 0
        self._is_slow = any(measurements) or any(each.write or each.pause for each in neighbors)

    def _record(self, samples: Samples, ticks: int) -> int:
        """Add a duration to `samples` and return it, or return 0 if it is negligible."""
        if ticks <= self._negligible:
            return 0
        samples.add(ticks)
        self._is_slow = True
        return ticks

    def _ping(self, server: int, sent_at: int, *, is_reply: bool) -> Ping:
        condition = self.ranking.own
        return Ping(
            group=SYSTEM_REGION,
            source=self._system.server_id,
            target=server,
            is_reply=is_reply,
            sent_at=sent_at,
            write_ticks=self._write,
            pause_ticks=self._pauses.lasting,
            with_space=condition.with_space,
            reaches_system=condition.reaches_system,
            writers=condition.writers,
        )

    def _latencies(self) -> dict[int, Latency]:
        """Return the latency of each node that responds."""
        own_pause = self._pauses.lasting
        latencies = {}
        for node, neighbor in self._neighbors.items():
            # Pings are too rare to coincide with every pause, so the pauses are added.
            round_trip = neighbor.round_trips.lasting + neighbor.pause + own_pause
            silence_max = HEALTHY_PING_PERIODS * PERIOD_TICKS + MARGIN * round_trip
            if self._now - neighbor.replied_at <= silence_max:
                latencies[node] = Latency(round_trip, neighbor.write)
        return latencies

    def _delays(self, raft: Raft, latencies: Mapping[int, Latency]) -> Delays:
        """Return the delays of the fastest quorum, so that a slow minority slows nobody down.

        The round trip also covers the leader, even if it is not part of that quorum.
        """
        quorum = self._fastest_quorum(raft, raft.membership.voters, latencies)
        quorum += self._fastest_quorum(raft, raft.membership.outgoing, latencies)
        leader = latencies.get(node_of(raft.leader_id))
        to_leader = leader.round_trip if leader else self._pauses.lasting
        to_quorum = max((each.round_trip for each in quorum), default=0)
        delays = Delays(
            round_trip=max(to_leader, to_quorum),
            own_write=self._write,
            quorum_write=max((each.write for each in quorum), default=0),
        )
        return delays if any(delays) else NO_DELAYS

    def _fastest_quorum(
        self, raft: Raft, voters: tuple[int, ...], latencies: Mapping[int, Latency]
    ) -> list[Latency]:
        """Return the latencies of the other nodes that this one needs for a majority of voters."""
        if not voters:
            return []
        if raft.current_term - raft.log.last_term >= FAILED_TERMS:
            needed = len(voters)
        elif raft.server_id in voters:
            needed = majority(voters) - 1
        else:
            needed = majority(voters)

        def slowness(node: int) -> tuple[bool, int, int]:
            # A node with a stalled disk answers pings at once, but not a new term's messages.
            is_stalled = node not in self.ranking.own.writers
            round_trip, write = latencies[node]
            return is_stalled, round_trip + write, round_trip

        responsive = [node for node in map(node_of, voters) if node in latencies]
        responsive.sort(key=slowness)
        return [latencies[node] for node in responsive[:needed]]
