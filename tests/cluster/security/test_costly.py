"""Requests that are cheap to send but expensive to serve must not starve other clients."""

import msgpack
import pytest

from kvorum import Cluster, op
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

pytestmark = pytest.mark.exhaustive

TIMEOUT_S = 60.0
LONG = b"1" * 1_450_000
COUNT = op.count("key")
SORT = op.sort("key", by="version", limit=1)


@pytest.fixture(scope="module")
def cluster():
    """One node with a large value and a few thousand keys."""
    with Cluster(1) as cluster:
        with cluster.clerk(TIMEOUT_S) as clerk:
            clerk.batch(
                [op.put("long", LONG), *(op.put(f"key{number}", "") for number in range(3_000))]
            )
        yield cluster


@pytest.fixture
def greedy(cluster):
    """A raw client with an open session."""
    with RawClerk(cluster.endpoints[0], TIMEOUT_S) as clerk:
        assert clerk.open_session()
        yield clerk


@pytest.mark.parametrize(
    "costly",
    [
        op.increment("long"),
        op.attach("long", 0),
        op.keep_alive(*[1] * 1_000),
        op.txn(when=[op.value("long") != b""]),
        op.txn(then=[op.append("long", "1"), op.put("key", "", lease=99)]),
    ],
    ids=["increments", "copies", "renewals", "compares", "rolled-back appends"],
)
def test_an_expensive_request_is_applied_in_parts(greedy, costly):
    """Otherwise every node would spend seconds applying it, and again after each restart."""
    reply = greedy.write(1, *[encode(costly.command)] * OPERATIONS_MAX)

    assert isinstance(reply, ErrorResponse)
    assert reply.code == ErrorCode.OUT_OF_ORDER
    assert 1 < reply.number <= OPERATIONS_MAX


def test_a_clerk_completes_expensive_writes_exactly_once(cluster):
    """It resends whatever part of its requests was not applied."""
    light = op.txn(when=[op.value("long") != b""] * 7, then=[op.increment("done")])
    heavy = op.txn(then=[op.increment("done"), COUNT])

    with cluster.clerk(TIMEOUT_S) as clerk:
        done = clerk.batch([light] * 200 + [heavy] * 20)

    assert [result.results[0] for result in done] == list(range(1, 221))


def is_overloaded(reply):
    """A node refuses some of a client's long reads if too many are in progress at once."""
    return isinstance(reply, ErrorResponse) and reply.code == ErrorCode.OVERLOADED


def test_a_light_reader_overtakes_queued_expensive_reads(cluster, greedy):
    with cluster.clerk(TIMEOUT_S) as light_client:
        before = light_client.put("modest", "before")
        for number in range(200):
            greedy.send(ReadRequest(number, STALE, (encode(SORT.command),)))
        replies = (greedy.receive() for _ in range(200))
        served = (reply for reply in replies if not is_overloaded(reply))
        first = next(served)
        light_client.get("modest")
        light_client.put("modest", "meanwhile")
    *_, last = served

    assert first.revision == before < last.revision


def test_appends_to_a_large_value_are_applied_in_one_request(greedy):
    """They are cheap because they do not copy the value."""
    assert isinstance(
        greedy.write(1, *[(APPEND, b"long", b"1", None)] * OPERATIONS_MAX), WriteResponse
    )


def test_a_frame_full_of_nested_arrays_is_refused(greedy):
    greedy.send_bytes(msgpack.packb([[[[]]] * 4_000] * 100))

    assert greedy.receive().code == ErrorCode.BAD_REQUEST


def test_session_ids_cannot_be_guessed_by_counting(cluster, greedy):
    with cluster.clerk(TIMEOUT_S) as other:
        other.put("own", "value")
        for session in (*range(1, 20), greedy.session + 1):
            reply = greedy.call(WriteRequest(session, 2, 1, ((APPEND, b"own", b"!", None),)))
            assert reply.code == ErrorCode.SESSION_EXPIRED


def test_a_connection_can_open_only_a_few_sessions(greedy):
    """Otherwise it could evict other clients' sessions."""
    before_ms, count = greedy.hello().open_before_ms, 20 * SESSION_OPENS_MAX
    for number in range(count):
        greedy.send(OpenSession(number, 1_000 + number, before_ms))

    assert sum(isinstance(greedy.receive(), ErrorResponse) for _ in range(count)) > count // 2
