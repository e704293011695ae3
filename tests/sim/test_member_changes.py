"""Members come and go, step by step, in simulated worlds without any other fault.

The tests are named after those of TinyKV's part 3B and of etcd. Their tests with random changes
amid crashes, losses and partitions are what the seeds of the simulation do.
"""

from collections.abc import Callable

import pytest

from kvorum.kv.commands.command import Command
from kvorum.kv.commands.members import MoveLeader, RemoveMember, SetMember
from kvorum.kv.state.machine import INITIAL_FEATURE_LEVEL
from kvorum.messages.hello import server_of
from kvorum.sim.members import Operator, place_of
from kvorum.sim.nodes import simulation as world
from kvorum.sim.nodes.simulation import NodeWorld
from kvorum.sim.nodes.swarm import calmed_plan, draw_nodes
from kvorum.sim.swarm import calmed
from kvorum.sim.transcript import TICK, Transcript

TICKS_MAX = 3_000
ASK_TICKS = 100
"""A request may be lost with the leader that took it, so operators ask again."""


class Changes:
    """An operator of a cluster that takes writes all the time."""

    def __init__(self, voters: int) -> None:
        self.world = NodeWorld(voters, Transcript())
        self.nodes = self.world.cluster
        self.world.clerks.start()
        self.until(lambda: self.leader != 0 and len(self.members) == VOTERS)

    @property
    def leader(self) -> int:
        """The node that leads; 0: none."""
        leaders = [node for node in self.nodes.running() if node.is_leader]
        latest = max(leaders, key=lambda node: node.raft.current_term, default=None)
        return latest.number if latest else 0

    @property
    def members(self) -> set[int]:
        """The nodes whose present data votes."""
        return {node for node in self.nodes.disks if self.nodes.waiting.is_member(node)}

    def until(self, condition: Callable[[], bool], *asked: Command) -> None:
        """Let time pass, and ask for this meanwhile."""
        for tick in range(TICKS_MAX):
            if condition():
                return
            if tick % ASK_TICKS == 0:
                for command in asked:
                    self.world.clerks.pick().call(command)
            self.world.timeline.run(TICK)
        pytest.fail("\n".join(self.nodes.lines()))

    def lead(self, node: int) -> None:
        """Let it lead."""
        self.until(lambda: self.leader == node, MoveLeader(node))

    def remove(self, *nodes: int) -> None:
        """Remove them at the same time; they keep their data, and run."""
        removals = [RemoveMember(node) for node in nodes]
        self.until(lambda: not self.members & set(nodes), *removals)

    def add(self, node: int) -> None:
        """Add it with an empty disk, and with the latest program: the others may need that."""
        if node in self.nodes.servers:
            self.nodes.servers[node].crash()
        self.nodes.waiting.lose_disk(node)
        self.nodes.laws.levels[node] = INITIAL_FEATURE_LEVEL + 1
        self.until(lambda: node in self.members, SetMember(*place_of(node)))

    def end(self) -> None:
        """All nodes belong to the cluster, serve, and agree; every call was done once."""
        self.world.clerks.stop()
        self.nodes.heal()
        self.world.healing.run()


@pytest.fixture(autouse=True)
def _no_faults(monkeypatch):
    """And no operator beside the one here."""

    def quiet(random):
        drawn, plan = draw_nodes(random)
        plan = calmed_plan(plan)._replace(founding_ticks=0, deadlines_s=(5.0,))
        return calmed(drawn)._replace(voters=VOTERS, strikes={}), plan

    monkeypatch.setattr(world, "draw_nodes", quiet)
    monkeypatch.setattr(Operator, "_turn", lambda *_: None)


VOTERS = 5


def test_transfer_leader_3b():
    """Each of five leads in its turn."""
    changes = Changes(1)
    for node in 1, 2, 3, 4, 5:
        changes.lead(node)
    changes.end()


def test_basic_conf_change_3b():
    """Five become one, and five again, under the same names and with empty disks."""
    changes = Changes(2)
    for node in 1, 2, 3, 4:
        changes.remove(node)
    assert changes.members == {5}
    for node in 4, 3, 2, 1:
        changes.add(node)
    changes.end()


def test_conf_change_remove_leader_3b():
    """A leader is removed, joins and leads again; also where only one other is left."""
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
    """etcd: two operators remove one node each, and neither removal is lost."""
    changes = Changes(4)
    changes.remove(2, 4)
    assert changes.members == {1, 3, 5}
    for node in 2, 4:
        changes.add(node)
    changes.end()


def test_remove_member_and_wal_replay():
    """etcd: a removed node that starts again with its old data is no member, and disturbs none."""
    changes = Changes(5)
    changes.remove(2)
    changes.until(lambda: changes.leader != 0)
    term = changes.nodes.servers[changes.leader].raft.current_term
    changes.nodes.servers[2].crash()
    changes.until(lambda: 2 in changes.nodes.servers)

    for _ in range(200):
        changes.world.timeline.run(TICK)

    assert (
        server_of(2, changes.nodes.disks[2].member_state) in changes.nodes.laws.membership.removed
    )
    assert changes.nodes.servers[changes.leader].raft.current_term == term
    changes.add(2)
    changes.end()
