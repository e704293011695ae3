"""Scripted membership changes in an otherwise fault-free node simulation.

The tests are named after their counterparts in TinyKV (part 3B) and etcd. Random changes combined
with crashes, message loss and partitions are covered by the seeded simulation instead.
"""

from collections.abc import Callable

import pytest

from kvorum.kv.commands.command import Command
from kvorum.kv.commands.members import MoveLeader, RemoveMember, SetMember
from kvorum.messages.hello import server_of
from kvorum.messages.peer import SYSTEM_REGION
from kvorum.sim.nodes import simulation
from kvorum.sim.nodes.operator import Operator, member_fields
from kvorum.sim.nodes.simulation import NodeSimulation
from kvorum.sim.nodes.swarm import draw_nodes
from kvorum.sim.swarm import without_faults
from kvorum.sim.transcript import TICK, Transcript

pytestmark = pytest.mark.slow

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


@pytest.fixture(autouse=True)
def _no_faults(monkeypatch):
    disable_faults(monkeypatch)


def disable_faults(monkeypatch):
    """Disable faults and the simulation's own random operator."""

    def quiet(random):
        swarm, plan = draw_nodes(random)
        plan = plan.without_faults()._replace(bootstrap_fault_ticks=0, timeouts_s=(5.0,))
        return without_faults(swarm)._replace(voters=VOTERS, faults={}), plan

    monkeypatch.setattr(simulation, "draw_nodes", quiet)
    monkeypatch.setattr(Operator, "_reconcile", lambda *_: None)


VOTERS = 5


def test_transfer_leader_3b():
    """Each of the five nodes becomes leader in turn."""
    changes = Changes(1)
    for node in 1, 2, 3, 4, 5:
        changes.lead(node)
    changes.end()


def test_basic_conf_change_3b():
    """The cluster shrinks to one node, then regrows with the same names and empty disks."""
    changes = Changes(2)
    for node in 1, 2, 3, 4:
        changes.remove(node)
    assert changes.members == {5}
    for node in 4, 3, 2, 1:
        changes.add(node)
    changes.end()


def test_conf_change_remove_leader_3b():
    """A leader can be removed, rejoin and lead again, even in a two-node cluster."""
    changes = Changes(3)
    for _ in range(VOTERS - 1):
        changes.until(lambda: changes.leader in changes.members)
        changes.remove(changes.leader)
    (last,) = changes.members
    first = last % VOTERS + 1
    changes.add(first)
    changes.lead(first)
    changes.remove(first)
    assert changes.members == {last}
    for node in set(changes.nodes.disks) - {last}:
        changes.add(node)
    changes.lead(first)
    changes.end()


def test_concurrent_remove_member():
    """From etcd: two concurrent removals both take effect."""
    changes = Changes(4)
    changes.remove(2, 4)
    assert changes.members == {1, 3, 5}
    for node in 2, 4:
        changes.add(node)
    changes.end()


def test_remove_member_and_wal_replay():
    """From etcd: a removed node that restarts with its old data cannot disrupt the cluster."""
    changes = Changes(5)
    changes.remove(2)
    changes.until(lambda: changes.leader != 0)
    term = changes.nodes.servers[changes.leader].raft(SYSTEM_REGION).current_term
    changes.nodes.servers[2].crash()
    changes.until(lambda: 2 in changes.nodes.servers)

    for _ in range(200):
        changes.simulation.timeline.run(TICK)

    assert (
        server_of(2, changes.nodes.disks[2].member_state)
        in changes.simulation.invariants.membership.removed
    )
    assert changes.nodes.servers[changes.leader].raft(SYSTEM_REGION).current_term == term
    changes.add(2)
    changes.end()


def test_of_two_removals_that_together_cost_the_quorum_only_one_is_accepted():
    """One of four voters stops responding just before the requests arrive."""
    changes = Changes(6)
    changes.lead(1)
    changes.remove(5)
    changes.nodes.servers[4].pause()

    changes.submit(RemoveMember(2), RemoveMember(3))

    assert changes.removed in ({2, 5}, {3, 5})
    changes.nodes.servers[4].resume()
    changes.until(lambda: len(changes.members) == 3)
    for node in changes.removed:
        changes.add(node)
    changes.end()


def test_concurrent_removals_of_all_voters_leave_one():
    changes = Changes(7)

    changes.submit(*map(RemoveMember, changes.members))

    removed = changes.removed
    assert len(removed) == VOTERS - 1
    changes.until(lambda: len(changes.members) == 1)
    for node in removed:
        changes.add(node)
    changes.end()
