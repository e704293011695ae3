"""When a node that refuses all users reports its regions as stalled."""

import pytest

from kvorum.kv.placement.placement import CONFIRMATION
from kvorum.messages.client import CountersRequest
from kvorum.messages.client_codec import encode
from kvorum.messages.health import STALL_S
from kvorum.messages.local import LogStatusRequest, ReadIndexResponse, RoleChanged
from tests.kv.server.sharded import OK, OVERLOADED, REGION, SYSTEM, Sharded

STALL_MS = STALL_S * 1000


@pytest.fixture
def node() -> Sharded:
    """A node that has just begun to refuse users, because its system region is one entry behind."""
    node = Sharded()
    assert node.put() == OK
    node.read_index = node.server.system.machine.applied_index + 1
    node.server.on_raft(RoleChanged(SYSTEM, "follower", 2, 4))
    while node.server.system.replica.system.may_authorize:
        node.turn()
    assert node.put() == OVERLOADED
    return node


def reported(node: Sharded) -> tuple[int, ...]:
    node.server._admin._status_requests.clear()  # nothing here answers them
    node.server.on_frame(b"monitor", encode(CountersRequest(1)))
    to_raft = node.server.turn(node.now_ms).to_raft
    (request,) = (each for each in to_raft if type(each) is LogStatusRequest)
    return request.refusing_regions


def test_refusals_are_a_stall_from_ten_seconds_on_until_users_are_served(node):
    node.run(STALL_MS - 100)
    assert reported(node) == ()
    node.run(200)
    assert reported(node) == (REGION,)

    node.read_index = 0
    node.server.placement.on_read_index(ReadIndexResponse(SYSTEM, CONFIRMATION, None))
    node.run(1000)
    assert node.put() == OK
    assert reported(node) == ()


def test_the_time_as_a_follower_does_not_count(node):
    node.run(STALL_MS // 2)
    node.server.on_raft(RoleChanged(REGION, "follower", 2, 4))
    node.run(STALL_MS)
    assert reported(node) == ()

    node.server.on_raft(RoleChanged(REGION, "leader", 1, 5))
    node.run(STALL_MS - 100)
    assert reported(node) == ()
