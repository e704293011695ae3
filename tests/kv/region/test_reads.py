"""kv/region/reads.py: reads share a question to Raft, and wait for the index that it gives."""

from kvorum.kv.commands.command import STEP_BYTES
from kvorum.kv.region import reads as reading
from kvorum.kv.region.proposals import BATCH_MS_MAX
from kvorum.kv.region.reads import TURN_READS_MAX
from kvorum.messages.client import LEASE, STALE, ErrorResponse, ReadResponse
from kvorum.messages.client_codec import encode
from kvorum.messages.errors import ErrorCode
from tests.kv.conftest import FOLLOWER, LIMITS, Node, get, opening, put, refusals


def test_the_reads_of_a_turn_share_one_question(node):
    """Decision 7: and those that trust the lease share another."""
    node.says(b"clerk", get(1, b"a"), get(2, b"b"), get(3, b"c", level=LEASE))

    assert [question.lease for question in node.asked] == [False, True]


def test_reads_leave_in_batches_too(node):
    """Decision 0004: one question for all that came while the last one was not answered."""
    node.says(b"clerk", get(1, b"k"))
    node.says(b"clerk", get(2, b"k"))
    node.says(b"other", get(3, b"k"))
    assert len(node.asked) == 1

    assert [reply.request_id for _, reply in node.answer_reads(0)] == [1]
    assert len(node.asked) == 1
    node.says(b"other", get(4, b"k"))
    node.now_ms += BATCH_MS_MAX
    node.turn()
    assert len(node.asked) == 2
    assert [reply.request_id for _, reply in node.answer_reads(0)] == [2, 3, 4]


def test_a_read_waits_until_its_index_is_applied(node):
    """R4: an earlier state would not hold all that was acknowledged before."""
    session = node.session()
    node.says(b"clerk", put(session, 1))
    node.says(b"reader", get(7, b"k"))

    assert node.answer_reads(2) == []
    node.place()
    assert node.commit()[1] == (b"reader", ReadResponse(7, 2, 0, (b"v",)))


def test_a_stale_read_is_answered_from_what_is_here(follower):
    """Opt-in: it asks nobody."""
    assert follower.says(b"clerk", get(7, b"k", level=STALE)) == [
        (b"clerk", ReadResponse(7, 1, 0, (None,)))
    ]


def test_a_greedy_reader_leaves_the_others_their_part_of_a_turn():
    """A turn looks up so many keys, and what is left waits for the next one."""
    follower = Node(FOLLOWER, LIMITS._replace(reads_max=5))
    keys = [b"k"] * (TURN_READS_MAX // 2)
    for number in range(4):
        follower.server.on_frame(b"greedy", encode(get(number, *keys, level=STALE)))
    follower.server.on_frame(b"modest", encode(get(9, b"k", level=STALE)))

    answered: list[list[int]] = []
    while follower.server.needs_turn or not answered:
        answered.append([reply.request_id for _, reply in follower.turn()])

    assert answered == [[9, 0, 1], [2, 3]]
    assert follower.server.system.reads.waiting == 0


def test_a_turn_ends_after_long_reads_and_their_client_is_refused_first(monkeypatch):
    """K6: few operations may take long, and then wait in such numbers that no others could."""
    monkeypatch.setattr(reading, "STEPS_MAX", 1)
    monkeypatch.setattr(reading, "DEFERRED_OF_CLIENT_MAX", 2)
    follower = Node(FOLLOWER, LIMITS._replace(reads_max=9))
    follower.store.put(1, b"long", bytes(2 * STEP_BYTES))
    long = get(1, b"long", level=STALE)

    assert len(follower.says(b"greedy", long, long, long)) == 1
    assert follower.says(b"greedy", long)[0][1].reason == ErrorCode.OVERLOADED


def test_a_restarted_node_answers_nothing_older_than_what_it_knew():
    """R3: a stale read waits until what was committed before the restart is applied again."""
    node = Node(committed=2)
    session = node.session()

    assert node.says(b"reader", get(7, b"k", level=STALE)) == []
    node.run(b"clerk", put(session, 1))
    assert node.says(b"reader", get(8, b"k", level=STALE)) == [
        (b"reader", ReadResponse(8, 2, 0, (b"v",)))
    ]


def test_stale_reads_that_waited_are_answered_once_it_caught_up():
    """From the state that it has then."""
    node = Node(committed=1)
    node.says(b"reader", get(7, b"k", level=STALE))

    replies = node.run(b"clerk", opening(1, 1))

    assert (b"reader", ReadResponse(7, 1, 0, (None,))) in replies
    assert not any(node.server.backlog)


def test_no_more_stale_reads_wait_than_their_bound():
    """O3: they count among all reads."""
    node = Node(committed=1)

    replies = node.says(b"reader", *(get(number, b"k", level=STALE) for number in range(4)))

    assert refusals(replies) == [(ErrorCode.OVERLOADED, "one:1")]


def test_a_read_without_an_index_is_told_to_ask_again(follower):
    """Leadership moved while it waited."""
    follower.says(b"clerk", get(7, b"k"))

    assert follower.answer_reads(None) == [
        (b"clerk", ErrorResponse(0, 7, ErrorCode.NOT_LEADER, "two:2"))
    ]


def test_no_more_reads_wait_than_their_bound(node):
    """O3: and those that were answered make room."""
    questions = [get(number, b"k") for number in range(4)]

    assert refusals(node.says(b"clerk", *questions)) == [(ErrorCode.OVERLOADED, "one:1")]
    node.answer_reads(0)
    assert node.says(b"clerk", questions[3]) == []
