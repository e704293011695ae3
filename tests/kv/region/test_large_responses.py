"""Splitting of large read responses, and the budget for unsent ones."""

from kvorum.kv.commands.command import approximate_size
from kvorum.kv.region.shared import RESPONSE_BYTES_MAX, TOTAL_UNSENT_BYTES_MAX
from kvorum.messages.client import STALE, ErrorResponse, ReadResponse
from kvorum.messages.errors import ErrorCode
from tests.kv.conftest import fill, get, refusals


def test_a_large_response_is_split_into_parts(node):
    keys = [b"%d" % number for number in range(5)]
    fill(node.store, {key: bytes(1_000_000) for key in keys})

    node.send(b"clerk", get(7, *keys, b"none"))
    replies = [reply for _, reply in node.confirm_reads(0)]

    assert [(reply.offset, len(reply.values)) for reply in replies] == [(0, 2), (2, 2), (4, 2)]
    assert replies[2].values == (bytes(1_000_000), None)


def store_large_values(node, count, size=1_000_000):
    """Store `count` large values and return their keys."""
    keys = [b"%d" % number for number in range(count)]
    fill(node.store, dict.fromkeys(keys, bytes(size)))
    return keys


def test_a_response_over_the_size_limit_is_refused(node):
    keys = store_large_values(node, RESPONSE_BYTES_MAX // 1_000_000 + 1)

    too_many = node.send(b"clerk", get(7, *keys, consistency=STALE))
    fewer = node.send(b"clerk", get(8, *keys[:-1], consistency=STALE))

    assert too_many == [(b"clerk", ErrorResponse(0, 7, ErrorCode.TOO_LARGE, "one:1"))]
    assert sum(len(reply.values) for _, reply in fewer) == len(keys) - 1


def test_a_client_that_does_not_receive_gets_no_more_large_responses(node):
    keys = store_large_values(node, 16)
    request = get(7, *keys, consistency=STALE)

    responses = [reply for _ in range(2) for _, reply in node.send(b"stuck", request)]

    assert refusals(node.send(b"stuck", request)) == [(ErrorCode.OVERLOADED, "one:1")]
    assert node.send(b"stuck", get(8, b"none", consistency=STALE)) == [
        (b"stuck", ReadResponse(8, 1, 0, (None,)))
    ]
    assert refusals_among(node.send(b"other", request)) == []
    for response in responses:
        node.server.budgets.responses.release(b"stuck", sum(map(approximate_size, response.values)))
    assert refusals_among(node.send(b"stuck", request)) == []


def test_unsent_responses_are_limited_for_all_clients_together(node):
    request = get(7, *store_large_values(node, 16), consistency=STALE)

    replies = [reply for number in range(20) for reply in node.send(b"%d" % number, request)]

    served = 20 - len(refusals_among(replies))
    assert served == TOTAL_UNSENT_BYTES_MAX // 16_000_000 - 1, "each leaves as much as it takes"


def refusals_among(replies):
    return [reply for _, reply in replies if isinstance(reply, ErrorResponse)]
