"""The read queue: batching, partial responses, resends and deadlines."""

from random import Random

import pytest

from kvorum.kv.clerk.op import count
from kvorum.kv.clerk.outcomes import NEVER, Failed, Ok
from kvorum.kv.clerk.reads import ReadCall, ReadQueue
from kvorum.kv.commands import encode
from kvorum.kv.commands.command import Key
from kvorum.kv.commands.get import Get
from kvorum.messages.client import LINEARIZABLE, STALE, Operation, ReadRequest, ReadResponse
from kvorum.messages.client_codec import OPERATIONS_MAX
from kvorum.messages.errors import ErrorCode

WINDOW = 8_192


def get(key: bytes) -> Operation:
    return encode(Get(Key(key)))


def queue_with(*keys: bytes, consistency: int = LINEARIZABLE) -> ReadQueue:
    """Queue a read for each key. Its token is the key, and its deadline is its position."""
    reads = ReadQueue(10_000)
    for position, key in enumerate(keys, 1):
        assert reads.submit(consistency, ReadCall(key, get(key), float(position)))
    return reads


def test_queued_reads_share_one_request_per_consistency_level():
    reads = queue_with(b"a", b"b")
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


def test_parts_of_a_response_may_be_reordered_duplicated_or_out_of_range():
    reads = queue_with(b"a", b"b", b"c")
    reads.requests(1, WINDOW)

    assert reads.on_response(ReadResponse(1, 1, 2, (b"3",))) == []
    assert reads.on_response(ReadResponse(1, 1, 2, (b"3", b"4", b"5"))) == []
    assert reads.on_response(ReadResponse(1, 1, 9, (b"9",))) == []
    assert reads.on_response(ReadResponse(1, 1, 0, ())) == []
    result = reads.on_response(ReadResponse(1, 1, 0, (b"1", b"2")))
    assert result == [(b"a", Ok(b"1", 1)), (b"b", Ok(b"2", 1)), (b"c", Ok(b"3", 1))]


@pytest.mark.parametrize(("first", "second"), [(1, 2), (2, 1)])
def test_the_first_complete_response_to_a_resent_read_wins_and_none_are_mixed(first, second):
    reads = queue_with(b"a", b"b")
    reads.requests(1, WINDOW)
    reads.resend_all()
    assert reads.requests(2, WINDOW) == [ReadRequest(2, LINEARIZABLE, (get(b"a"), get(b"b")))]

    assert reads.on_response(ReadResponse(first, 1, 0, (b"1",))) == []
    assert reads.on_response(ReadResponse(second, 2, 1, (b"other",))) == []
    completed = reads.on_response(ReadResponse(first, 1, 1, (b"2",)))

    assert completed == [(b"a", Ok(b"1", 1)), (b"b", Ok(b"2", 1))]
    assert reads.expire(0, ErrorCode.UNAVAILABLE) == []
    assert (reads.pending, reads.in_flight, reads.find(second)) == (0, 0, None)


def test_requests_are_bounded_by_size_and_by_the_window():
    reads = queue_with(*[b"k"] * (OPERATIONS_MAX + 2))
    assert [len(request.operations) for request in reads.requests(1, 3)] == [3]
    assert reads.requests(2, 3) == []
    assert [len(request.operations) for request in reads.requests(2, WINDOW)] == [
        OPERATIONS_MAX - 1
    ]


def test_deadlines_apply_to_both_queued_and_sent_reads():
    reads = queue_with(b"a", b"b", b"c")
    reads.requests(1, 2)

    assert reads.expire(0.5, ErrorCode.UNAVAILABLE) == []
    assert reads.expire(1.0, ErrorCode.UNAVAILABLE) == [(b"a", Failed(ErrorCode.UNAVAILABLE))]
    assert reads.due == 2.0
    assert reads.on_response(ReadResponse(1, 1, 0, (b"1", b"2"))) == [(b"b", Ok(b"2", 1))]
    assert reads.expire(3.0, ErrorCode.UNAVAILABLE) == [(b"c", Failed(ErrorCode.UNAVAILABLE))]
    assert reads.requests(2, WINDOW) == []
    assert reads.due == NEVER


