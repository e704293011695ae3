"""A clerk's writes: numbers without a gap, windows, results, and which calls have failed."""

import pytest

from kvorum.kv.client.op import create, delete_prefix, previous, put
from kvorum.kv.client.outcomes import NEVER, Failed, Ok, Unknown
from kvorum.kv.client.write_queue import (
    NOOP,
    REQUEST_BYTES,
    TRANSMISSIONS_MAX,
    Bounds,
    Refusal,
    WriteQueue,
)
from kvorum.kv.commands import LARGE_RESULTS_MAX, encode
from kvorum.kv.commands.command import Key, Value, approximate_size
from kvorum.kv.commands.put import Append
from kvorum.messages.client import BatchResult, Operation, Result, WriteRequest
from kvorum.messages.client_codec import OPERATIONS_MAX
from kvorum.messages.errors import ErrorCode

WINDOW = 8_192
LIGHT = encode(create("k", "v").command)


def append(value: bytes = b"v") -> Operation:
    """A write with a value of that length."""
    return encode(Append(Key(b"k"), Value(value)))


def executed(last: int, revision: int | None = None) -> tuple[BatchResult, ...]:
    """All up to this number, each of which made a revision, its own number if none is named."""
    return (BatchResult(last, last if revision is None else revision, ()),)


def queue_of(count: int, value: bytes = b"v", **bounds: int) -> WriteQueue:
    """Calls named 1, 2, ... that wait, each until the time of its name; the session is open."""
    limits = Bounds(calls_max=10_000, bytes_max=10**9, window_bytes=4_194_304)
    queue = WriteQueue(limits._replace(**bounds))
    queue.restart(7, ErrorCode.SESSION_EXPIRED)
    for number in range(1, count + 1):
        assert queue.submit(number, append(value), float(number))
    return queue


def sizes(queue: WriteQueue, endpoint: str = "a", window: int = WINDOW) -> list[tuple[int, int]]:
    """The first number and the count of operations of each frame that may be sent."""
    return [
        (frame.first_sequence, len(frame.operations)) for frame in queue.requests(endpoint, window)
    ]


def test_all_that_waits_leaves_in_one_frame():
    """And only once, until it is to be sent again."""
    queue = queue_of(3)

    assert sizes(queue) == [(1, 3)]
    assert sizes(queue) == []
    queue.resend()
    assert sizes(queue) == [(1, 3)]


def test_frames_are_bounded():
    """By operations, by bytes, and by the window; one large operation has a frame of its own."""
    assert sizes(queue_of(OPERATIONS_MAX + 1)) == [(1, OPERATIONS_MAX), (OPERATIONS_MAX + 1, 1)]
    assert sizes(queue_of(3, bytes(REQUEST_BYTES))) == [(1, 1), (2, 1), (3, 1)]
    assert sizes(queue_of(3, bytes(1000), window_bytes=2500)) == [(1, 2)]
    assert sizes(queue_of(3, bytes(1000), window_bytes=10)) == [(1, 1)]
    assert sizes(queue_of(9), window=4) == [(1, 4)]


def test_one_answer_settles_all_before_it():
    """What was executed is done, in order; the window opens again."""
    queue = queue_of(5)
    sizes(queue, window=3)

    assert queue.on_executed(2, executed(2)) == [(1, Ok(1, 1)), (2, Ok(2, 2))]
    assert sizes(queue, window=3) == [(4, 2)]
    assert queue.on_executed(2, executed(2)) == []
    assert queue.on_executed(5, executed(5)) == [(3, Ok(3, 3)), (4, Ok(4, 4)), (5, Ok(5, 5))]
    assert (queue.pending, queue.in_flight) == (0, 0)


def test_each_call_gets_the_result_of_its_own_operation():
    """However servers grouped them, and though some of what they tell is known already."""
    queue = queue_of(6)
    sizes(queue)
    told = (
        BatchResult(2, 12, ()),
        BatchResult(4, 13, (Result(12, ErrorCode.TOO_LARGE, 99), Result(13, ErrorCode.OK, None))),
        BatchResult(6, 14, (Result(14, ErrorCode.OK, True), Result(14, ErrorCode.OK, False))),
    )

    assert queue.on_executed(1, told[:1]) == [(1, Ok(11, 11))]
    assert queue.on_executed(6, told) == [
        (2, Ok(12, 12)),
        (3, Failed(ErrorCode.TOO_LARGE, 99)),
        (4, Ok(13, 13)),
        (5, Ok(True, 14)),
        (6, Ok(False, 14)),
    ]


