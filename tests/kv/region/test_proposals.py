"""Batching, fairness and backpressure of writes."""

from collections import Counter

from kvorum.kv.commands import FEATURE_LEVEL
from kvorum.kv.region.batch_delay import BATCH_MS, DELAY_MS_MAX, BatchDelay
from kvorum.kv.region.proposals import BATCH_COST_MAX, Pending, Proposals
from kvorum.kv.shares import Shares
from kvorum.messages.client_codec import encode
from kvorum.messages.errors import ErrorCode
from kvorum.messages.payload import PAYLOAD_BYTES_MAX, REQUESTS_MAX, SessionWrite, decode_payload
from kvorum.sim.nodes.backlog import backlog
from tests.kv.conftest import FOLLOWER, LEADER, LIMITS, Node, get, put, refusals

WRITE = SessionWrite(1, 1, 1, ())


def pending(client, number, size, cost):
    return Pending(client, client, 1, number, size, cost, WRITE)


def requests_proposed(node):
    """Return the number of requests in each proposal."""
    return [len(decode_payload(message.payload, FEATURE_LEVEL).requests) for message in node.log]


def test_requests_that_arrive_while_a_batch_is_in_flight_form_the_next_batch(node):
    session, other = node.session(), node.session(b"other")

    node.server.on_frame(b"x", b"\xc1")
    node.send(b"clerk", put(session, 1), put(session, 2))
    node.send(b"clerk", put(session, 3))
    node.send(b"other", put(other, 1))
    assert requests_proposed(node) == [2]

    node.append()
    ((_, response),) = node.commit()
    assert response.through == 2, "one response covers both requests"
    assert requests_proposed(node) == [2]
    node.append()
    assert len(node.commit()) == 2


def test_a_slow_batch_does_not_block_the_next_one(node):
    session = node.session()
    node.send(b"clerk", put(session, 1))
    node.now_ms += BATCH_MS - 1
    node.send(b"clerk", put(session, 2))
    assert requests_proposed(node) == [1]

    node.now_ms += 1
    node.turn()

    assert requests_proposed(node) == [1, 1]


def test_a_batch_waits_longer_behind_many_writes(node):
    *sessions, late = [node.session(b"opener %d" % number) for number in range(22)]
    for session in sessions:
        node.send(b"%d" % session, put(session, 1))
    node.now_ms += BATCH_MS
    node.turn()
    node.now_ms += DELAY_MS_MAX - 1
    node.send(b"clerk", put(late, 1))
    assert requests_proposed(node) == [1, 20]

    node.now_ms += 1
    node.turn()

    assert requests_proposed(node) == [1, 20, 1]


def all_write(node, sessions, sequence):
    """Send one write per session, each from its own client, and append them as one batch."""
    for number, session in enumerate(sessions):
        node.server.on_frame(bytes([number]), encode(put(session, sequence)))
    node.turn()
    node.append()


def four_active_sessions(node):
    """Commit two batches from four clients, and return their sessions."""
    sessions = [node.session(bytes([number])) for number in range(4)]
    for sequence in (1, 2):
        all_write(node, sessions, sequence)
        node.commit()
    return sessions


def test_a_batch_waits_briefly_for_the_clients_that_were_just_answered(node):
    sessions = four_active_sessions(node)
    for number in range(3):
        node.send(bytes([number]), put(sessions[number], 3))
    assert (requests_proposed(node), node.region.proposals.is_delayed) == ([], True)
    node.send(b"\3", put(sessions[3], 3))
    assert (requests_proposed(node), node.region.proposals.is_delayed) == ([4], False)


def test_the_delay_ends_when_no_more_requests_arrive(node):
    sessions = four_active_sessions(node)
    node.send(b"\0", put(sessions[0], 3))
    assert node.region.proposals.is_delayed
    node.now_ms += 1
    node.turn()
    assert (requests_proposed(node), node.region.proposals.is_delayed) == ([1], False)


def test_a_batch_does_not_wait_for_a_client_that_sent_a_read(node):
    sessions = four_active_sessions(node)
    for number in range(3):
        node.send(bytes([number]), put(sessions[number], 3))
    node.send(b"\3", get(1, b"k"))
    assert (requests_proposed(node), node.region.proposals.is_delayed) == ([3], False)


def test_two_closed_loop_clients_share_their_batches(node):
    one, other = node.session(b"one"), node.session(b"other")
    node.send(b"one", put(one, 1))
    node.send(b"other", put(other, 1))
    node.append()
    node.commit()
    assert (requests_proposed(node), node.region.proposals.is_delayed) == ([], True)

    node.send(b"one", put(one, 2))
    assert requests_proposed(node) == [2]


def test_no_batch_waits_for_clients_that_were_refused(node):
    sessions = four_active_sessions(node)
    all_write(node, sessions, 3)
    node.server.on_raft(FOLLOWER)
    node.server.on_raft(LEADER)
    node.turn()
    node.send(b"\0", put(sessions[0], 3))
    assert not node.region.proposals.is_delayed


def test_no_batch_waits_for_clients_whose_entry_was_replaced(node):
    sessions = four_active_sessions(node)
    all_write(node, sessions, 3)
    assert {reply.code for _, reply in node.commit(term=4)} == {ErrorCode.NOT_LEADER}
    node.send(b"\0", put(sessions[0], 3))
    assert not node.region.proposals.is_delayed


