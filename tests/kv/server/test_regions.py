"""A server that hosts several regions, and the storage quota and value limit of each."""

import pytest

from kvorum.kv.commands import encode as encode_operation
from kvorum.kv.commands.alarms import SetAlarm
from kvorum.kv.commands.command import Bound, Command, Key, Signed, Value
from kvorum.kv.commands.delete import Delete, DeleteRange
from kvorum.kv.commands.get import Get
from kvorum.kv.commands.put import Append, Put, PutWithOptions
from kvorum.kv.commands.regions import Seal
from kvorum.kv.commands.transaction import Transaction
from kvorum.kv.commands.watch import Changes
from kvorum.kv.placement.peers import StoreSetup
from kvorum.kv.placement.placement import CONFIRMATION
from kvorum.kv.placement.reports import HOT_REPORTS
from kvorum.kv.placement.settings import PlacementSettings
from kvorum.kv.region.replica import LeaderClock
from kvorum.kv.server.flush import FlushLimits
from kvorum.messages.client import (
    LINEARIZABLE,
    STALE,
    VERSION,
    Busy,
    CloseWatch,
    ErrorResponse,
    Hello,
    OpenSession,
    OpenWatch,
    ReadRequest,
    WriteRequest,
)
from kvorum.messages.client_codec import encode
from kvorum.messages.errors import ErrorCode
from kvorum.messages.local import (
    Committed,
    FlushReason,
    FlushState,
    Propose,
    ReadIndexResponse,
    SnapshotProgress,
    StateFlushed,
)
from kvorum.messages.meta import NOSPACE, QUOTA_ALARM
from kvorum.messages.payload import Payload, encode_payload
from kvorum.messages.peer import COMMAND, NOOP, SYSTEM_REGION, Entry, LimitWrites
from kvorum.messages.regions import HOT, INDIVISIBLE, peer_id
from tests.kv.conftest import (
    LIMITS,
    NODE_INFO,
    Node,
    fill,
    get,
    open_session,
    put,
    values_of,
)
from tests.kv.server.sharded import CATALOG, KEY, PEER, SPACE, start_leader


@pytest.fixture
def server():
    """Return a server that leads regions 0 and 7."""
    store = StoreSetup(settings=PlacementSettings(region_bytes_max=100, region_load_max=2))
    server = start_leader(CATALOG, NODE_INFO, LIMITS, FlushLimits(1_000, 100, 5.0), store)
    confirm(server, 0)
    return server


def confirm(server, now_ms):
    """Confirm that the server's replica of the system region is current."""
    server.turn(now_ms)
    server.on_raft(ReadIndexResponse(SYSTEM_REGION, CONFIRMATION, 0))
    server.turn(now_ms)


def write(session, sequence, key=b"k", value=b"v"):
    """Build a put for region 7."""
    return WriteRequest(session, sequence, 1, (encode_operation(Put(key, value, SPACE)),), 7)


def commit(server, *commands: Command):
    """Apply commands in region 7."""
    payload = encode_payload(
        Payload(1, 0, 0, (), operations=tuple(map(encode_operation, commands)))
    )
    index = server.regions[7].machine.applied_index + 1
    server.on_raft(Committed(7, index, (Entry(3, COMMAND, payload),)))


def read(server, command, consistency=STALE, now_ms=0):
    """Send a read to region 7, and return the responses."""
    server.on_frame(b"clerk", encode(ReadRequest(1, consistency, (encode_operation(command),), 7)))
    return [reply for _, reply in server.turn(now_ms).replies]


def test_a_write_changes_only_its_own_region(server):
    server.on_frame(b"clerk", encode(open_session(1, 5)._replace(region=7)))
    server.on_frame(b"clerk", encode(write(5, 1)))

    (proposal,) = [each for each in server.turn(0).to_raft if isinstance(each, Propose)]
    server.on_raft(Committed(proposal.region, 2, (Entry(3, COMMAND, proposal.payload),)))

    stored = {each.id: values_of(each.machine.keyspaces[0]) for each in server.regions.values()}
    assert stored == {0: {}, 7: {b"k": b"v"}}
    assert len(server.system.machine.sessions) == 0