def test_without_its_result_no_call_ends():
    """A late answer to an earlier request may tell of more than it has results for."""
    queue = queue_of(3)
    sizes(queue)

    assert queue.on_executed(3, executed(2)) == []
    assert queue.on_executed(3, ()) == []
    assert queue.on_executed(3, (BatchResult(3, 3, (Result(3, ErrorCode.OK, None),)),)) == []
    assert queue.pending == 3


def test_results_that_have_arrived_are_acknowledged():
    """With the next writes, or by itself where none are waited for."""
    queue = queue_of(3)
    sizes(queue, window=2)
    queue.on_executed(2, executed(2))
    assert not queue.has_unacknowledged, "the next writes will tell"

    (writes,) = queue.requests("a", WINDOW)
    assert (writes.first_sequence, writes.acknowledged_below) == (3, 3)
    queue.on_executed(3, with_results(3))
    assert queue.has_unacknowledged

    assert queue.acknowledgement() == WriteRequest(7, 3, 4, ())
    assert queue.has_unacknowledged, "until a server confirms it"
    queue.on_executed(3, ())
    assert not queue.has_unacknowledged


def test_results_that_take_no_room_need_no_acknowledgement():
    """Else each lone put would cost a second entry in the log."""
    queue = queue_of(1)
    sizes(queue)
    queue.on_executed(1, executed(1))

    assert not queue.has_unacknowledged


def test_a_refused_acknowledgement_is_no_refusal_of_the_next_write():
    """C1: that one may be executed already, and its caller would be told that it is not."""
    queue = queue_of(1)
    sizes(queue)
    queue.on_executed(1, with_results(1))
    acknowledgement = queue.acknowledgement()
    queue.submit(2, append(b"next"), 9.0)
    sizes(queue)

    refusal = queue.on_refused("a", acknowledgement.first_sequence, is_certain=True)

    assert refusal.cleared == []
    assert queue.abandon_all(ErrorCode.DISK_FULL) == [(2, Unknown(ErrorCode.DISK_FULL))]


def with_results(through):
    """What a server says of operations that have something to tell."""
    return (BatchResult(through, through, (Result(through, ErrorCode.OK, True),)),)


def test_an_answer_to_what_was_never_sent_is_no_answer():
    """C3: a server cannot have executed it, whatever it says."""
    queue = queue_of(3)
    sizes(queue, window=1)

    assert queue.on_executed(3, executed(3)) == [(1, Ok(1, 1))]
    assert sizes(queue) == [(2, 2)]


def test_what_was_never_sent_is_not_done():
    """At its deadline it failed, and its number is not used."""
    queue = queue_of(2)

    assert queue.due == 1.0
    assert queue.expire(0.9, ErrorCode.UNAVAILABLE) == []
    assert queue.expire(1.0, ErrorCode.UNAVAILABLE) == [(1, Failed(ErrorCode.UNAVAILABLE))]
    assert queue.due == 2.0
    assert sizes(queue) == [(1, 1)]
    assert queue.on_executed(1, executed(1)) == [(2, Ok(1, 1))]
    assert queue.expire(2.0, ErrorCode.UNAVAILABLE) == []
    assert queue.due == NEVER


def test_what_was_sent_is_unknown_and_does_nothing_later():
    """C1: its number is sent on, with nothing in it."""
    queue = queue_of(2)
    sizes(queue)

    assert queue.expire(1.0, ErrorCode.UNAVAILABLE) == [(1, Unknown(ErrorCode.UNAVAILABLE))]
    queue.resend()
    (frame,) = queue.requests("b", WINDOW)
    assert frame.first_sequence == 1
    assert frame.operations[0] == NOOP != frame.operations[1]
    assert queue.on_executed(2, executed(2)) == [(2, Ok(2, 2))]


def test_a_refusal_of_the_only_transmission_clears_it():
    """Nobody executed it, so it is not done when it is given up."""
    queue = queue_of(2)
    sizes(queue)

    assert [call.token for call in queue.on_refused("a", 1, is_certain=True).cleared] == [1, 2]
    assert queue.abandon_all(ErrorCode.DISK_FULL) == [
        (1, Failed(ErrorCode.DISK_FULL)),
        (2, Failed(ErrorCode.DISK_FULL)),
    ]


@pytest.mark.parametrize("endpoint", ["a", "b"])
def test_a_refusal_of_one_of_two_transmissions_clears_nothing(endpoint):
    """The other may be executed, on the same server or on another."""
    queue = queue_of(1)
    sizes(queue)
    queue.resend()
    sizes(queue, endpoint)
    queue.on_refused("a", 1, is_certain=True)

    assert queue.abandon_all(ErrorCode.OVERLOADED) == [(1, Unknown(ErrorCode.OVERLOADED))]


