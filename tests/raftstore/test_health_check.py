"""Which voters a leader records as healthy in a membership change, when disks are full."""

import pytest

from kvorum.messages.local import Applied, DiskSpace
from kvorum.messages.payload import decode_payload
from kvorum.messages.peer import SYSTEM_REGION, FullDisk, Ping
from kvorum.raftstore.delay_monitor import PERIOD_TICKS
from kvorum.raftstore.peer import FULL_DISK_REPORT_MS
from kvorum.raftstore.store import Store
from tests.raftstore.log_writer import settle
from tests.raftstore.peers import MEMBER_CHANGE, acknowledge, idle_leader

TICK_MS = 10
REMOVAL = MEMBER_CHANGE._replace(fits_reserve=True, removes_member=True)


@pytest.fixture
def leader():
    return Store([idle_leader((1, 2, 3)).raft], TICK_MS, int)


def run(leader, ticks):
    """Let time pass, while both followers acknowledge every entry."""
    for _ in range(ticks):
        leader.tick()
        acknowledge(leader.system, 2, 3)
        leader.on_local([Applied(SYSTEM_REGION, leader.system.raft.applying_index)])
        settle(leader.system)


def healthy_voters(leader, proposal=REMOVAL):
    leader.on_local([proposal])
    run(leader, 5)
    log = leader.system.raft.log
    (entry,) = log.between(log.last_index, log.last_index)
    return [server for server, is_healthy in decode_payload(entry.payload, 1).voters if is_healthy]


def test_a_removal_does_not_rely_on_a_follower_while_it_reports_a_full_disk(leader):
    leader.on_remote([FullDisk(SYSTEM_REGION, 3, 1)])
    assert healthy_voters(leader) == [1, 2]

    run(leader, FULL_DISK_REPORT_MS // TICK_MS)
    assert healthy_voters(leader) == [1, 2, 3]


def test_a_new_leader_knows_of_a_full_disk_from_pings(leader):
    leader.on_remote([Ping(SYSTEM_REGION, 3, 1, True, 0, 0, 0, with_space=(1, 2))])
    run(leader, PERIOD_TICKS)

    assert healthy_voters(leader) == [1, 2]


def test_a_removal_does_not_rely_on_a_leader_with_a_full_disk(leader):
    leader.on_local([DiskSpace(has_space=False)])

    assert healthy_voters(leader) == [2, 3]


def test_a_node_can_be_added_while_a_disk_is_full(leader):
    leader.on_remote([FullDisk(SYSTEM_REGION, 3, 1)])

    assert healthy_voters(leader, MEMBER_CHANGE) == [1, 2, 3]


def test_nodes_can_be_replaced_once_the_quorum_depends_on_full_disks(leader):
    leader.on_remote([FullDisk(SYSTEM_REGION, server, 1) for server in (2, 3)])

    assert healthy_voters(leader) == [1, 2, 3]
