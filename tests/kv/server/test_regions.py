"""A server that hosts several regions, and the storage quota and value limit of each."""

import pytest

from kvorum.kv.commands import encode as encode_operation
from kvorum.kv.commands.alarms import SetAlarm
from kvorum.kv.commands.command import Command, Key, Signed, Value
from kvorum.kv.commands.delete import Delete
from kvorum.kv.commands.leases import Grant
from kvorum.kv.commands.put import Append, Put
from kvorum.kv.region.region import LeaderClock, RegionSetup
from kvorum.kv.server.flush import FlushLimits
from kvorum.kv.server.server import Server
from kvorum.messages.client import STALE, CancelRead, ErrorResponse, Hello, Login, WriteRequest
from kvorum.messages.client_codec import encode
from kvorum.messages.errors import ErrorCode
from kvorum.messages.local import Committed, FlushState, Propose, RoleChanged, StateFlushed
from kvorum.messages.meta import NOSPACE, QUOTA_ALARM
from kvorum.messages.peer import COMMAND, NOOP, SYSTEM_REGION, Entry, Membership, Snapshot
from kvorum.sim.nodes.store import SimulatedStore, StateDisk
from tests.kv.conftest import FOLLOWER, LIMITS, NODE_INFO, Node, get, open_session, put, values_of

KEY = Key(b"k")


@pytest.fixture
def server():
    """Return a server that leads regions 0 and 7."""
    base = Snapshot(0, 0, Membership((1, 2, 3)))
    regions = [RegionSetup(each, 1, SimulatedStore(StateDisk()), base, 0) for each in (0, 7)]
    server = Server(NODE_INFO, LIMITS, FlushLimits(1_000, 100, 5.0), regions, now_s=0)
    for region in server.regions:
        server.on_raft(RoleChanged(region, "leader", 1, 3))
    return server


def test_a_write_changes_only_its_own_region(server):
    server.on_frame(b"clerk", encode(open_session(1, 5)._replace(region=7)))
    server.on_frame(b"clerk", encode(put(5, 1)._replace(region=7)))

    (proposal,) = [each for each in server.turn(0).to_raft if isinstance(each, Propose)]
    server.on_raft(Committed(proposal.region, 1, (Entry(3, COMMAND, proposal.payload),)))

    stored = {each.id: values_of(each.machine.keyspaces[0]) for each in server.regions.values()}
    assert stored == {0: {}, 7: {b"k": b"v"}}
    assert len(server.system.machine.sessions) == 0


def test_requests_for_a_region_that_is_not_hosted_are_refused(server):
    for request in (put(5, 2), get(3, b"k", consistency=STALE), Hello(4, 1), CancelRead(6)):
        server.on_frame(b"clerk", encode(request._replace(region=8)))

    assert [reply for _, reply in server.turn(0).replies] == [
        ErrorResponse(session, number, ErrorCode.REGION_NOT_FOUND, "")
        for session, number in ((5, 2), (0, 3), (0, 4))
    ]


def test_regions_share_the_budget_for_pending_writes(server):
    for number in range(5):
        write = put(5, 1, value=bytes(990))._replace(region=7 * (number % 2))
        server.on_frame(bytes([number]), encode(write))

    assert server.turn(0).replies == [(b"\4", ErrorResponse(5, 1, ErrorCode.OVERLOADED, "one:1"))]


def test_a_region_that_holds_the_whole_budget_does_not_block_the_others(server):
    for number in range(5):
        server.on_frame(bytes([number]), encode(put(5, 1, value=bytes(990))))
    server.on_frame(b"clerk", encode(put(5, 1, value=bytes(990))._replace(region=7)))

    to_raft, _, replies = server.turn(0)

    assert [client for client, _ in replies] == [b"\4"]
    assert [each.region for each in to_raft if isinstance(each, Propose)] == [0, 7]


def test_the_largest_region_is_flushed_when_all_together_exceed_the_limit(server):
    for region, size in ((0, 400), (7, 600)):
        server.on_raft(Committed(region, 1, (Entry(3, NOOP, bytes(size)),)))

    server.tick(0)

    assert server.turn(0).to_state_writer == [FlushState(7)]


def run(node: Node, *commands: Command) -> list[int]:
    """Execute the commands in a new session and return their error codes."""
    request = WriteRequest(node.session(), 1, 1, tuple(map(encode_operation, commands)))
    ((_, response),) = node.run(b"clerk", request)
    return [result.code for result in response.batches[0].results] or [0] * len(commands)


def test_exceeding_the_quota_raises_an_alarm_that_blocks_new_data_until_disarmed():
    node = Node(limits=LIMITS._replace(quota_bytes=2_000))
    small, large = Put(KEY, Value(b"v")), Put(KEY, Value(bytes(900)))
    assert run(node, large) == [ErrorCode.OK]

    assert run(node, large) == [ErrorCode.QUOTA_EXCEEDED]

    assert node.machine.catalog.alarms == (QUOTA_ALARM,)
    assert run(node, small, Grant(0, 9), Delete(KEY)) == [*[ErrorCode.QUOTA_EXCEEDED] * 2, 0]
    assert run(node, SetAlarm(NOSPACE, Signed(0), 0)) == [ErrorCode.OK]
    assert node.durable.is_flushing, "deleted data counts against the quota until it is flushed"
    node.durable.flush()
    node.server.on_state_writer(StateFlushed(SYSTEM_REGION))
    assert run(node, small) == [ErrorCode.OK]


def test_a_node_that_is_rejoining_serves_no_stale_reads_or_logins_from_its_empty_state():
    node = Node(FOLLOWER, info=NODE_INFO._replace(server_id=1 + 2**16))

    replies = node.send(b"clerk", get(1, b"k", consistency=STALE), Login(2, "ann", ""))

    assert [reply.code for _, reply in replies] == [ErrorCode.NOT_LEADER, ErrorCode.OVERLOADED]


def test_appends_are_limited_by_the_leaders_setting_on_every_replica(node):
    follower = Node(limits=LIMITS._replace(value_bytes_max=10**6))
    node.send(b"clerk", open_session(1, 1))
    half = encode_operation(Append(KEY, Value(bytes(LIMITS.value_bytes_max // 2))))
    node.now_ms += 100
    node.send(b"clerk", WriteRequest(1, 1, 1, (half,) * 3))
    follower.log = list(node.log)

    for replica in (node, follower):
        replica.commit()
        assert values_of(replica.store) == {KEY: bytes(LIMITS.value_bytes_max)}


def test_elapsed_time_of_a_refused_proposal_is_dropped_after_a_later_proposal():
    """Adding that time to the clock afterwards would shorten TTLs set by the later proposal."""
    clock = LeaderClock()
    for now_ms in (0, 900):
        clock.advance(now_ms, is_running=True)
    assert (clock.take(proposal=1), clock.take(proposal=2)) == (900, 0)

    clock.on_refused(1)

    assert clock.unlogged_ms == 0