def test_the_cost_in_flight_is_limited():
    node = Node(limits=LIMITS._replace(pending_bytes_max=10**8, value_bytes_max=10**7))
    sessions = [node.session(bytes([number])) for number in range(12)]
    for number, session in enumerate(sessions):
        value = bytes(BATCH_COST_MAX // 4)
        node.server.on_frame(bytes([number]), encode(put(session, 1, value=value)))
    node.turn()
    assert requests_proposed(node) == [1, 1, 1, 1]
    node.now_ms += BATCH_MS
    node.turn()
    assert requests_proposed(node) == [1, 1, 1, 1]

    node.append()
    assert len(node.commit()) == 4
    assert requests_proposed(node) == [1, 1, 1, 1]
    while node.log:
        node.append()
        node.commit()
    assert backlog(node.server).write_bytes == 0


def served(proposals, now_ms):
    """Commit the next batch and return how many requests each client had in it."""
    assert proposals.is_batch_due(now_ms)
    (entry,) = proposals.take_batches(now_ms)
    proposals.on_appended(proposals.on_proposed(entry), 3, now_ms)
    return Counter(pending.client for pending in proposals.on_committed(now_ms, 3)[0])


def test_a_greedy_client_does_not_starve_the_others():
    proposals = Proposals(Shares(10**9), 10**6, BatchDelay())
    quarter = BATCH_COST_MAX // 4
    for number in range(12):
        proposals.add(pending(b"greedy", number, 65_536, quarter))
    assert served(proposals, 1) == {b"greedy": 4}

    proposals.add(pending(b"modest", 1, 1, 1))
    for number in range(2):
        proposals.add(pending(b"equal", number, 65_536, quarter))

    assert served(proposals, 2) == {b"greedy": 2, b"modest": 1, b"equal": 2}
    assert served(proposals, 3) == {b"greedy": 4}
    assert served(proposals, 4) == {b"greedy": 2}
    assert proposals.is_idle


def test_a_batch_is_split_into_entries_by_size():
    node = Node(limits=LIMITS._replace(pending_bytes_max=10**7, value_bytes_max=10**6))
    session = node.session()

    sizes = [PAYLOAD_BYTES_MAX // 2, PAYLOAD_BYTES_MAX // 2, PAYLOAD_BYTES_MAX + 1]
    node.send(
        b"clerk", *(put(session, number, value=bytes(size)) for number, size in enumerate(sizes, 1))
    )

    assert requests_proposed(node) == [1, 1, 1]
    node.append()
    assert [reply.through for _, reply in node.commit()] == [1, 2, 3]


def test_a_request_larger_than_the_budget_is_admitted_alone():
    proposals = Proposals(Shares(100), 10, BatchDelay())

    assert proposals.add(pending(b"clerk", 1, 101, 101))
    assert not proposals.add(pending(b"other", 1, 1, 1))


def test_a_batch_is_split_into_entries_by_request_count():
    proposals = Proposals(Shares(10**9), 10**6, BatchDelay())
    for number in range(REQUESTS_MAX + 1):
        proposals.add(pending(b"clerk", number, 1, 1))

    assert [len(entry) for entry in proposals.take_batches(0)] == [REQUESTS_MAX, 1]


def test_answered_clients_are_forgotten_while_batches_overlap():
    proposals = Proposals(Shares(10**9), 10**6, BatchDelay())
    for number in range(1, 100):
        proposals.add(pending(b"%d" % number, 1, 1, 1))
        now_ms = number * BATCH_MS
        assert proposals.is_batch_due(now_ms)
        (entry,) = proposals.take_batches(now_ms)
        proposals.on_appended(proposals.on_proposed(entry), 3, number)
        proposals.on_committed(number - 1, 3)

    assert len(proposals._answered) == 1


def test_pending_requests_are_limited_per_client(node):
    session = node.session()
    requests = [put(session, number) for number in range(1, 5)]

    assert refusals(node.send(b"clerk", *requests)) == [(ErrorCode.OVERLOADED, "one:1")]
    assert node.send(b"other", put(session, 4)) == []
    node.append()
    node.commit()
    assert node.send(b"clerk", put(session, 5)) == []


def test_pending_bytes_are_limited(node):
    session = node.session()
    requests = [put(session, number, value=bytes(990)) for number in range(1, 8)]

    replies = [
        reply for number, each in enumerate(requests) for reply in node.send(bytes([number]), each)
    ]

    assert refusals(replies) == [(ErrorCode.OVERLOADED, "one:1")] * 4


def test_small_operations_are_charged_for_their_memory_overhead(node):
    session = node.session()
    one = put(session, 1, value=b"")
    many = one._replace(operations=one.operations * 35)
    assert len(encode(many)) < LIMITS.pending_bytes_max // 10

    assert node.send(b"clerk", many) == []
    assert refusals(node.send(b"other", many)) == [(ErrorCode.OVERLOADED, "one:1")]


def test_a_backlog_keeps_only_the_latest_copy_of_a_resent_request():
    proposals = Proposals(Shares(1_000), 100, BatchDelay())
    for number in (1, 3, 2, 2, 3):
        proposals.add(pending(b"clerk", number, 1, BATCH_COST_MAX))

    proposed = []
    while batches := proposals.take_batches(0):
        proposed.append([each.number for each in batches[0]])
        proposals.on_refused(proposals.on_proposed(batches[0]))

    assert proposed == [[1], [2], [3]] and not proposals.clients
