"""kv/region/proposals.py: which requests share a batch, when it leaves, and how much may wait."""

from collections import Counter

from kvorum.kv.commands import FEATURE_LEVEL
from kvorum.kv.region.proposals import BATCH_COST_MAX, BATCH_MS_MAX, Proposals, Waiting
from kvorum.messages.client_codec import encode
from kvorum.messages.errors import ErrorCode
from kvorum.messages.payload import PAYLOAD_BYTES_MAX, REQUESTS_MAX, SessionWrite, decode_payload
from tests.kv.conftest import FOLLOWER, LEADER, LIMITS, Node, get, put, refusals

WRITING = SessionWrite(1, 1, 1, ())


def requests_proposed(node):
    """How many requests each proposal that Raft was handed holds."""
    return [len(decode_payload(message.payload, FEATURE_LEVEL).requests) for message in node.log]


def test_requests_that_come_while_a_batch_is_on_its_way_are_the_next_batch(node):
    """Decision 0004: what Raft does for an entry is shared by all that came meanwhile."""
    session, other = node.session(), node.session(b"other")

    node.server.on_frame(b"x", b"\xc1")
    node.says(b"clerk", put(session, 1), put(session, 2))
    node.says(b"clerk", put(session, 3))
    node.says(b"other", put(other, 1))
    assert requests_proposed(node) == [2]

    node.place()
    ((_, wrote),) = node.commit()
    assert wrote.through == 2, "the last answer to a clerk says all"
    assert requests_proposed(node) == [2]
    node.place()
    assert len(node.commit()) == 2


def test_a_batch_that_takes_long_does_not_hold_up_the_next(node):
    """A majority may be far away: the next batch leaves meanwhile."""
    session = node.session()
    node.says(b"clerk", put(session, 1))
    node.now_ms += BATCH_MS_MAX - 1
    node.says(b"clerk", put(session, 2))
    assert requests_proposed(node) == [1]

    node.now_ms += 1
    node.turn()

    assert requests_proposed(node) == [1, 1]


def all_write(node, sessions, sequence):
    """Clients 0, 1 and so on write in one batch, which Raft has in its log."""
    for number, session in enumerate(sessions):
        node.server.on_frame(bytes([number]), encode(put(session, sequence)))
    node.turn()
    node.place()


def four_answered(node):
    """The sessions of four clients that were in the batch just answered, and in the one before."""
    sessions = [node.session(bytes([at])) for at in range(4)]
    for sequence in (1, 2):
        all_write(node, sessions, sequence)
        node.commit()
    return sessions


def test_a_batch_waits_a_moment_for_the_clients_that_were_just_answered(node):
    """They ask again at once; to leave with the first request would make a batch for it alone."""
    sessions = four_answered(node)
    for number in range(3):
        node.says(bytes([number]), put(sessions[number], 3))
    assert (requests_proposed(node), node.server.is_delayed) == ([], True)
    node.says(b"\3", put(sessions[3], 3))
    assert (requests_proposed(node), node.server.is_delayed) == ([4], False)


def test_a_batch_does_not_wait_long_for_more(node):
    """The clients that were answered may have nothing more to ask."""
    sessions = four_answered(node)
    node.says(b"\0", put(sessions[0], 3))
    assert node.server.is_delayed
    node.now_ms += 1
    node.turn()
    assert (requests_proposed(node), node.server.is_delayed) == ([1], False)


def test_a_batch_does_not_wait_for_a_client_that_has_asked_for_something_else(node):
    """A read is no write, but a client that waits for one does not write meanwhile."""
    sessions = four_answered(node)
    for number in range(3):
        node.says(bytes([number]), put(sessions[number], 3))
    node.says(b"\3", get(1, b"k"))
    assert (requests_proposed(node), node.server.is_delayed) == ([3], False)


def test_two_clients_that_ask_without_a_pause_share_their_batches(node):
    """The one that asked while the other's batch was on its way waits for that other one."""
    one, other = node.session(b"one"), node.session(b"other")
    node.says(b"one", put(one, 1))
    node.says(b"other", put(other, 1))
    node.place()
    node.commit()
    assert (requests_proposed(node), node.server.is_delayed) == ([], True)

    node.says(b"one", put(one, 2))
    assert requests_proposed(node) == [2]


def test_no_batch_waits_for_clients_that_were_refused(node):
    """A client that does not know what became of its write looks for a leader first."""
    sessions = four_answered(node)
    all_write(node, sessions, 3)
    node.server.on_local(FOLLOWER)
    node.server.on_local(LEADER)
    node.turn()
    node.says(b"\0", put(sessions[0], 3))
    assert not node.server.is_delayed


def test_no_batch_waits_for_clients_whose_entry_was_replaced(node):
    """They are told that this node does not lead, and ask elsewhere."""
    sessions = four_answered(node)
    all_write(node, sessions, 3)
    assert {reply.reason for _, reply in node.commit(term=4)} == {ErrorCode.NOT_LEADER}
    node.says(b"\0", put(sessions[0], 3))
    assert not node.server.is_delayed


