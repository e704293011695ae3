"""Scripted membership changes in an otherwise fault-free node simulation.

The tests are named after their counterparts in TinyKV (part 3B) and etcd. Random changes combined
with crashes, message loss and partitions are covered by the seeded simulation instead.
"""

import pytest

from kvorum.kv.commands.members import RemoveMember
from kvorum.messages.hello import server_of
from kvorum.messages.peer import SYSTEM_REGION
from kvorum.sim.transcript import TICK
from tests.sim.member_changes import VOTERS, Changes, disable_faults

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def _no_faults(monkeypatch):
    disable_faults(monkeypatch)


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
