"""Scans give way to other requests, but only while there are some."""

import pytest

from kvorum.kv.clerk import op
from kvorum.kv.commands import encode
from kvorum.kv.region.scan_pace import GIVE_WAY_MS
from kvorum.kv.region.scheduler import PAUSED_PER_CLIENT_MAX
from kvorum.kv.region.shared import SLICE_STEPS
from kvorum.messages.client import STALE, ReadRequest, ReadResponse
from tests.kv.conftest import LAYOUT, fill
from tests.kv.direct import SLICED_LIMITS, DirectCluster

PAGES = 20


@pytest.fixture
def cluster():
    cluster = DirectCluster(SLICED_LIMITS._replace(slice_steps=SLICE_STEPS), LAYOUT)
    fill(cluster.node.store, {b"k%05d" % number: b"v" for number in range(20_000)})
    return cluster


def turns_to_serve(cluster, request, count=1):
    """Send the same read several times at once, and count the turns until all are answered."""
    node = cluster.node
    reads = [ReadRequest(number, STALE, (encode(request.command),)) for number in range(count)]
    responses, turns = node.send(b"scanner", *reads), 1
    while len(responses) < count:
        responses += node.turn()
        turns += 1
    return turns


@pytest.mark.parametrize(
    "other",
    [op.get("k"), op.put("k", "v"), op.txn(then=[op.get("a"), op.get("b")])],
    ids=["get", "put", "txn"],
)
def test_turns_are_short_only_just_after_another_request(cluster, other):
    page = op.page(limit=1_000)
    alone = turns_to_serve(cluster, page, PAGES)

    cluster.call(other)
    beside = turns_to_serve(cluster, page, PAGES)
    cluster.node.now_ms += GIVE_WAY_MS

    assert beside >= PAGES > 2 * alone
    assert turns_to_serve(cluster, page, PAGES) == alone


def test_a_scan_that_takes_several_turns_gives_way_too(cluster):
    search = op.page(limit=1, min_mod_revision=100)  # no key matches
    alone = turns_to_serve(cluster, search)

    cluster.call(op.get("k"))

    assert turns_to_serve(cluster, search) >= 2 * alone


def test_other_reads_keep_their_long_turns(cluster):
    cluster.call(op.get("k"))

    assert turns_to_serve(cluster, op.get("k"), count=100) == 1


def test_giving_way_does_not_fail_a_scan_in_a_space_without_history(cluster):
    cluster.call(op.create_space("cache", history=0))
    cluster.call(op.in_space("cache", op.put_many({f"k{n:03}": "v" for n in range(1_000)})))
    cluster.flush()

    scan = cluster.submit(op.in_space("cache", op.page(limit=1_000)), "scanner")
    while scan.outcome is None:
        cluster.submit(op.in_space("cache", op.put("k999", "w")))
        cluster.turn()

    assert len(scan.result.items) == 1_000


def test_giving_way_refuses_no_scan(cluster):
    cluster.call(op.get("k"))
    page = encode(op.page(limit=1_000).command)
    reads = [ReadRequest(number, STALE, (page,)) for number in range(3 * PAUSED_PER_CLIENT_MAX)]

    responses = cluster.node.send(b"scanner", *reads)
    while len(responses) < len(reads):
        responses += cluster.node.turn()

    assert {type(response) for _, response in responses} == {ReadResponse}
