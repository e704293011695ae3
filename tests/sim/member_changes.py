"""A node simulation without faults, whose membership a test changes."""

from collections.abc import Callable

import pytest

from kvorum.kv.commands.command import Command
from kvorum.kv.commands.members import MoveLeader, RemoveMember, SetMember
from kvorum.messages.peer import SYSTEM_REGION
from kvorum.sim.nodes import simulation
from kvorum.sim.nodes.operator import Operator, member_fields
from kvorum.sim.nodes.simulation import NodeSimulation
from kvorum.sim.nodes.swarm import draw_nodes
from kvorum.sim.swarm import without_faults
from kvorum.sim.transcript import TICK, Transcript

VOTERS = 5
TICKS_MAX = 3_000
RETRY_TICKS = 100
"""The retry interval. A request can be lost along with the leader that accepted it."""


class Changes:
    """Changes the membership of a cluster that is under constant write load."""

    def __init__(self, seed: int) -> None:
        self.simulation = NodeSimulation(seed, Transcript())
        self.nodes = self.simulation.cluster
        self.workload = self.simulation.workload
        self.workload.start()
        self.until(lambda: self.leader != 0 and len(self.members) == VOTERS)

    @property
    def leader(self) -> int:
        """The current leader's node number, or 0 if there is none."""
        leaders = [node for node in self.nodes.running() if node.is_leader]
        latest = max(leaders, key=lambda node: node.raft(SYSTEM_REGION).current_term, default=None)
        return latest.number if latest else 0

    @property
    def members(self) -> set[int]:
        """The nodes whose current incarnation is a voter."""
        return {node for node in self.nodes.disks if self.nodes.roster.is_voter(node)}

    def until(self, condition: Callable[[], bool], *commands: Command) -> None:
        """Run until the condition holds, resending the commands periodically."""
        for tick in range(TICKS_MAX):
            if condition():
                return
            if tick % RETRY_TICKS == 0:
                for command in commands:
                    self.workload.pick().call(command)
            self.simulation.timeline.run(TICK)
        pytest.fail("\n".join(self.nodes.lines()))

    @property
    def removed(self) -> set[int]:
        """The nodes whose removal the cluster has accepted."""
        return {node for node, member in self.simulation.invariants.members.items() if not member}

    def submit(self, *commands: Command) -> None:
        """Send the commands at the same time, and wait for their outcomes."""
        calls = [self.workload.pick().call(command) for command in commands]
        self.until(lambda: all(call.outcome is not None for call in calls))

    def lead(self, node: int) -> None:
        """Transfer leadership to `node`."""
        self.until(lambda: self.leader == node, MoveLeader(node))

    def remove(self, *nodes: int) -> None:
        """Remove nodes concurrently. They keep their data and keep running."""
        removals = [RemoveMember(node) for node in nodes]
        self.until(lambda: not self.members & set(nodes), *removals)

    def add(self, node: int) -> None:
        """Add a node with an empty disk, on the latest version in case the cluster needs it."""
        if node in self.nodes.servers:
            self.nodes.servers[node].crash()
        self.nodes.roster.lose_disk(node)
        self.nodes.upgrade(node)
        self.until(lambda: node in self.members, SetMember(*member_fields(node)))

    def end(self) -> None:
        """Check that all nodes are members, have converged, and ran each request exactly once."""
        self.workload.stop()
        self.nodes.heal()
        self.simulation.healing.run(change_members=False)


def disable_faults(monkeypatch):
    """Disable faults and the simulation's own random operator."""

    def quiet(random):
        swarm, plan = draw_nodes(random)
        plan = plan.without_faults()._replace(bootstrap_fault_ticks=0, timeouts_s=(5.0,))
        return without_faults(swarm)._replace(voters=VOTERS, faults={}), plan

    monkeypatch.setattr(simulation, "draw_nodes", quiet)
    monkeypatch.setattr(Operator, "_reconcile", lambda *_: None)
