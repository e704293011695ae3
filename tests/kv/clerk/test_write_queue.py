"""The write queue: sequence numbers, windows, results, and which writes are in doubt."""

import pytest

from kvorum.kv.clerk.op import create, delete_prefix, previous, put
from kvorum.kv.clerk.outcomes import NEVER, Failed, Ok, Unknown
from kvorum.kv.clerk.write_queue import (
    NOOP,
    REQUEST_BYTES,
    TRANSMISSIONS_MAX,
    Bounds,
    RefusalOutcome,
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
    return encode(Append(Key(b"k"), Value(value)))


def executed(last: int, revision: int | None = None) -> tuple[BatchResult, ...]:
    """Return the results of plain writes up to `last`, each of which created one revision."""
    return (BatchResult(last, last if revision is None else revision, ()),)


def queue_with(count: int, value: bytes = b"v", **bounds: int) -> WriteQueue:
    """Queue writes in an open session. Each one's token and deadline is its number."""
    limits = Bounds(calls_max=10_000, bytes_max=10**9, window_bytes=4_194_304)
    queue = WriteQueue(limits._replace(**bounds))
    queue.restart(7, ErrorCode.SESSION_EXPIRED)
    for number in range(1, count + 1):
        assert queue.submit(number, append(value), float(number))
    return queue


def sizes(queue: WriteQueue, endpoint: str = "a", window: int = WINDOW) -> list[tuple[int, int]]:
    """Send what is due, and return each request's first sequence number and length."""
    return [
        (request.first_sequence, len(request.operations))
        for request in queue.requests(endpoint, window)
    ]


def test_queued_writes_are_sent_once_in_one_request():
    queue = queue_with(3)

    assert sizes(queue) == [(1, 3)]
    assert sizes(queue) == []
    queue.resend()
    assert sizes(queue) == [(1, 3)]


def test_requests_are_bounded_by_count_bytes_and_window():
    assert sizes(queue_with(OPERATIONS_MAX + 1)) == [(1, OPERATIONS_MAX), (OPERATIONS_MAX + 1, 1)]
    assert sizes(queue_with(3, bytes(REQUEST_BYTES))) == [(1, 1), (2, 1), (3, 1)]
    assert sizes(queue_with(3, bytes(1000), window_bytes=2500)) == [(1, 2)]
    assert sizes(queue_with(3, bytes(1000), window_bytes=10)) == [(1, 1)]
    assert sizes(queue_with(9), window=4) == [(1, 4)]


def test_one_response_completes_all_earlier_writes():
    queue = queue_with(5)
    sizes(queue, window=3)

    assert queue.on_executed(2, executed(2)) == [(1, Ok(1, 1)), (2, Ok(2, 2))]
    assert sizes(queue, window=3) == [(4, 2)]
    assert queue.on_executed(2, executed(2)) == []
    assert queue.on_executed(5, executed(5)) == [(3, Ok(3, 3)), (4, Ok(4, 4)), (5, Ok(5, 5))]
    assert (queue.pending, queue.in_flight) == (0, 0)


def test_each_write_gets_its_own_result_however_they_were_batched():
    queue = queue_with(6)
    sizes(queue)
    batches = (
        BatchResult(2, 12, ()),
        BatchResult(4, 13, (Result(12, ErrorCode.TOO_LARGE, 99), Result(13, ErrorCode.OK, None))),
        BatchResult(6, 14, (Result(14, ErrorCode.OK, True), Result(14, ErrorCode.OK, False))),
    )

    assert queue.on_executed(1, batches[:1]) == [(1, Ok(11, 11))]
    assert queue.on_executed(6, batches) == [
        (2, Ok(12, 12)),
        (3, Failed(ErrorCode.TOO_LARGE, 99)),
        (4, Ok(13, 13)),
        (5, Ok(True, 14)),
        (6, Ok(False, 14)),
    ]


def test_a_write_does_not_complete_without_its_result():
    queue = queue_with(3)
    sizes(queue)

    assert queue.on_executed(3, executed(2)) == []
    assert queue.on_executed(3, ()) == []
    assert queue.on_executed(3, (BatchResult(3, 3, (Result(3, ErrorCode.OK, None),)),)) == []
    assert queue.pending == 3


def test_results_are_acknowledged_by_the_next_write_or_on_their_own():
    queue = queue_with(3)
    sizes(queue, window=2)
    queue.on_executed(2, executed(2))
    assert not queue.has_unacknowledged, "the next write will acknowledge them"

    (writes,) = queue.requests("a", WINDOW)
    assert (writes.first_sequence, writes.acknowledged_below) == (3, 3)
    queue.on_executed(3, with_results(3))
    assert queue.has_unacknowledged

    assert queue.acknowledgement() == WriteRequest(7, 3, 4, ())
    assert queue.has_unacknowledged, "no server has confirmed the acknowledgement"
    queue.on_executed(3, ())
    assert not queue.has_unacknowledged


def test_plain_results_need_no_acknowledgement():
    """Otherwise a put that no other write follows would need a second log entry for its ack."""
    queue = queue_with(1)
    sizes(queue)
    queue.on_executed(1, executed(1))

    assert not queue.has_unacknowledged


def test_a_refused_acknowledgement_proves_nothing_about_the_next_write():
    queue = queue_with(1)
    sizes(queue)
    queue.on_executed(1, with_results(1))
    acknowledgement = queue.acknowledgement()
    queue.submit(2, append(b"next"), 9.0)
    sizes(queue)

    refusal = queue.on_refused("a", acknowledgement.first_sequence, is_certain=True)

    assert refusal.cleared == []
    assert queue.abandon_all(ErrorCode.DISK_FULL) == [(2, Unknown(ErrorCode.DISK_FULL))]


def with_results(through):
    """Return a batch whose result the server has to keep."""
    return (BatchResult(through, through, (Result(through, ErrorCode.OK, True),)),)


def test_a_response_for_a_write_that_was_never_sent_is_ignored():
    queue = queue_with(3)
    sizes(queue, window=1)

    assert queue.on_executed(3, executed(3)) == [(1, Ok(1, 1))]
    assert sizes(queue) == [(2, 2)]


def test_an_unsent_write_fails_at_its_deadline_and_frees_its_number():
    queue = queue_with(2)

    assert queue.due == 1.0
    assert queue.expire(0.9, ErrorCode.UNAVAILABLE) == []
    assert queue.expire(1.0, ErrorCode.UNAVAILABLE) == [(1, Failed(ErrorCode.UNAVAILABLE))]
    assert queue.due == 2.0
    assert sizes(queue) == [(1, 1)]
    assert queue.on_executed(1, executed(1)) == [(2, Ok(1, 1))]
    assert queue.expire(2.0, ErrorCode.UNAVAILABLE) == []
    assert queue.due == NEVER


def test_a_sent_write_is_unknown_at_its_deadline_and_becomes_a_noop():
    queue = queue_with(2)
    sizes(queue)

    assert queue.expire(1.0, ErrorCode.UNAVAILABLE) == [(1, Unknown(ErrorCode.UNAVAILABLE))]
    queue.resend()
    (request,) = queue.requests("b", WINDOW)
    assert request.first_sequence == 1
    assert request.operations[0] == NOOP != request.operations[1]
    assert queue.on_executed(2, executed(2)) == [(2, Ok(2, 2))]


def test_refusing_the_only_transmission_removes_all_doubt():
    queue = queue_with(2)
    sizes(queue)

    assert [call.token for call in queue.on_refused("a", 1, is_certain=True).cleared] == [1, 2]
    assert queue.abandon_all(ErrorCode.DISK_FULL) == [
        (1, Failed(ErrorCode.DISK_FULL)),
        (2, Failed(ErrorCode.DISK_FULL)),
    ]


@pytest.mark.parametrize("endpoint", ["a", "b"])
def test_refusing_one_of_two_transmissions_leaves_the_write_in_doubt(endpoint):
    queue = queue_with(1)
    sizes(queue)
    queue.resend()
    sizes(queue, endpoint)
    queue.on_refused("a", 1, is_certain=True)

    assert queue.abandon_all(ErrorCode.OVERLOADED) == [(1, Unknown(ErrorCode.OVERLOADED))]


def test_refusing_a_partly_executed_transmission_leaves_the_rest_in_doubt():
    queue = queue_with(1)
    sizes(queue)
    queue.submit(2, append(), 2.0)
    queue.resend()
    assert sizes(queue) == [(1, 2)]
    queue.on_executed(1, executed(1))

    assert queue.on_refused("a", 1, is_certain=True).cleared == []
    assert queue.abandon_all(ErrorCode.OVERLOADED) == [(2, Unknown(ErrorCode.OVERLOADED))]


def test_refusing_a_shorter_second_transmission_leaves_all_of_the_first_in_doubt():
    queue = queue_with(2)
    sizes(queue)
    queue.resend()
    assert sizes(queue, window=1) == [(1, 1)]

    queue.on_refused("a", 1, is_certain=True)

    unknown = Unknown(ErrorCode.OVERLOADED)
    assert queue.abandon_all(ErrorCode.OVERLOADED) == [(1, unknown), (2, unknown)]


def test_errors_are_attributed_to_the_oldest_unanswered_transmission():
    queue = queue_with(1)
    sizes(queue)
    queue.resend_all()
    sizes(queue)
    is_latest = [queue.on_refused("a", 1, is_certain=False).is_latest for _ in range(3)]
    assert is_latest == [False, True, False]

    for _ in range(2):
        queue.resend_all()
        queue.write_off("a")
        sizes(queue)
    assert queue.on_refused("a", 1, is_certain=False).is_latest
    assert not queue.on_refused("b", 1, is_certain=False).is_latest


def test_the_number_of_remembered_transmissions_is_bounded():
    queue = queue_with(1)
    for _ in range(TRANSMISSIONS_MAX + 5):
        queue.resend()
        sizes(queue)

    assert len(queue._transmissions) == TRANSMISSIONS_MAX
    assert queue.on_refused("a", 1, is_certain=True) == RefusalOutcome([], is_latest=True)


def test_a_new_session_renumbers_unsent_writes_and_reports_sent_ones_as_unknown():
    queue = queue_with(3)
    sizes(queue, window=1)

    assert queue.restart(8, ErrorCode.SESSION_EXPIRED) == [(1, Unknown(ErrorCode.SESSION_EXPIRED))]
    (request,) = queue.requests("a", WINDOW)
    assert (request.session, request.first_sequence, request.acknowledged_below) == (8, 1, 1)
    assert len(request.operations) == 2


def test_a_full_queue_refuses_writes_until_one_completes():
    queue = queue_with(2, bytes(10), calls_max=2)
    assert not queue.submit(3, append(b""), 3.0)
    queue = queue_with(2, bytes(9), bytes_max=100)
    assert not queue.submit(3, append(bytes(9)), 3.0)
    sizes(queue)
    queue.on_executed(1, executed(1))
    assert queue.submit(3, append(bytes(9)), 3.0)
    queue.abandon_all(ErrorCode.CLOSED)
    # Write 2 was sent, so it keeps its position.
    assert queue._bytes == approximate_size(append(bytes(9)))


def test_resend_starts_at_the_given_sequence_number():
    queue = queue_with(5)
    sizes(queue)
    queue.resend(3)
    assert sizes(queue) == [(3, 3)]
    queue.resend(99)
    assert sizes(queue) == []


def test_a_heavy_write_is_sent_alone_and_in_order():
    queue = queue_with(0)
    heavy = encode(delete_prefix("k").command)
    for number, operation in enumerate([append(), append(), heavy, heavy, append()]):
        queue.submit(number, operation, 1.0)

    assert sizes(queue) == [(1, 2), (3, 1), (4, 1), (5, 1)]


def test_only_a_few_transactions_with_large_results_share_a_request():
    queue = queue_with(0)
    reading = encode(previous(put("k", "v")).command)
    for number, operation in enumerate([reading] * (LARGE_RESULTS_MAX + 1) + [LIGHT] * 100):
        queue.submit(number, operation, 1.0)

    assert sizes(queue) == [(1, LARGE_RESULTS_MAX), (LARGE_RESULTS_MAX + 1, 101)]


def test_the_size_of_a_transaction_includes_its_nested_commands():
    queue = queue_with(0, bytes_max=1_000)

    assert not queue.submit(1, encode(create("k", bytes(1_000)).command), 1.0)
    assert queue.submit(1, encode(create("k", bytes(500)).command), 1.0)