def test_a_refusal_of_a_transmission_that_is_answered_in_part_clears_nothing():
    """It may belong to one that is not remembered any more."""
    queue = queue_of(1)
    sizes(queue)
    queue.submit(2, append(), 2.0)
    queue.resend()
    assert sizes(queue) == [(1, 2)]
    queue.on_executed(1, executed(1))

    assert queue.on_refused("a", 1, is_certain=True).cleared == []
    assert queue.abandon_all(ErrorCode.OVERLOADED) == [(2, Unknown(ErrorCode.OVERLOADED))]


def test_a_refusal_is_latest_only_of_what_was_sent_last():
    """Each transmission is refused once, and the oldest first; what is lost is not waited for."""
    queue = queue_of(1)
    sizes(queue)
    queue.resend_all()
    sizes(queue)
    news = [queue.on_refused("a", 1, is_certain=False).is_latest for _ in range(3)]
    assert news == [False, True, False]

    for _ in range(2):
        queue.resend_all()
        queue.write_off("a")
        sizes(queue)
    assert queue.on_refused("a", 1, is_certain=False).is_latest
    assert not queue.on_refused("b", 1, is_certain=False).is_latest


def test_transmissions_remembered_are_bounded():
    """Where nobody answers for long; a refusal that may be of a forgotten one clears nothing."""
    queue = queue_of(1)
    for _ in range(TRANSMISSIONS_MAX + 5):
        queue.resend()
        sizes(queue)

    assert len(queue._transmissions) == TRANSMISSIONS_MAX
    assert queue.on_refused("a", 1, is_certain=True) == Refusal([], is_latest=True)


def test_another_session_begins_anew():
    """What may have been executed in the old one is unknown, the rest is numbered again."""
    queue = queue_of(3)
    sizes(queue, window=1)

    assert queue.restart(8, ErrorCode.SESSION_EXPIRED) == [(1, Unknown(ErrorCode.SESSION_EXPIRED))]
    (frame,) = queue.requests("a", WINDOW)
    assert (frame.session, frame.first_sequence, frame.acknowledged_below) == (8, 1, 1)
    assert len(frame.operations) == 2


def test_at_the_bounds_no_more_is_taken():
    """Of calls, and of bytes; what is settled makes room."""
    queue = queue_of(2, bytes(10), calls_max=2)
    assert not queue.submit(3, append(b""), 3.0)
    queue = queue_of(2, bytes(9), bytes_max=100)
    assert not queue.submit(3, append(bytes(9)), 3.0)
    sizes(queue)
    queue.on_executed(1, executed(1))
    assert queue.submit(3, append(bytes(9)), 3.0)
    queue.abandon_all(ErrorCode.CLOSED)
    assert queue._bytes == approximate_size(
        append(bytes(9))
    )  # number 2 was sent and keeps its place


def test_from_a_number_on_is_sent_again():
    """What lies before it is on its way."""
    queue = queue_of(5)
    sizes(queue)
    queue.resend(3)
    assert sizes(queue) == [(3, 3)]
    queue.resend(99)
    assert sizes(queue) == []


def test_a_heavy_operation_travels_alone():
    """K6: servers refuse it beside others; the order of all stays as it was."""
    queue = queue_of(0)
    heavy = encode(delete_prefix("k").command)
    for number, operation in enumerate([append(), append(), heavy, heavy, append()]):
        queue.submit(number, operation, 1.0)

    assert sizes(queue) == [(1, 2), (3, 1), (4, 1), (5, 1)]


def test_transactions_that_return_values_share_a_request_with_few():
    """The session keeps their results; those that return none are as light as a put."""
    queue = queue_of(0)
    reading = encode(previous(put("k", "v")).command)
    for number, operation in enumerate([reading] * (LARGE_RESULTS_MAX + 1) + [LIGHT] * 100):
        queue.submit(number, operation, 1.0)

    assert sizes(queue) == [(1, LARGE_RESULTS_MAX), (LARGE_RESULTS_MAX + 1, 101)]


def test_all_bytes_of_a_transaction_count():
    """Also those of its parts."""
    queue = queue_of(0, bytes_max=1_000)

    assert not queue.submit(1, encode(create("k", bytes(1_000)).command), 1.0)
    assert queue.submit(1, encode(create("k", bytes(500)).command), 1.0)
