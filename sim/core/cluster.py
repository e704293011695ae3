"""All servers of one world: running, crashed, not yet members, and shut down for good."""

from ...messages.peer import Membership, Message, Snapshot
from ...raft import core
from ..invariants.core import Laws
from ..network import Network
from ..swarm import SERVERS_MAX, calmed, units_until
from ..timeline import Timeline
from ..transcript import TICK
from .disk import SimulatedDisk
from .server import SimulatedServer


class SimulatedCluster:
    """All disks, and the servers that run on some of them."""

    def __init__(self, timeline: Timeline) -> None:
        swarm = timeline.swarm
        self.timeline = timeline
        self.disks: dict[int, SimulatedDisk] = {}
        voters = tuple(range(1, swarm.voters + 1))
        learners = tuple(range(swarm.voters + 1, swarm.voters + swarm.learners + 1))
        membership = Membership(voters, (), learners)
        self.laws = Laws(membership, self.disks, timeline.facts)
        self.network = Network(timeline, self._receive)
        self.servers: dict[int, SimulatedServer] = {}  # alive, perhaps paused
        self.retired: set[int] = set()
        self._clocks: dict[int, int] = {}
        for server_id in (*voters, *learners):
            self._add(server_id, membership)

    def running(self) -> list[SimulatedServer]:
        """The servers that are neither crashed nor paused."""
        return [server for server in self.servers.values() if not server.is_paused]

    def pick(self, *, leader: bool = False) -> SimulatedServer:
        """A random running server; with leader, one that believes it leads, if there is any."""
        running = self.running()
        leaders = [server for server in running if server.is_leader] if leader else []
        return self.timeline.random.choice(leaders or running)

    def spare(self) -> int | None:
        """Start a new server that is no member yet; None at SERVERS_MAX."""
        if len(self.disks) >= SERVERS_MAX:
            return None
        server_id = max(self.disks) + 1
        self._add(server_id, Membership())
        return server_id

    def retire(self, server_id: int) -> None:
        """Shut a removed server down for good."""
        self.retired.add(server_id)
        if server_id in self.servers:
            self.servers[server_id].crash()

    def draw_clock(self) -> int:
        """Draw the length of a server's tick."""
        percent = self.timeline.swarm.clock_percent
        return TICK * (100 + self.timeline.random.randint(-percent, percent)) // 100

    def set_clock(self, server: SimulatedServer, tick_units: int) -> None:
        """Change the rate of a server's clock, from its next tick on."""
        server.tick_units = self._clocks[server.server_id] = tick_units
        self.timeline.note(server.server_id, "its clock now ticks every", tick_units)

    def report_unreachable(self) -> None:
        """Report a lost connection to a random server."""
        server = self.pick(leader=True)
        server.ask(core.unreachable, self.timeline.random.choice(sorted(self.disks)))

    def heal(self) -> None:
        """End all faults, and start all servers that were not shut down for good."""
        self.timeline.swarm = calmed(self.timeline.swarm)
        self.timeline.note(0, "all faults end")
        self.network.mend_all()
        for server in list(self.servers.values()):
            self.set_clock(server, self.draw_clock())
            server.heal()
        for server_id in self.disks:
            self._start(server_id)

    def lines(self) -> list[str]:
        """The state of each server, one line each."""
        return [
            str(self.servers[each]) if each in self.servers else f"S{each} is down"
            for each in self.disks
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
            self.laws,
            server_id,
            self.disks[server_id],
            self._clocks[server_id],
            self._on_crash,
        )

    def _on_crash(self, server: SimulatedServer) -> None:
        del self.servers[server.server_id]
        self.timeline.facts["crashes"] += 1
        units = units_until(self.timeline.random, self.timeline.random.choice((1, 5, 15, 40)))
        self.timeline.after(units, self._start, server.server_id)

    def _receive(self, message: Message) -> None:
        server = self.servers.get(message.target)
        if server is not None:
            server.receive(message)