def test_a_request_whose_reads_have_all_expired_is_not_resent():
    reads = queue_with(b"a")
    reads.requests(1, WINDOW)
    reads.expire(1.0, ErrorCode.UNAVAILABLE)

    assert reads.in_flight == 0
    reads.resend_all()
    assert reads.requests(2, WINDOW) == []


def test_only_a_stale_read_may_return_an_older_revision():
    reads, stale = queue_with(b"a"), queue_with(b"a", consistency=STALE)
    for sent in (reads, stale):
        sent.requests(1, WINDOW)

    assert reads.is_stale(ReadResponse(1, 9, 0, (b"1",)), revision=10)
    assert not reads.is_stale(ReadResponse(1, 10, 0, (b"1",)), revision=10)
    assert not reads.is_stale(ReadResponse(2, 9, 0, (b"1",)), revision=10)
    assert not stale.is_stale(ReadResponse(1, 9, 0, (b"1",)), revision=10)


def test_a_full_queue_refuses_reads_until_one_completes():
    reads = ReadQueue(1)
    assert reads.submit(STALE, ReadCall(1, get(b"k"), 1.0))
    assert not reads.submit(STALE, ReadCall(2, get(b"k"), 1.0))
    assert reads.fail_all(ErrorCode.CLOSED) == [(1, Failed(ErrorCode.CLOSED))]
    assert reads.submit(STALE, ReadCall(2, get(b"k"), 1.0))


@pytest.mark.parametrize("seed", range(20))
def test_the_counters_match_the_contents(seed):
    """If the in-flight count drifted upward, the client would eventually stop sending reads."""
    random = Random(seed)
    reads = ReadQueue(50)
    sent: dict[int, ReadRequest] = {}
    for now in range(500):
        match random.randrange(7):
            case 0 | 1:
                deadline = now + random.choice((5.0, 50.0, 1_000.0))
                reads.submit(random.randrange(3), ReadCall(now, get(b"k"), deadline))
            case 2:
                sent |= {result.request_id: result for result in reads.requests(10 * now, 7)}
            case 3 if sent:
                request = random.choice(list(sent.values()))
                offset, count = random.randrange(4), random.randrange(9)
                reads.on_response(ReadResponse(request.request_id, 1, offset, (b"v",) * count))
            case 4:
                reads.resend(random.choice([0, *sent]))
            case 5:
                reads.expire(now, ErrorCode.UNAVAILABLE)
            case 6:
                reads.resend_all()
        in_flight = [call for request in reads._sent.values() for call in request.calls]
        waiting = [call for calls in reads._unsent.values() for call in calls]
        assert reads.in_flight == len(in_flight) <= 7
        assert reads.pending == sum(call.token is not None for call in in_flight + waiting)
        assert all(request.calls for request in reads._sent.values())

    reads.fail_all(ErrorCode.CLOSED)
    assert (reads.pending, reads.in_flight) == (0, 0)


def test_a_heavy_read_is_sent_alone():
    reads = ReadQueue(10)
    heavy = encode(count().command)
    for name, operation in enumerate([get(b"a"), heavy, heavy, get(b"b"), get(b"c")]):
        reads.submit(LINEARIZABLE, ReadCall(name, operation, 1.0))

    sent = [request.operations for request in reads.requests(1, WINDOW)]

    assert sent == [(get(b"a"),), (heavy,), (heavy,), (get(b"b"), get(b"c"))]


def test_an_array_result_starts_with_an_error_code():
    reads = queue_with(b"a", b"b", b"c")
    reads.requests(1, WINDOW)

    result = reads.on_response(
        ReadResponse(1, 9, 0, ((ErrorCode.OK, 5, b"x"), (ErrorCode.COMPACTED, 7), b"v"))
    )

    assert result == [
        (b"a", Ok((5, b"x"), 9)),
        (b"b", Failed(ErrorCode.COMPACTED, 7)),
        (b"c", Ok(b"v", 9)),
    ]