@pytest.mark.parametrize(
    ("region", "code", "hint"),
    [
        (5, ErrorCode.REGION_GONE, ""),
        (6, ErrorCode.REGION_NOT_FOUND, "two:2"),
        (8, ErrorCode.REGION_NOT_FOUND, ""),  # this node's catalog may be outdated
    ],
)
def test_requests_for_a_region_that_is_not_held_are_refused(server, region, code, hint):
    for request in (put(5, 2), get(3, b"k", consistency=STALE), Hello(4, VERSION), CloseWatch(6)):
        server.on_frame(b"clerk", encode(request._replace(region=region)))

    assert [reply for _, reply in server.turn(0).replies] == [
        ErrorResponse(session, number, code, hint) for session, number in ((5, 2), (0, 3), (0, 4))
    ]


@pytest.mark.parametrize(
    ("command", "code"),
    [
        (Put(Key(b"y"), Value(b""), SPACE), ErrorCode.WRONG_REGION),
        (DeleteRange(Bound(b"x"), Bound(b""), SPACE), ErrorCode.WRONG_REGION),
        (PutWithOptions(KEY, Value(b""), 5, 0, 0, SPACE), ErrorCode.LEASE_NOT_PINNED),
        (
            Transaction((), (Delete(Key(b"a/"), SPACE), Delete(Key(b"y/"), SPACE)), ()),
            ErrorCode.WRONG_REGION,
        ),
        (Seal(), ErrorCode.PERMISSION_DENIED),
    ],
    ids=["other key", "other range", "lease", "two regions", "seal"],
)
def test_a_region_does_not_rely_on_clients_to_route_writes(server, command, code):
    server.on_frame(b"clerk", encode(WriteRequest(5, 1, 1, (encode_operation(command),), 7)))

    assert [reply.code for _, reply in server.turn(0).replies] == [code]


def test_a_sealed_region_ends_its_watches_and_serves_only_its_history(server):
    commit(server, Put(KEY, Value(b"v"), SPACE))
    operation = encode_operation(Changes(Bound(b""), Bound(b"x"), 2, 0, 0, SPACE))
    server.on_frame(b"clerk", encode(OpenWatch(1, 1, (operation,), 7)))
    assert server.turn(0).replies == []

    commit(server, Seal())
    commit(server, Put(KEY, Value(b"late"), SPACE))

    sealed = ((ErrorCode.REGION_SEALED, 0),)
    assert tuple(reply.updates[0][-2:] for _, reply in server.turn(0).replies) == sealed
    assert read(server, Get(KEY, 0, 0, SPACE))[0].values == sealed
    assert read(server, Get(KEY, 2, 0, SPACE), LINEARIZABLE)[0].values == (b"v",)


@pytest.mark.parametrize(
    ("keys", "split_key"),
    [
        ([b"a/1", b"b/1", b"b/2", b"c/1"], b"b/"),
        ([b"a/1", b"a/2", b"a/3", b"c/1"], b"c/"),
        ([b"a/1", b"a/2", b"a/3", b"a/4"], b""),
    ],
)
def test_a_large_region_reports_a_shard_key_boundary_near_its_middle(server, keys, split_key):
    commit(server, *(Put(key, Value(bytes(50)), SPACE) for key in keys))
    server.regions[7].request_flush(FlushReason.AGE)
    server.regions[7].state.flush()
    server.on_state_writer(StateFlushed(7))

    server.turn(1_000)

    (report,) = server.placement.reports()
    assert (report.split_key, bool(report.flags & INDIVISIBLE)) == (split_key, not split_key)


@pytest.mark.parametrize(
    ("drift", "split_keys"), [(0, {b"001/", b"002/"}), (4, {b""})], ids=["even", "ascending"]
)
def test_a_busy_region_is_split_only_if_that_divides_its_load(server, drift, split_keys):
    for second in range(HOT_REPORTS + 3):
        for number in range(4):
            key = Key(b"%03d/k" % (second * drift + number))
            read(server, Get(key, 0, 0, SPACE), now_ms=second * 1_000 + 1)

    (report,) = server.placement.reports()
    assert report.flags & HOT and report.split_key in split_keys


