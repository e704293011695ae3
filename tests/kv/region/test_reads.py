"""Batching, consistency and fairness of reads."""

from kvorum.kv.clerk import op
from kvorum.kv.commands.command import STEP_BYTES
from kvorum.kv.region import scheduler
from kvorum.kv.region.batch_delay import BATCH_MS
from kvorum.kv.region.scheduler import OPERATION_STEPS, READ_INDEXES_MAX
from kvorum.messages.access import digest_of
from kvorum.messages.client import LEASE, STALE, ErrorResponse, Login, ReadResponse
from kvorum.messages.client_codec import encode
from kvorum.messages.errors import ErrorCode
from kvorum.sim.nodes.backlog import backlog
from tests.kv.conftest import (
    FOLLOWER,
    LIMITS,
    NODE_INFO,
    Node,
    apply,
    get,
    put,
    refusals,
)
from tests.kv.server.users import OPERATOR_SECRET


def test_the_reads_of_a_turn_share_one_read_index_per_consistency(node):
    node.send(b"clerk", get(1, b"a"), get(2, b"b"), get(3, b"c", consistency=LEASE))

    assert [request.lease for request in node.read_index_requests] == [False, True]


def test_reads_that_arrive_while_a_read_index_is_pending_form_the_next_batch(node):
    node.send(b"clerk", get(1, b"k"))
    node.send(b"clerk", get(2, b"k"))
    node.send(b"other", get(3, b"k"))
    assert len(node.read_index_requests) == 1

    assert [reply.request_id for _, reply in node.confirm_reads(0)] == [1]
    assert len(node.read_index_requests) == 1
    node.send(b"other", get(4, b"k"))
    node.now_ms += BATCH_MS
    node.turn()
    assert len(node.read_index_requests) == 2
    assert [reply.request_id for _, reply in node.confirm_reads(0)] == [2, 3, 4]


def test_the_read_indexes_in_flight_are_limited():
    node = Node(limits=LIMITS._replace(reads_max=1_000))
    for request_id in range(1, READ_INDEXES_MAX + 3):
        node.now_ms += BATCH_MS
        node.send(b"clerk", get(request_id, b"k"))

    assert len(node.confirm_reads(0)) == READ_INDEXES_MAX
    assert len(node.confirm_reads(0)) == 2


def test_a_read_waits_until_its_index_is_applied(node):
    session = node.session()
    node.send(b"clerk", put(session, 1))
    node.send(b"reader", get(7, b"k"))

    assert node.confirm_reads(2) == []
    node.append()
    assert node.commit()[1] == (b"reader", ReadResponse(7, 2, 0, (b"v",)))


def test_a_stale_read_is_served_locally(follower):
    assert follower.send(b"clerk", get(7, b"k", consistency=STALE)) == [
        (b"clerk", ReadResponse(7, 1, 0, (None,)))
    ]


def test_a_greedy_reader_does_not_starve_the_others():
    keys = [b"k"] * 100
    slice_steps = 2 * len(keys) * OPERATION_STEPS
    follower = Node(FOLLOWER, LIMITS._replace(reads_max=5, slice_steps=slice_steps))
    for number in range(4):
        follower.server.on_frame(b"greedy", encode(get(number, *keys, consistency=STALE)))
    follower.server.on_frame(b"modest", encode(get(9, b"k", consistency=STALE)))

    answered: list[list[int]] = []
    while follower.server.needs_turn or not answered:
        answered.append([reply.request_id for _, reply in follower.turn()])

    assert answered == [[0, 9, 1], [2, 3]]
    assert follower.server.system.reads.waiting == 0


def test_expensive_reads_end_the_turn_and_are_limited_per_client(monkeypatch):
    monkeypatch.setattr(scheduler, "READY_PER_ACCOUNT_MAX", 3)
    follower = Node(FOLLOWER, LIMITS._replace(reads_max=9, slice_steps=1))
    follower.store.put(1, b"long", bytes(2 * STEP_BYTES))
    long = get(1, b"long", consistency=STALE)

    assert len(follower.send(b"greedy", long, long, long)) == 1
    assert follower.send(b"greedy", long, long)[0][1].code == ErrorCode.OVERLOADED


def replaying_node(entries: int) -> Node:
    """Return a node that replays its log. Only the operator's reads get as far as its scheduler."""
    info = NODE_INFO._replace(operator_digest=digest_of(OPERATOR_SECRET))
    node = Node(committed=entries, info=info)
    node.send(b"reader", Login(1, "", OPERATOR_SECRET.hex()))
    return node


def test_after_a_restart_stale_reads_wait_for_the_previous_commit_index():
    node = replaying_node(entries=2)
    apply(node, op.put("k", "old"))

    assert node.send(b"reader", get(7, b"k", consistency=STALE)) == []
    replies = apply(node, op.put("k", "new"))

    assert replies == [(b"reader", ReadResponse(7, 3, 0, (b"new",)))]
    assert not any(backlog(node.server))


def test_waiting_stale_reads_are_limited():
    node = replaying_node(entries=1)

    replies = node.send(b"reader", *(get(number, b"k", consistency=STALE) for number in range(4)))

    assert refusals(replies) == [(ErrorCode.OVERLOADED, "one:1")]


def test_a_read_without_a_read_index_is_redirected(follower):
    follower.send(b"clerk", get(7, b"k"))

    assert follower.confirm_reads(None) == [
        (b"clerk", ErrorResponse(0, 7, ErrorCode.NOT_LEADER, "two:2"))
    ]


def test_waiting_reads_are_limited(node):
    requests = [get(number, b"k") for number in range(4)]

    assert refusals(node.send(b"clerk", *requests)) == [(ErrorCode.OVERLOADED, "one:1")]
    node.confirm_reads(0)
    assert node.send(b"clerk", requests[3]) == []
