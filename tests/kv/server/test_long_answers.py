"""kv/server/long_answers.py: answers in parts, and how many bytes of them may wait."""

from kvorum.kv.region.reads import ANSWER_BYTES_MAX, UNSENT_BYTES_MAX_OF_ALL, bytes_of
from kvorum.messages.client import STALE, ErrorResponse, ReadResponse
from kvorum.messages.errors import ErrorCode
from tests.kv.conftest import fill, get, refusals


def test_a_long_answer_comes_in_parts_of_one_moment(node):
    """No reply passes what a clerk takes."""
    keys = [b"%d" % number for number in range(5)]
    fill(node.store, {key: bytes(1_000_000) for key in keys})

    node.says(b"clerk", get(7, *keys, b"none"))
    replies = [reply for _, reply in node.answer_reads(0)]

    assert [(reply.first, len(reply.values)) for reply in replies] == [(0, 2), (2, 2), (4, 2)]
    assert replies[2].values == (bytes(1_000_000), None)


def long_values(node, count, size=1_000_000):
    """Names of so many keys with values of that size."""
    keys = [b"%d" % number for number in range(count)]
    fill(node.store, dict.fromkeys(keys, bytes(size)))
    return keys


def test_an_answer_beyond_the_bound_is_refused(node):
    """O3: one question must not have a node build an answer of gigabytes; fewer keys fit."""
    keys = long_values(node, ANSWER_BYTES_MAX // 1_000_000 + 1)

    too_many = node.says(b"clerk", get(7, *keys, level=STALE))
    fewer = node.says(b"clerk", get(8, *keys[:-1], level=STALE))

    assert too_many == [(b"clerk", ErrorResponse(0, 7, ErrorCode.TOO_LARGE, "one:1"))]
    assert sum(len(reply.values) for _, reply in fewer) == len(keys) - 1


def test_a_client_that_takes_no_answers_gets_no_more_of_them(node):
    """O3: until they have left; others are answered all the same, and so are short questions."""
    keys = long_values(node, 16)
    question = get(7, *keys, level=STALE)

    answers = [reply for _ in range(2) for _, reply in node.says(b"deaf", question)]

    assert refusals(node.says(b"deaf", question)) == [(ErrorCode.OVERLOADED, "one:1")]
    assert node.says(b"deaf", get(8, b"none", level=STALE)) == [
        (b"deaf", ReadResponse(8, 1, 0, (None,)))
    ]
    assert refusals_among(node.says(b"other", question)) == []
    for answer in answers:
        node.server.unsent.left(b"deaf", bytes_of(answer.values))
    assert refusals_among(node.says(b"deaf", question)) == []


def test_all_long_answers_together_have_a_bound(node):
    """O3: many clients that do not listen cost no more than that."""
    question = get(7, *long_values(node, 16), level=STALE)

    replies = [reply for at in range(20) for reply in node.says(b"%d" % at, question)]

    assert len(refusals_among(replies)) == 20 - UNSENT_BYTES_MAX_OF_ALL // 16_000_000


def refusals_among(replies):
    """Those that are refusals."""
    return [reply for _, reply in replies if isinstance(reply, ErrorResponse)]
