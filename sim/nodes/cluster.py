"""Manages the nodes of one simulation: starts, restarts and upgrades them."""

from ...kv.commands import FEATURE_LEVEL
from ...messages.hello import PeerHello, node_of
from ...messages.peer import SYSTEM_REGION, PeerMessage
from ..invariants.group import SystemInvariants
from ..swarm import healed, units_until
from ..timeline import Timeline
from ..transcript import TICK
from .bootstrap import HELLO_TICKS, Roster
from .network import ClientNetwork, PeerNetwork
from .node import Environment, SimulatedNode
from .swarm import NodePlan

UPGRADED_LEVEL = FEATURE_LEVEL + 1
"""The feature level of an imaginary next version, to which the simulation upgrades the nodes."""


class NodeCluster:
    """Starts the simulated nodes, and restarts them after they crash.

    Attributes:
        servers: The nodes that run Raft, including paused ones.
    """

    def __init__(
        self,
        timeline: Timeline,
        plan: NodePlan,
        invariants: SystemInvariants,
        *,
        is_upgraded: bool = False,
    ) -> None:
        self.timeline = timeline
        self.servers: dict[int, SimulatedNode] = {}
        self.network = PeerNetwork(timeline, self._receive)
        self.client_network = ClientNetwork(timeline, plan, self.servers.get)
        self.env = Environment(
            timeline, self.network, self.client_network, invariants, self._raft_id_of
        )
        self.roster = Roster(self.env, self.servers, self._start)
        self.disks = self.roster.disks
        self._is_healed = False
        self._kept_down: tuple[int, ...] = ()
        self._clocks = {number: self.draw_clock() for number in self.disks}
        level = UPGRADED_LEVEL if is_upgraded else FEATURE_LEVEL
        self._feature_levels = dict.fromkeys(self.disks, level)
        for number in self.disks:
            self._start(number)

    def running(self) -> list[SimulatedNode]:
        """Return the nodes that are neither down nor paused."""
        return [node for node in self.servers.values() if not node.is_paused]

    def pick(self, *, leader: bool = False) -> SimulatedNode:
        """Return a random running node. If `leader` is set, prefer one that leads a region."""
        running = self.running()
        leaders = [node for node in running if node.is_leader] if leader else []
        return self.timeline.random.choice(leaders or running)

    def draw_clock(self) -> int:
        """Return a random tick length, in simulated time units, within the allowed clock drift."""
        percent = self.timeline.swarm.clock_percent
        return TICK * (100 + self.timeline.random.randint(-percent, percent)) // 100

    def set_clock(self, node: SimulatedNode, tick_units: int) -> None:
        """Change the rate of a node's clock, from its next tick on."""
        self._clocks[node.number] = tick_units
        node.set_clock(tick_units)

    def report_unreachable(self) -> None:
        """Tell a random node, preferably a leader, that its connection to a peer was lost."""
        self.pick(leader=True).lose_connection(self.timeline.random.choice(sorted(self.disks)))

    def upgrade(self, number: int) -> None:
        """Simulate a software upgrade: after its next restart, the node supports a newer format."""
        self.timeline.stats["nodes upgraded"] += self._feature_levels[number] != UPGRADED_LEVEL
        self._feature_levels[number] = UPGRADED_LEVEL

    def upgrade_now(self, number: int) -> None:
        """Upgrade a node's software, and restart the node if it is running the old version."""
        if self._feature_levels[number] != UPGRADED_LEVEL and number in self.servers:
            self.servers[number].crash()
        self.upgrade(number)

    def keep_down(self, *numbers: int) -> None:
        """Crash these nodes and keep them down. Restart those that the previous call named."""
        released = self._kept_down
        self._kept_down = numbers
        for number in numbers:
            if number in self.servers:
                self.servers[number].crash()
        for number in released:
            self._start(number)

    def heal(self) -> None:
        """End all faults, and bring every node up on the latest software version."""
        self.timeline.swarm = healed(self.timeline.swarm)
        self.timeline.note(0, "all faults end")
        self.network.heal_all()
        self.client_network.heal_all()
        for disk in self.disks.values():
            disk.free_space()
            disk.stall(until=0)
        for node in list(self.servers.values()):
            self.set_clock(node, self.draw_clock())
            node.heal()
            if self._feature_levels[node.number] != UPGRADED_LEVEL:
                node.crash()
        self._is_healed = True
        self.roster.heal()
        for number in self.disks:
            self._start(number)

    def lines(self) -> list[str]:
        """Return a description of each node's state, for failure reports."""
        alive = self.servers | self.roster.bootstrapping
        return [str(alive.get(number, f"S{number} is down")) for number in self.disks]

    def _start(self, number: int) -> None:
        disk = self.disks[number]
        is_stopped = disk.is_corrupt or number in self._kept_down
        if is_stopped or number in self.servers or not self.roster.prepare_start(number):
            return
        if self._is_healed or self.timeline.random.random() < 0.3:
            self.upgrade(number)
        clock, level = self._clocks[number], self._feature_levels[number]
        self.servers[number] = SimulatedNode(self.env, number, disk, clock, level, self._on_crash)
        self._request_join(self.servers[number])

    def _raft_id_of(self, number: int) -> int:
        return self.servers[number].raft_id if number in self.servers else 0

    def _request_join(self, node: SimulatedNode) -> None:
        if node.is_alive and not self.roster.is_voter(node.number):
            self.roster.request_join(node)
            self.timeline.after(HELLO_TICKS * TICK, self._request_join, node)

    def _on_crash(self, node: SimulatedNode) -> None:
        del self.servers[node.number]
        self.timeline.stats["crashes"] += 1
        if node.disk.needs_reset:
            self.roster.reset_disk(node.number)
        units = units_until(self.timeline.random, self.timeline.random.choice((1, 5, 15, 40)))
        self.timeline.after(units, self._start, node.number)

    def _receive(self, message: PeerMessage) -> None:
        node = self.servers.get(node_of(message.target))
        if isinstance(message, PeerHello):
            self.roster.receive(message, node)
        elif node and (message.group != SYSTEM_REGION or node.raft_id == message.target):
            node.receive(message)
