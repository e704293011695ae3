"""A clerk's reads: asked together, answered in pieces, asked again under another id."""

from random import Random

import pytest

from kvorum.kv.client.op import changes, count_page
from kvorum.kv.client.outcomes import NEVER, Failed, Ok
from kvorum.kv.client.reads import ReadCall, ReadQueue
from kvorum.kv.commands import encode
from kvorum.kv.commands.command import Key
from kvorum.kv.commands.get import Get
from kvorum.messages.client import LINEARIZABLE, STALE, WAIT, Operation, ReadRequest, ReadResponse
from kvorum.messages.client_codec import OPERATIONS_MAX
from kvorum.messages.errors import ErrorCode

WINDOW = 8_192


def get(key: bytes) -> Operation:
    """Read that key."""
    return encode(Get(Key(key)))


def reads_of(*keys: bytes, level: int = LINEARIZABLE) -> ReadQueue:
    """Reads named by their keys, each until the time of its place."""
    reads = ReadQueue(10_000)
    for place, key in enumerate(keys, 1):
        assert reads.submit(level, ReadCall(key, get(key), float(place)))
    return reads


def test_all_that_wait_share_a_question():
    """One for each level."""
    reads = reads_of(b"a", b"b")
    reads.submit(STALE, ReadCall(b"c", get(b"c"), 1.0))

    assert reads.requests(5, WINDOW) == [
        ReadRequest(5, LINEARIZABLE, (get(b"a"), get(b"b"))),
        ReadRequest(6, STALE, (get(b"c"),)),
    ]
    assert reads.requests(7, WINDOW) == []
    assert reads.on_response(ReadResponse(6, 1, 0, (None,))) == [(b"c", Ok(None, 1))]
    assert reads.on_response(ReadResponse(5, 1, 0, (b"1", None))) == [
        (b"a", Ok(b"1", 1)),
        (b"b", Ok(None, 1)),
    ]
    assert (reads.pending, reads.in_flight) == (0, 0)


def test_watches_of_the_same_range_share_a_question():
    """Also one that comes later; one that has heard less asks for itself."""
    news, older = encode(changes(after=7).command), encode(changes(after=6).command)
    reads = ReadQueue(10)
    for token, operation in (("a", news), ("b", news), ("c", older)):
        reads.submit(WAIT, ReadCall(token, operation, NEVER))
    assert reads.requests(1, WINDOW) == [
        ReadRequest(1, WAIT, (news,)),
        ReadRequest(2, WAIT, (older,)),
    ]
    reads.submit(WAIT, ReadCall("d", news, NEVER))
    assert reads.requests(3, WINDOW) == []

    answer = ReadResponse(1, 8, 0, ((ErrorCode.OK, 8, ()),))
    told = Ok((8, ()), 8)
    assert reads.on_response(answer) == [("a", told), ("b", told), ("d", told)]
    assert (reads.pending, reads.in_flight) == (1, 1)
    reads.submit(WAIT, ReadCall("a", news, NEVER))
    reads.resend_all()
    assert reads.requests(4, WINDOW) == [
        ReadRequest(4, WAIT, (news,)),
        ReadRequest(5, WAIT, (older,)),
    ]


def test_answers_come_in_pieces():
    """C3: in any order, some twice; what lies outside of the question is not heard."""
    reads = reads_of(b"a", b"b", b"c")
    reads.requests(1, WINDOW)

    assert reads.on_response(ReadResponse(1, 1, 2, (b"3",))) == []
    assert reads.on_response(ReadResponse(1, 1, 2, (b"3", b"4", b"5"))) == []
    assert reads.on_response(ReadResponse(1, 1, 9, (b"9",))) == []
    assert reads.on_response(ReadResponse(1, 1, 0, ())) == []
    found = reads.on_response(ReadResponse(1, 1, 0, (b"1", b"2")))
    assert found == [(b"a", Ok(b"1", 1)), (b"b", Ok(b"2", 1)), (b"c", Ok(b"3", 1))]


def test_a_question_is_asked_again_under_another_id():
    """R1: an answer to the old one comes too late."""
    reads = reads_of(b"a")
    reads.requests(1, WINDOW)
    reads.resend_all()

    assert reads.on_response(ReadResponse(1, 1, 0, (b"1",))) == []
    assert reads.requests(2, WINDOW) == [ReadRequest(2, LINEARIZABLE, (get(b"a"),))]
    reads.resend(99)
    assert reads.requests(3, WINDOW) == []
    assert reads.on_response(ReadResponse(2, 1, 0, (b"1",))) == [(b"a", Ok(b"1", 1))]


def test_questions_are_bounded():
    """By reads in one, and by the window."""
    reads = reads_of(*[b"k"] * (OPERATIONS_MAX + 2))
    assert [len(question.operations) for question in reads.requests(1, 3)] == [3]
    assert reads.requests(2, 3) == []
    assert [len(question.operations) for question in reads.requests(2, WINDOW)] == [
        OPERATIONS_MAX - 1
    ]


