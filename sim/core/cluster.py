"""Manages the servers of one simulation: starts, restarts and retires them."""

from ...messages.peer import Membership, Message, Snapshot
from ...raft import core
from ..invariants.core import Invariants
from ..network import Network
from ..swarm import SERVERS_MAX, healed, units_until
from ..timeline import Timeline
from ..transcript import TICK
from .disk import SimulatedDisk
from .server import SimulatedServer


class SimulatedCluster:
    """The simulated servers, with their disks and network. Crashed servers are restarted."""

    def __init__(self, timeline: Timeline) -> None:
        swarm = timeline.swarm
        self.timeline = timeline
        self.disks: dict[int, SimulatedDisk] = {}
        voters = tuple(range(1, swarm.voters + 1))
        learners = tuple(range(swarm.voters + 1, swarm.voters + swarm.learners + 1))
        membership = Membership(voters, (), learners)
        self.invariants = Invariants(membership, self.disks, timeline.stats)
        self.network = Network(timeline, self._receive)
        self.servers: dict[int, SimulatedServer] = {}  # alive, though possibly paused
        self.retired: set[int] = set()
        self._clocks: dict[int, int] = {}
        for server_id in (*voters, *learners):
            self._add(server_id, membership)

    def running(self) -> list[SimulatedServer]:
        """Return the servers that are neither crashed nor paused."""
        return [server for server in self.servers.values() if not server.is_paused]

    def pick(self, *, leader: bool = False) -> SimulatedServer:
        """Return a random running server. If `leader` is set, prefer one in the leader role."""
        running = self.running()
        leaders = [server for server in running if server.is_leader] if leader else []
        return self.timeline.random.choice(leaders or running)

    def add_spare(self) -> int | None:
        """Start an empty server that can later be added to the cluster, and return its ID.

        Returns None if the simulation already has SERVERS_MAX servers.
        """
        if len(self.disks) >= SERVERS_MAX:
            return None
        server_id = max(self.disks) + 1
        self._add(server_id, Membership())
        return server_id

    def retire(self, server_id: int) -> None:
        """Shut down a removed server permanently."""
        self.retired.add(server_id)
        if server_id in self.servers:
            self.servers[server_id].crash()

    def draw_clock(self) -> int:
        """Return a random tick length, in simulated time units, within the allowed clock drift."""
        percent = self.timeline.swarm.clock_percent
        return TICK * (100 + self.timeline.random.randint(-percent, percent)) // 100

    def set_clock(self, server: SimulatedServer, tick_units: int) -> None:
        """Change a server's clock speed, so that each later tick lasts `tick_units` of time."""
        server.tick_units = self._clocks[server.server_id] = tick_units
        self.timeline.note(server.server_id, "tick length is now", tick_units)

    def report_unreachable(self) -> None:
        """Tell a random server that its connection to a peer was lost."""
        server = self.pick(leader=True)
        server.call(core.unreachable, self.timeline.random.choice(sorted(self.disks)))

    def heal(self) -> None:
        """End all faults, and restart every server that is not retired."""
        self.timeline.swarm = healed(self.timeline.swarm)
        self.timeline.note(0, "all faults end")
        self.network.heal_all()
        for server in list(self.servers.values()):
            self.set_clock(server, self.draw_clock())
            server.heal()
        for server_id in self.disks:
            self._start(server_id)

    def lines(self) -> list[str]:
        """Return one line of text per server that describes its state, for failure reports."""
        return [
            str(self.servers[server_id]) if server_id in self.servers else f"S{server_id} is down"
            for server_id in self.disks
        ]

    def _add(self, server_id: int, membership: Membership) -> None:
        self.disks[server_id] = SimulatedDisk(Snapshot(0, 0, membership))
        self._clocks[server_id] = self.draw_clock()
        self._start(server_id)

    def _start(self, server_id: object) -> None:
        assert isinstance(server_id, int)
        if server_id in self.servers or server_id in self.retired:
            return
        self.servers[server_id] = SimulatedServer(
            self.timeline,
            self.network,
            self.invariants,
            server_id,
            self.disks[server_id],
            self._clocks[server_id],
            self._on_crash,
        )

    def _on_crash(self, server: SimulatedServer) -> None:
        del self.servers[server.server_id]
        self.timeline.stats["crashes"] += 1
        units = units_until(self.timeline.random, self.timeline.random.choice((1, 5, 15, 40)))
        self.timeline.after(units, self._start, server.server_id)

    def _receive(self, message: Message) -> None:
        server = self.servers.get(message.target)
        if server is not None:
            server.receive(message)
