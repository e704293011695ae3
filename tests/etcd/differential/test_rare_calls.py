"""Cases that random scenarios rarely reach: large ranges, long keys and compaction boundaries."""

import json
from contextlib import closing
from http.client import HTTPConnection
from typing import Any

import pytest

from kvorum.gateways.etcd.protobuf import etcdserverpb_pb2 as pb
from tests.etcd.differential.client import normalize
from tests.etcd.differential.requests import Step
from tests.etcd.differential.scenarios import WatchRecorder, assert_same, transcript
from tests.etcd.servers import needs_reference
from tests.etcd.transactions import IS_MISSING, delete, get, put, request

pytestmark = pytest.mark.slow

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
    "large values in transactions without writes": [
        LARGE_VALUES,
        *put_hundreds(2),
        txn(get(b"a", b"z"), pb.RequestOp(request_txn=request(get(b"b"), get(b"0", b"z")))),
        txn(get(b"0", b"z", serializable=True), get(b"d", revision=1, serializable=True)),
    ],
    "puts inside a delete that etcd permits": [
        SMALL_VALUES,
        txn(delete(b"\0", b"\0", prev_kv=True), put(b"b", prev_kv=True), get(b"a", b"z")),
        txn(put(b"d"), delete(b"c", b"\0", prev_kv=True)),
        txn(*(pb.RequestOp(request_txn=request(each)) for each in (put(b"a"), delete(b"a")))),
    ],
    "the longest TTL": [
        *(("Lease/LeaseGrant", pb.LeaseGrantRequest(ID=4, TTL=9 * 10**9 + n)) for n in (1, 0)),
        ("Lease/LeaseRevoke", pb.LeaseRevokeRequest(ID=4)),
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


@pytest.mark.parametrize("start", [1, 2])
def test_watch_can_start_at_the_compaction_revision_but_not_before(pair, start):
    create = pb.WatchCreateRequest(key=b"a", start_revision=start, prev_kv=True)
    etcd, kvorum = recorders = [WatchRecorder(connection) for connection in pair]

    for one in recorders:
        one.play([SMALL_VALUES, SMALL_VALUES, compact(2), pb.WatchRequest(create_request=create)])

    assert etcd.call.until(lambda: len(etcd.call.messages) == 2)
    assert kvorum.call.until(lambda: len(kvorum.call.messages) == 2)
    assert kvorum.histories() == etcd.histories()


def alarm(action: pb.AlarmRequest.AlarmAction) -> Step:
    return "Maintenance/Alarm", pb.AlarmRequest(action=action, memberID=1, alarm=pb.NOSPACE)


SINCE_3_4: list[Step] = [
    *put_hundreds(11),
    *(("KV/RangeStream", read(limit=limit)[1]) for limit in (0, 1_050, 1_100)),
    ("KV/Put", pb.PutRequest(key=b"missing", lease=9, ignore_value=True)),
    txn(get(b"a", revision=99), put(b"a", lease=9)),
    compact(2),
    *(("Maintenance/HashKV", pb.HashKVRequest(revision=each)) for each in (0, 1, 3, 99)),
    ("Maintenance/Status", pb.StatusRequest()),
    ("Maintenance/Snapshot", pb.SnapshotRequest()),
    ("Maintenance/Defragment", pb.DefragmentRequest()),
    *(("Maintenance/Downgrade", pb.DowngradeRequest(version=each)) for each in ("x", "3.4")),
    ("Maintenance/Downgrade", pb.DowngradeRequest(action=pb.DowngradeRequest.CANCEL)),
    ("Cluster/MemberList", pb.MemberListRequest(linearizable=True)),
    ("Cluster/MemberRemove", pb.MemberRemoveRequest(ID=99)),
    ("Cluster/MemberPromote", pb.MemberPromoteRequest(ID=99)),
    ("Lease/LeaseRevoke", pb.LeaseRevokeRequest(ID=7)),
    ("Lease/LeaseGrant", pb.LeaseGrantRequest(ID=7, TTL=900)),
    ("Lease/LeaseLeases", pb.LeaseLeasesRequest()),
    alarm(pb.AlarmRequest.ACTIVATE),
    alarm(pb.AlarmRequest.GET),
    *map(txn, (put(b"a"), get(b"a"), delete(b"0", b"z"))),
    alarm(pb.AlarmRequest.DEACTIVATE),
]


@needs_reference
def test_responses_that_changed_since_3_4_match_etcd(pair):
    assert_same(transcript(pair.kvorum, SINCE_3_4), transcript(pair.etcd, SINCE_3_4))


@needs_reference
def test_rejected_watches_and_progress_match_etcd(pair):
    options: list[Any] = [{"start_revision": -1}, {"range_end": b"a"}, *[{"watch_id": 3}] * 2]
    creates = [pb.WatchCreateRequest(key=b"a", **each) for each in options]

    def responses(one: WatchRecorder):
        one.play([*(pb.WatchRequest(create_request=each) for each in creates), txn(put(b"b"))])
        one.call.send(pb.WatchRequest(progress_request=pb.WatchProgressRequest()))
        assert one.call.until(lambda: len(one.call.messages) > len(creates))
        return [normalize(each, one.base) for each in one.call.messages]

    assert responses(WatchRecorder(pair.kvorum)) == responses(WatchRecorder(pair.etcd))


def fetch(endpoint: str, path: str, body: str | None) -> tuple[int, object]:
    with closing(HTTPConnection(endpoint, timeout=20)) as connection:
        connection.request("GET" if body is None else "POST", path, body)
        response = connection.getresponse()
        text = response.read().decode()
    if not text.startswith("{"):
        return response.status, sorted(text.splitlines())  # etcd's checks run in a random order
    fields = json.loads(text)
    fields.pop("error", None)  # Kvorum keeps it for older clients
    return response.status, fields


@needs_reference
@pytest.mark.parametrize(
    ("path", "body"),
    [
        *((path, None) for path in ("/version", "/health", "/health?serializable=true", "/livez")),
        *((path, None) for path in ("/readyz?verbose", "/readyz/other", "/v3/kv/put")),
        *((path, "{}") for path in ("/version", "/health", "/livez", "/readyz/non_learner")),
        ("/v3/kv/other", "{}"),
        ("/v3/kv/put", "{}"),
        ("/v3/kv/range", '{"key": "YQ==", "revision": 99999}'),
        ("/v3/lease/revoke", '{"ID": 99}'),
        ("/v3/auth/enable", "{}"),
        ("/v3/election/leader", '{"name": "bm8="}'),
    ],
)
def test_http_responses_match_etcd(etcd, gateway, path, body):
    assert fetch(gateway, path, body) == fetch(etcd, path, body)


@needs_reference
@pytest.mark.parametrize(
    "fields",
    [
        *(
            f'"value": "{text}"'
            for text in ("hello world!!", "YQ", "YQ=", "-_8", "-/8=", "YQ==YQ==")
        ),
        *(f'"lease": {number}' for number in ('"0"', "0.0", '"0e3"', "0.5", '""', "false", "null")),
        *('"prevKv": 1', '"other": [{}]', r'"\ud800": 1'),
    ],
)
def test_json_values_are_accepted_or_refused_as_in_etcd(etcd, gateway, fields):
    body = f'{{"key": "YQ==", {fields}}}'
    assert fetch(gateway, "/v3/kv/put", body)[0] == fetch(etcd, "/v3/kv/put", body)[0]


def test_keep_alive_reports_the_ttl_of_a_regranted_lease(pair):
    for connection in pair:
        call = connection.begin("Lease/LeaseKeepAlive")
        for ttl in (90, 30):
            connection.unary("Lease/LeaseGrant", pb.LeaseGrantRequest(ID=3, TTL=ttl))
            call.send(pb.LeaseKeepAliveRequest(ID=3))
            call.until(call.messages.__len__)
            connection.unary("Lease/LeaseRevoke", pb.LeaseRevokeRequest(ID=3))

            assert ttl == call.messages.pop().TTL
