"""How the zone that a node was started with gets into the catalog."""

import pytest

from kvorum.kv.clerk.op.admin import create_space, remove_member, set_member, set_zone
from kvorum.kv.placement.zones import RETRY_MS
from kvorum.messages.client import MembersRequest
from kvorum.messages.peer import SYSTEM_REGION, StoreReport, ZoneReport
from tests.kv.conftest import FOLLOWER, NODE_INFO, Node, apply

IN_EAST = NODE_INFO._replace(zone="east")


def reports_sent(node):
    """Return the types of the reports that the node sends in the next two seconds."""
    sent = set[type]()
    for _ in range(2_000 // RETRY_MS):
        node.now_ms += RETRY_MS
        to_raft, _, _ = node.server.turn(node.now_ms)
        sent.update(map(type, to_raft))
    return sent & {ZoneReport, StoreReport}


def listed_zones(node):
    ((_, response),) = node.send(b"clerk", MembersRequest(7))
    return {member.node: member.zone for member in response.members if member.zone}


def test_a_store_offers_itself_to_the_controller_only_once_its_zone_is_recorded():
    node = Node(FOLLOWER, info=IN_EAST)
    apply(node, create_space("s", sharded=True))
    node.turn()
    node.confirm_reads(node.machine.applied_index)
    assert reports_sent(node) == {ZoneReport}

    apply(node, set_zone(1, "east"))
    assert reports_sent(node) == {StoreReport}

    apply(node, set_zone(1, "west"))
    assert reports_sent(node) == {ZoneReport}


def test_the_leader_records_its_own_zone_and_the_valid_reports_of_members():
    node = Node(info=IN_EAST)
    for source, zone in (2, b"west"), (3, b"\xff"), (9, b"stranger"):
        node.server.on_raft(ZoneReport(SYSTEM_REGION, source, 1, zone))

    for _ in range(3):
        node.now_ms += RETRY_MS
        node.run(b"clerk")

    assert node.machine.catalog.zones == {1: "east", 2: "west"}


@pytest.mark.parametrize(("member", "zone"), [(2, ""), (2, "a b"), (2, "a" * 64), (2**16, "a")])
def test_an_invalid_zone_or_node_is_rejected(member, zone):
    node = Node(FOLLOWER)
    apply(node, set_zone(2, "west"), set_zone(member, zone))
    assert node.machine.catalog.zones == {2: "west"}


def test_a_member_keeps_its_zone_until_it_has_left():
    node = Node(FOLLOWER)
    add = set_member(4, "node4", "four:4", "four:14", new=True)
    apply(node, add, set_zone(4, "west"), set_zone(3, "north"))
    apply(node, set_member(4, "node4", "moved:4", "moved:14"))
    assert listed_zones(node) == {3: "north", 4: "west"}

    apply(node, remove_member(3), remove_member(4))
    assert listed_zones(node) == {3: "north"}  # Raft has yet to remove it

    apply(node, add)
    assert listed_zones(node) == {3: "north"}