def test_a_batch_is_no_longer_than_its_bound():
    """Each actor handles it in one turn: what is more waits until that much is settled."""
    node = Node(limits=LIMITS._replace(pending_bytes_max=10**8, value_bytes_max=10**7))
    sessions = [node.session(bytes([at])) for at in range(6)]
    for number, session in enumerate(sessions):
        value = bytes(BATCH_COST_MAX // 4)
        node.server.on_frame(bytes([number]), encode(put(session, 1, value=value)))
    node.turn()
    assert requests_proposed(node) == [1, 1, 1, 1]
    node.now_ms += BATCH_MS_MAX
    node.turn()
    assert requests_proposed(node) == [1, 1, 1, 1]

    node.place()
    assert len(node.commit()) == 4
    assert requests_proposed(node) == [1, 1]
    node.place()
    assert len(node.commit()) == 2
    assert node.server.backlog.request_bytes == 0


def served(proposals, now_ms):
    """The clients whose requests are in the next batch, which is settled at once."""
    assert proposals.may_leave(now_ms)
    (entry,) = proposals.next_batch(now_ms)
    proposals.propose(now_ms, entry)
    proposals.place(now_ms, 3, now_ms)
    return Counter(waiting.client for waiting in proposals.committed(now_ms, 3)[0])


def test_a_greedy_client_leaves_the_others_their_part_of_a_batch():
    """A modest client's request is in the next batch, however much others have waiting."""
    proposals = Proposals(10**9, 10**6)
    quarter = BATCH_COST_MAX // 4
    for number in range(12):
        proposals.gather(Waiting(b"greedy", 1, number, 65_536, quarter), WRITING)
    assert served(proposals, 1) == {b"greedy": 4}

    proposals.gather(Waiting(b"modest", 2, 1, 1, 1), WRITING)
    for number in range(2):
        proposals.gather(Waiting(b"equal", 3, number, 65_536, quarter), WRITING)

    assert served(proposals, 2) == {b"greedy": 2, b"modest": 1, b"equal": 2}
    assert served(proposals, 3) == {b"greedy": 4}
    assert served(proposals, 4) == {b"greedy": 2}
    assert proposals.is_idle


def test_small_requests_pass_large_ones_which_still_find_room():
    """Each batch has what is small, and one large value."""
    proposals = Proposals(10**9, 10**6)
    for number in range(3):
        proposals.gather(Waiting(b"large%d" % number, 1, 1, 1, BATCH_COST_MAX), WRITING)
    for round_ in range(1, 4):
        proposals.gather(Waiting(b"small", 2, round_, 1, 1000), WRITING)
        assert served(proposals, round_) == {b"small": 1, b"large%d" % (round_ - 1): 1}


def test_an_entry_is_closed_at_its_bound():
    """Large requests of one turn take several entries, in order; a larger one has its own."""
    node = Node(limits=LIMITS._replace(pending_bytes_max=10**7, value_bytes_max=10**6))
    session = node.session()

    sizes = [PAYLOAD_BYTES_MAX // 2, PAYLOAD_BYTES_MAX // 2, PAYLOAD_BYTES_MAX + 1]
    node.says(b"clerk", *(put(session, at, value=bytes(size)) for at, size in enumerate(sizes, 1)))

    assert requests_proposed(node) == [1, 1, 1]
    node.place()
    assert [reply.through for _, reply in node.commit()] == [1, 2, 3]


def test_a_request_above_the_bound_of_all_is_let_in_alone():
    """Refused for ever, it would keep its clerk from everything behind it."""
    proposals = Proposals(bytes_max=100, client_requests_max=10)
    large = Waiting(b"clerk", 1, 1, size=101, cost=101)

    assert proposals.has_room(b"clerk", large.size)
    proposals.gather(large, WRITING)
    assert not proposals.has_room(b"other", 1)


def test_an_entry_holds_no_more_requests_than_its_bound():
    """Many small requests take several entries too."""
    proposals = Proposals(10**9, 10**6)
    for number in range(REQUESTS_MAX + 1):
        proposals.gather(Waiting(b"clerk", 1, number, 1, 1), WRITING)

    assert [len(entry) for entry in proposals.next_batch(0)] == [REQUESTS_MAX, 1]


def test_while_batches_overlap_clients_that_were_answered_long_ago_are_forgotten():
    """A distant majority keeps several on their way for ever, and clients come and go."""
    proposals = Proposals(10**9, 10**6)
    for number in range(1, 100):
        proposals.gather(Waiting(b"%d" % number, 1, 1, 1, 1), WRITING)
        now_ms = number * BATCH_MS_MAX
        assert proposals.may_leave(now_ms)
        (entry,) = proposals.next_batch(now_ms)
        proposals.propose(number, entry)
        proposals.database(number, 3, number)
        proposals.committed(number - 1, 3)

    assert len(proposals._answered) == 1


def test_a_client_has_no_more_requests_waiting_than_its_bound(node):
    """O3: beyond it OVERLOADED; answers make room again, and other clients have their own."""
    session = node.session()
    requests = [put(session, number) for number in range(1, 5)]

    assert refusals(node.says(b"clerk", *requests)) == [(ErrorCode.OVERLOADED, "one:1")]
    assert node.says(b"other", put(session, 4)) == []
    node.place()
    node.commit()
    assert node.says(b"clerk", put(session, 5)) == []


def test_no_more_bytes_wait_than_their_bound(node):
    """O3: a node under more load than it can take refuses and does not grow."""
    session = node.session()
    requests = [put(session, number, value=bytes(990)) for number in range(1, 8)]

    replies = [
        reply for at, found in enumerate(requests) for reply in node.says(bytes([at]), found)
    ]

    assert refusals(replies) == [(ErrorCode.OVERLOADED, "one:1")] * 3


def test_small_operations_count_for_what_they_take_in_memory(node):
    """O3, K6: thirty bytes of them would else hold a hundred times as much."""
    session = node.session()
    one = put(session, 1, value=b"")
    many = one._replace(operations=one.operations * 35)
    assert len(encode(many)) < LIMITS.pending_bytes_max // 10

    assert node.says(b"clerk", many) == []
    assert refusals(node.says(b"other", many)) == [(ErrorCode.OVERLOADED, "one:1")]