def test_refused_reads_do_not_count_as_load(server):
    for number in range(8):
        read(server, Get(Key(b"%d/k" % number), 10**6 * (number % 2), 0, SPACE), now_ms=1)

    server.turn(1_000)

    (report,) = server.placement.reports()
    assert report.load == 4


def test_regions_share_the_budget_for_pending_writes(server):
    for number in range(4):
        request = (write if number % 2 else put)(5, 1, value=bytes(990))
        server.on_frame(bytes([number]), encode(request))

    assert server.turn(0).replies == [(b"\3", ErrorResponse(5, 1, ErrorCode.OVERLOADED, "one:1"))]


def test_a_region_that_holds_the_whole_budget_does_not_block_the_others(server):
    for number in range(4):
        server.on_frame(bytes([number]), encode(put(5, 1, value=bytes(990))))
    server.on_frame(b"clerk", encode(write(5, 1, value=bytes(990))))

    to_raft, _, replies = server.turn(0)

    assert [client for client, _ in replies] == [b"\3"]
    assert {each.region for each in to_raft if isinstance(each, Propose)} == {0, 7}


def test_the_largest_region_is_flushed_when_all_together_exceed_the_limit(server):
    for region, size in ((0, 400), (7, 600)):
        server.on_raft(Committed(region, 1 + bool(region), (Entry(3, NOOP, bytes(size)),)))

    server.tick(0)

    assert server.turn(0).to_state_writer == [FlushState(7, FlushReason.BYTES)]


def test_a_sharded_region_is_flushed_before_it_uses_the_whole_budget(server, monkeypatch):
    monkeypatch.setattr("kvorum.kv.server.flush.REGION_BYTES_MAX", 2_000)
    server._flush_policy._limits = FlushLimits(8_000, 100, 5.0)
    for region in server.regions.values():
        fill(region.machine.keyspaces[0], {b"k": bytes(2_000)})
        index = region.machine.applied_index + 1
        server.on_raft(Committed(region.id, index, (Entry(3, NOOP, b""),)))
    server.turn(0)

    server.tick(0)

    assert server.turn(0).to_state_writer == [FlushState(7, FlushReason.REGION_BYTES)]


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
    assert run(node, small, Delete(KEY)) == [ErrorCode.QUOTA_EXCEEDED, 0]
    assert run(node, SetAlarm(NOSPACE, Signed(0), 0)) == [ErrorCode.OK]
    assert node.durable.is_flushing, "deleted data counts against the quota until it is flushed"
    node.durable.flush()
    node.server.on_state_writer(StateFlushed(SYSTEM_REGION))
    assert run(node, small) == [ErrorCode.OK]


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


def test_a_followers_limit_delays_writes_and_keeps_their_clients_waiting(server):
    server.on_raft(LimitWrites(7, peer_id(2, 3), PEER, 1))
    server.on_frame(b"clerk", encode(write(5, 1)))
    assert Propose in map(type, server.turn(1).to_raft)

    server.on_frame(b"clerk", encode(write(5, 2)))
    waiting = server.turn(300)

    assert Propose not in map(type, waiting.to_raft)
    assert waiting.replies == [(b"clerk", Busy(0, 7))]
    assert Propose in map(type, server.turn(301).to_raft)


def test_a_leader_reports_the_progress_of_its_snapshot(server):
    server.on_raft(SnapshotProgress(7, 40))
    server.turn(1_000)

    assert [report.progress for report in server.placement.reports()] == [40]


@pytest.mark.parametrize(("system_bytes", "proposing"), [(1, {0}), (1_000, set())])
def test_only_the_regions_with_a_backlog_wait_for_a_flush(
    server, monkeypatch, system_bytes, proposing
):
    monkeypatch.setattr("kvorum.kv.server.flush.UNFLUSHED_BYTES_MAX", 0)
    commit(server, *[Put(KEY, Value(bytes(900)), SPACE)] * 3)
    server.system.machine.keyspaces[0].put(1, b"k", bytes(system_bytes))

    for region in (0, 7):
        server.on_frame(b"clerk", encode(OpenSession(1, 5, 1_000, region)))

    assert {each.region for each in server.turn(100).to_raft if type(each) is Propose} == proposing
