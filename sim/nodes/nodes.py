"""All nodes of one world: which ones run, which ones are down, and the state of each."""

from collections import Counter

from ...kv.state.machine import INITIAL_FEATURE_LEVEL
from ...messages.hello import PeerHello, node_of
from ...messages.peer import PeerMessage
from ..bootstrap import ASK_TICKS, WaitingNodes, new_member_state
from ..invariants.calls import ClientCalls
from ..invariants.nodes import NodeInvariants
from ..network import Network
from ..swarm import units_until, without_faults
from ..timeline import Timeline
from ..transcript import TICK
from .client_network import ClientNetwork
from .node import SharedParts, SimulatedNode
from .swarm import NodePlan, calmed_plan
from .writers import NodeDisk


class Nodes:
    """The disks of all nodes, and the nodes that run."""

    def __init__(self, timeline: Timeline, plan: NodePlan, keys: list[bytes]) -> None:
        self.timeline = timeline
        self.stats: Counter[str] = timeline.stats
        self.calls = ClientCalls(timeline.stats, repeats=plan.duplicate > 0)
        self.invariants = NodeInvariants(keys, self.calls, timeline.stats)
        self.network = Network(timeline, self._receive)
        self.client_network = ClientNetwork(timeline, plan)
        self.servers: dict[int, SimulatedNode] = {}  # that are alive
        self._is_calm = False
        self.shared = SharedParts(
            timeline, self.network, self.client_network, self.invariants, self._is_up
        )
        voters = tuple(range(1, timeline.swarm.voters + 1))
        self.disks = {node: NodeDisk(new_member_state(timeline.random)) for node in voters}
        self.waiting = WaitingNodes(
            timeline, self.network, self.disks, self._start, plan.founding_ticks, self.invariants
        )
        self.waiting.servers = self.servers
        self._clocks = {node: self.draw_clock() for node in voters}
        self.invariants.levels = dict.fromkeys(voters, INITIAL_FEATURE_LEVEL)
        for node in voters:
            self._start(node)

    def running(self) -> list[SimulatedNode]:
        """All nodes that are neither down nor paused."""
        return [node for node in self.servers.values() if not node.is_paused]

    def pick(self, *, leader: bool = False) -> SimulatedNode:
        """A random running node; with leader, one that believes it leads, if there is any."""
        running = self.running()
        leaders = [node for node in running if node.is_leader] if leader else []
        return self.timeline.random.choice(leaders or running)

    def draw_clock(self) -> int:
        """The length of one node's tick."""
        percent = self.timeline.swarm.clock_percent
        return TICK * (100 + self.timeline.random.randint(-percent, percent)) // 100

    def set_clock(self, node: SimulatedNode, tick_units: int) -> None:
        """From its next tick on a node's clock runs at another rate."""
        node.tick_units = self._clocks[node.number] = tick_units

    def report_unreachable(self) -> None:
        """A node believes that it lost a connection."""
        self.pick(leader=True).lose_connection(self.timeline.random.choice(sorted(self.disks)))

    def heal(self) -> None:
        """End every fault: all nodes run, and their disks work."""
        self.timeline.swarm = without_faults(self.timeline.swarm)
        self.client_network.plan = calmed_plan(self.client_network.plan)
        self.timeline.note(0, "all faults end")
        self.network.mend_all()
        self.client_network.mend_all()
        for disk in self.disks.values():
            disk.state.has_space, disk.is_full, disk.stalled_until = True, False, 0
        for node in list(self.servers.values()):
            self.set_clock(node, self.draw_clock())
            node.fuse = 0
            node.resume()
            if self.invariants.levels[node.number] == INITIAL_FEATURE_LEVEL:
                node.crash()
        self._is_calm = True
        self.waiting.heal()
        for number in self.disks:
            self._start(number)

    def lines(self) -> list[str]:
        """The state of every node, one line each."""
        alive = self.servers | self.waiting.alive
        return [str(alive.get(each, f"S{each} is down")) for each in self.disks]

    def _start(self, number: object) -> None:
        assert isinstance(number, int)
        disk, clock = self.disks[number], self._clocks[number]
        if disk.is_given_up:
            return
        if number not in self.servers and self.waiting.takes_part(number):
            self._upgrade(number)
            node = SimulatedNode(self.shared, number, disk, clock, self._on_crash)
            self.servers[number] = self.client_network.nodes[number] = node
            self._ask_to_join(node)

    def _upgrade(self, number: int) -> None:
        """A node may start with a newer program, and never with an older one again."""
        if self.invariants.levels[number] == INITIAL_FEATURE_LEVEL:
            is_newer = self._is_calm or self.timeline.random.random() < 0.3
            self.invariants.levels[number] += is_newer
            self.stats["nodes upgraded"] += is_newer

    def _ask_to_join(self, node: object) -> None:
        """Again and again, until it is a member."""
        assert isinstance(node, SimulatedNode)
        if node.is_alive and not self.waiting.is_member(node.number):
            self.waiting.ask_to_join(node)
            self.timeline.after(ASK_TICKS * TICK, self._ask_to_join, node)

    def _on_crash(self, node: SimulatedNode) -> None:
        del self.servers[node.number], self.client_network.nodes[node.number]
        self.stats["crashes"] += 1
        if node.disk.is_older:
            self.waiting.set_aside(node.number)
        units = units_until(self.timeline.random, self.timeline.random.choice((1, 5, 15, 40)))
        self.timeline.after(units, self._start, node.number)

    def _is_up(self, number: int) -> bool:
        return number in self.servers

    def _receive(self, message: PeerMessage) -> None:
        node = self.servers.get(node_of(message.target))
        if isinstance(message, PeerHello):
            self.waiting.receive(message, node)
        elif node is not None and node.raft_id == message.target:
            node.receive(message)