def test_a_deadline_is_kept_wherever_the_read_is():
    """Waiting or asked; an answer that comes later finds nobody."""
    reads = reads_of(b"a", b"b", b"c")
    reads.requests(1, 2)

    assert reads.expire(0.5, ErrorCode.UNAVAILABLE) == []
    assert reads.expire(1.0, ErrorCode.UNAVAILABLE) == [(b"a", Failed(ErrorCode.UNAVAILABLE))]
    assert reads.due == 2.0
    assert reads.on_response(ReadResponse(1, 1, 0, (b"1", b"2"))) == [(b"b", Ok(b"2", 1))]
    assert reads.expire(3.0, ErrorCode.UNAVAILABLE) == [(b"c", Failed(ErrorCode.UNAVAILABLE))]
    assert reads.requests(2, WINDOW) == []
    assert reads.due == NEVER


def test_nobody_waits_for_a_question_of_expired_reads():
    """It is forgotten, and is not asked again."""
    reads = reads_of(b"a")
    reads.requests(1, WINDOW)
    reads.expire(1.0, ErrorCode.UNAVAILABLE)

    assert reads.in_flight == 0
    reads.resend_all()
    assert reads.requests(2, WINDOW) == []


def test_an_older_state_is_no_answer_unless_it_was_asked_for():
    """R5."""
    reads, stale = reads_of(b"a"), reads_of(b"a", level=STALE)
    for asked in (reads, stale):
        asked.requests(1, WINDOW)

    assert reads.is_stale(ReadResponse(1, 9, 0, (b"1",)), revision=10)
    assert not reads.is_stale(ReadResponse(1, 10, 0, (b"1",)), revision=10)
    assert not reads.is_stale(ReadResponse(2, 9, 0, (b"1",)), revision=10)
    assert not stale.is_stale(ReadResponse(1, 9, 0, (b"1",)), revision=10)


def test_at_the_bound_no_more_are_taken():
    """What is settled makes room."""
    reads = ReadQueue(1)
    assert reads.submit(STALE, ReadCall(1, get(b"k"), 1.0))
    assert not reads.submit(STALE, ReadCall(2, get(b"k"), 1.0))
    assert reads.fail_all(ErrorCode.CLOSED) == [(1, Failed(ErrorCode.CLOSED))]
    assert reads.submit(STALE, ReadCall(2, get(b"k"), 1.0))


@pytest.mark.parametrize("seed", range(20))
def test_its_counts_are_those_of_what_it_holds(seed):
    """Whatever happens to questions and reads: a count that drifts closes the window for good."""
    random = Random(seed)
    reads = ReadQueue(50)
    asked: dict[int, ReadRequest] = {}
    for now in range(500):
        match random.randrange(6):
            case 0 | 1:
                deadline = now + random.choice((5.0, 50.0, 1_000.0))
                reads.submit(random.randrange(3), ReadCall(now, get(b"k"), deadline))
            case 2:
                asked |= {found.request_id: found for found in reads.requests(10 * now, 7)}
            case 3 if asked:
                question = random.choice(list(asked.values()))
                first, count = random.randrange(4), random.randrange(9)
                reads.on_response(ReadResponse(question.request_id, 1, first, (b"v",) * count))
            case 4:
                reads.resend(random.choice([0, *asked]))
            case 5:
                reads.expire(now, ErrorCode.UNAVAILABLE)
        on_way = [call for question in reads._sent.values() for call in question.calls]
        waiting = [call for calls in reads._unsent.values() for call in calls]
        assert reads.in_flight == len(on_way) <= 7
        assert reads.pending == sum(call.token is not None for call in on_way + waiting)
        assert all(question.calls for question in reads._sent.values())

    reads.fail_all(ErrorCode.CLOSED)
    assert (reads.pending, reads.in_flight) == (0, 0)


def test_a_heavy_read_is_asked_alone():
    """K6: servers refuse it beside others."""
    reads = ReadQueue(10)
    heavy = encode(count_page().command)
    for name, operation in enumerate([get(b"a"), heavy, heavy, get(b"b"), get(b"c")]):
        reads.submit(LINEARIZABLE, ReadCall(name, operation, 1.0))

    asked = [question.operations for question in reads.requests(1, WINDOW)]

    assert asked == [(get(b"a"),), (heavy,), (heavy,), (get(b"b"), get(b"c"))]


def test_an_answer_that_is_an_array_opens_with_a_reason():
    """What the state does not allow fails, with the limit that says no; the others are done."""
    reads = reads_of(b"a", b"b", b"c")
    reads.requests(1, WINDOW)

    found = reads.on_response(
        ReadResponse(1, 9, 0, ((ErrorCode.OK, 5, b"x"), (ErrorCode.COMPACTED, 7), b"v"))
    )

    assert found == [
        (b"a", Ok((5, b"x"), 9)),
        (b"b", Failed(ErrorCode.COMPACTED, 7)),
        (b"c", Ok(b"v", 9)),
    ]
