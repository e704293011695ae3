"""Cases that random scenarios rarely reach: large ranges, long keys and compaction boundaries."""

from typing import Any

import pytest

from kvorum.gateways.etcd.protobuf import etcdserverpb_pb2 as pb
from tests.etcd.differential.requests import Step
from tests.etcd.differential.scenarios import WatchRecorder, assert_same, transcript
from tests.gateways.etcd.test_txn import IS_MISSING, delete, get, put, request

LONG_KEY = b"k" * 600


def txn(*operations: pb.RequestOp) -> Step:
    return "KV/Txn", request(*operations)


def read(key=b"0", range_end=b"z", **options: Any) -> Step:  # noqa: ANN401
    return "KV/Range", pb.RangeRequest(key=key, range_end=range_end, **options)


def compact(revision: int) -> Step:
    return "KV/Compact", pb.CompactionRequest(revision=revision)


def put_hundreds(count: int) -> list[Step]:
    """Return transactions that each write a hundred keys."""
    return [txn(*(put(b"%03d%02d" % (high, low)) for low in range(100))) for high in range(count)]


LARGE_VALUES = txn(*(put(key, key * 150_000) for key in (b"a", b"b", b"c", b"d")))
SMALL_VALUES = txn(put(b"a", b"3"), put(b"b", b"1"), put(b"c", b"2"))
BY_VALUE: dict[str, Any] = {"keys_only": True, "sort_target": pb.RangeRequest.VALUE}

SCENARIOS = {
    "many keys between changes": [
        *put_hundreds(11),
        txn(
            put(b"00001", b"early"),
            delete(b"00002", b"00004"),
            get(b"0", b"\0"),
            get(b"0", b"z", limit=4),
            get(b"0", b"z", count_only=True),
            put(b"00000", b"late"),
            delete(b"005", b"007"),
        ),
    ],
    "large values between changes": [
        LARGE_VALUES,
        txn(put(b"a", b"early"), get(b"a", b"z"), get(b"b"), put(b"b", b"late", prev_kv=True)),
    ],
    "large values in two deletions": [
        LARGE_VALUES,
        txn(delete(b"a", b"c", prev_kv=True), delete(b"b", b"z", prev_kv=True)),
    ],
    "large values before a future revision": [
        LARGE_VALUES,
        txn(get(b"a", b"z"), put(b"e"), get(b"a", revision=2)),
    ],
    "headers around the first change": [
        txn(get(b"a"), delete(b"b"), put(b"a"), get(b"a"), delete(b"c")),
    ],
    "keys in the order of their values": [
        SMALL_VALUES,
        read(**BY_VALUE),
        txn(get(b"a", b"z", **BY_VALUE)),
    ],
    "the count of each page": [
        *put_hundreds(102),
        read(limit=2),
        txn(delete(b"001", b"020")),
        read(b"00001\0", limit=2, revision=102),
        read(b"00001\0", limit=2),
        read(b"00003\0", b"050", limit=2, revision=102),
        txn(delete(b"0", b"z")),
    ],
    "a key that is too long to exist": [
        read(LONG_KEY, b""),
        ("KV/Txn", request(get(LONG_KEY), delete(LONG_KEY), when=[(LONG_KEY, IS_MISSING)])),
    ],
    "reads around a compaction": [
        *[SMALL_VALUES] * 3,
        *map(compact, (4, 2, 2, 1)),
        *(read(revision=revision) for revision in (1, 2, 3, 4)),
        *(txn(get(b"a", revision=revision)) for revision in (1, 2, 3, 4)),
        compact(3),
    ],
}


@pytest.mark.parametrize("name", SCENARIOS)
def test_responses_match_etcd(pair, name):
    assert_same(transcript(pair.kvorum, SCENARIOS[name]), transcript(pair.etcd, SCENARIOS[name]))


@pytest.mark.parametrize("start", [-1, 1, 2])
def test_watch_can_start_at_the_compaction_revision_but_not_before(pair, start):
    create = pb.WatchCreateRequest(key=b"a", start_revision=start)
    etcd, kvorum = recorders = [WatchRecorder(connection) for connection in pair]

    for one in recorders:
        one.play([SMALL_VALUES, SMALL_VALUES, compact(2), pb.WatchRequest(create_request=create)])

    assert etcd.call.until(lambda: len(etcd.call.messages) == 2)
    assert kvorum.call.until(lambda: len(kvorum.call.messages) == 2)
    assert kvorum.histories() == etcd.histories()


def test_keep_alive_reports_the_ttl_of_a_regranted_lease(pair):
    for connection in pair:
        call = connection.begin("Lease/LeaseKeepAlive")
        for ttl in (90, 30):
            connection.unary("Lease/LeaseGrant", pb.LeaseGrantRequest(ID=3, TTL=ttl))
            call.send(pb.LeaseKeepAliveRequest(ID=3))
            call.until(call.messages.__len__)
            connection.unary("Lease/LeaseRevoke", pb.LeaseRevokeRequest(ID=3))

            assert ttl == call.messages.pop().TTL
