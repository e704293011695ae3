"""Requests that are cheap to send and costly to serve: other clients are served meanwhile."""

import msgpack
import pytest

from kvorum import Cluster, op
from kvorum.kv.client.op import count_page
from kvorum.kv.commands import encode
from kvorum.kv.server.admission import SESSION_OPENS_MAX
from kvorum.messages.client import (
    STALE,
    ErrorResponse,
    OpenSession,
    ReadRequest,
    WriteRequest,
    WriteResponse,
)
from kvorum.messages.client_codec import OPERATIONS_MAX
from kvorum.messages.errors import ErrorCode
from tests.cluster.harness.raw_clerk import APPEND, RawClerk

TIMEOUT_S = 60.0
LONG = b"1" * 2**20
COUNT = count_page("key", "kez")


@pytest.fixture(scope="module")
def cluster():
    """One node with a long value and some thousand keys."""
    with Cluster(1) as made:
        with made.clerk(TIMEOUT_S) as clerk:
            clerk.batch([op.put("long", LONG), *(op.put(f"key{at}", "") for at in range(3_000))])
        yield made


@pytest.fixture
def greedy(cluster):
    """A client with a session."""
    with RawClerk(cluster.endpoints[0], TIMEOUT_S) as clerk:
        assert clerk.open_session()
        yield clerk


@pytest.mark.parametrize(
    "costly",
    [
        op.increment("long"),
        op.attach("long", 0),
        op.keep_alive(*[1] * 1_000),
        op.txn(when=[op.exists("long")]),
        op.txn(then=[op.append("long", "1"), op.put("key", "", lease=99)]),
    ],
    ids=["increments", "copies", "renewals", "compares", "appends that are taken back"],
)
def test_a_costly_request_is_executed_in_parts(greedy, costly):
    """K6: every node would apply it for seconds, and again after each restart."""
    answer = greedy.write(1, *[encode(costly.command)] * 400)

    assert isinstance(answer, ErrorResponse)
    assert answer.code == ErrorCode.OUT_OF_ORDER
    assert 1 < answer.number <= 400


def test_a_clerk_gets_all_its_costly_writes_done_once(cluster):
    """It sends again what was left, of one request and of many."""
    light = op.txn(when=[op.exists("long")] * 7, then=[op.increment("done")])
    heavy = op.txn(then=[op.increment("done"), COUNT])

    with cluster.clerk(TIMEOUT_S) as clerk:
        done = clerk.batch([light] * 200 + [heavy] * 20)

    assert [found.results[0] for found in done] == list(range(1, 221))


def test_a_modest_reader_passes_a_greedy_one(cluster, greedy):
    """It is answered while long reads wait that came before."""
    with cluster.clerk(TIMEOUT_S) as modest:
        before = modest.put("modest", "before")
        for number in range(200):
            greedy.send(ReadRequest(number, STALE, (encode(COUNT.command),)))
        answers = [greedy.hear() for _ in range(10)]
        modest.get("modest")
        modest.put("modest", "meanwhile")
    answers += [greedy.hear() for _ in range(190)]

    assert answers[0].revision == before < answers[-1].revision


def test_appends_to_a_long_value_are_executed_together(greedy):
    """They do not copy it."""
    assert isinstance(
        greedy.write(1, *[(APPEND, b"long", b"1", None)] * OPERATIONS_MAX), WriteResponse
    )


def test_a_frame_full_of_nested_arrays_is_refused(greedy):
    """And the node goes on."""
    greedy.send_bytes(msgpack.packb([[[[]]] * 4_000] * 250))

    assert greedy.hear().code == ErrorCode.BAD_REQUEST


def test_nobody_writes_in_a_session_by_counting(cluster, greedy):
    """K3: the numbers of sessions are drawn at random."""
    with cluster.clerk(TIMEOUT_S) as other:
        other.put("own", "value")
        for session in (*range(1, 20), greedy.session + 1):
            answer = greedy.ask(WriteRequest(session, 2, 1, ((APPEND, b"own", b"!", None),)))
            assert answer.code == ErrorCode.SESSION_EXPIRED


def test_a_connection_opens_few_sessions(greedy):
    """It would end those of others."""
    before_ms, count = greedy.hello().open_before_ms, 20 * SESSION_OPENS_MAX
    for number in range(count):
        greedy.send(OpenSession(number, 1_000 + number, before_ms))

    assert sum(isinstance(greedy.hear(), ErrorResponse) for _ in range(count)) > count // 2
