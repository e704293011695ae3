"""Hypothesis strategies for valid and invalid etcd requests, with relative revisions."""

from collections.abc import Iterator
from typing import Any

from google.protobuf.message import Message
from hypothesis import strategies as st
from hypothesis.strategies import SearchStrategy

from kvorum.gateways.etcd.protobuf import etcdserverpb_pb2 as pb
from tests.etcd.servers import HAS_REFERENCE

Step = tuple[str, Any]
"""A method name and its request."""

LEASES = (7, 8)
"""The leases that exist at the start of each scenario."""

KEYS = st.sampled_from([b"a", b"aa", b"b", b"c", b"c\0", b"\xff"])
ANY_KEY = st.one_of(KEYS, KEYS, KEYS, st.sampled_from([b"", b"\0"]))
VALUES = st.sampled_from([b"", b"1", b"2", b"3"])
RANGE_ENDS = st.sampled_from([b"", b"", b"", b"\0", b"a", b"b", b"c", b"d", b"\xff\xff"])
REVISIONS = st.integers(-1, 12)


def rarely(other: SearchStrategy[Any]) -> SearchStrategy[Any]:
    """Generate a value from `other` about one time in four, and otherwise None."""
    return st.one_of(st.none(), st.none(), st.none(), other)


def message(kind: type[Message], **fields: SearchStrategy[Any]) -> SearchStrategy[Any]:
    """Generate messages, leaving out fields whose value is None."""

    def build(values: dict[str, Any]) -> Message:
        return kind(**{name: value for name, value in values.items() if value is not None})

    return st.fixed_dictionaries(fields).map(build)


def sorts_before_the_limit(request: pb.RangeRequest) -> bool:
    """With a sort target but no order, etcd sorts only the first keys of the range."""
    return bool(request.sort_order or not request.sort_target or request.limit <= 0)


RANGE = message(
    pb.RangeRequest,
    key=ANY_KEY,
    range_end=RANGE_ENDS,
    limit=rarely(st.integers(-1, 3)),
    revision=rarely(REVISIONS),
    sort_order=rarely(st.integers(0, 2)),
    sort_target=rarely(st.integers(0, 4)),
    serializable=rarely(st.just(True)),
    keys_only=rarely(st.just(True)),
    count_only=rarely(st.just(True)),
    min_mod_revision=rarely(REVISIONS),
    max_mod_revision=rarely(REVISIONS),
    min_create_revision=rarely(REVISIONS),
    max_create_revision=rarely(REVISIONS),
).filter(sorts_before_the_limit)
PUT = message(
    pb.PutRequest,
    key=ANY_KEY,
    value=VALUES,
    lease=rarely(st.sampled_from([*LEASES, 9, -1])),
    prev_kv=rarely(st.just(True)),
    ignore_value=rarely(st.just(True)),
    ignore_lease=rarely(st.just(True)),
)
DELETE = message(
    pb.DeleteRangeRequest, key=ANY_KEY, range_end=RANGE_ENDS, prev_kv=rarely(st.just(True))
)
TARGETS: dict[str, SearchStrategy[Any]] = {
    "version": st.integers(-1, 3),
    "create_revision": REVISIONS,
    "mod_revision": REVISIONS,
    "value": VALUES,
    "lease": st.sampled_from([0, *LEASES]),
}
COMPARE = st.one_of(
    *(
        message(
            pb.Compare,
            target=st.just(target),
            result=st.integers(0, 3),
            key=ANY_KEY,
            range_end=rarely(RANGE_ENDS),
            **{name: rarely(values) if target == 3 else values},
        )
        for target, (name, values) in enumerate(TARGETS.items())
    )
)


def txn(operations: SearchStrategy[Any]) -> SearchStrategy[Any]:
    branch = st.lists(operations, max_size=3)
    compares = st.lists(COMPARE, max_size=2)
    return message(pb.TxnRequest, compare=compares, success=branch, failure=branch)


PLAIN = st.one_of(
    message(pb.RequestOp, request_range=RANGE),
    message(pb.RequestOp, request_put=PUT),
    message(pb.RequestOp, request_put=PUT),
    message(pb.RequestOp, request_delete_range=DELETE),
)
OPERATIONS = st.recursive(
    PLAIN,
    lambda inner: st.one_of(PLAIN, message(pb.RequestOp, request_txn=txn(inner))),
    max_leaves=6,
)


def all_operations(request: pb.TxnRequest) -> Iterator[pb.RequestOp]:
    """Yield the operations of both branches, including nested ones."""
    for operation in (*request.success, *request.failure):
        yield operation
        yield from all_operations(operation.request_txn)


def puts_in(request: pb.TxnRequest) -> list[pb.PutRequest]:
    return [each.request_put for each in all_operations(request) if each.HasField("request_put")]


def may_put_a_deleted_key(request: pb.TxnRequest) -> bool:
    """Return whether a put and a delete could overlap without making the request invalid."""
    deletes = [each for each in all_operations(request) if each.HasField("request_delete_range")]
    is_nested = any(each.HasField("request_txn") for each in all_operations(request))
    return bool(puts_in(request)) and any(
        is_nested or each.request_delete_range.range_end == b"\0" for each in deletes
    )


def has_no_known_difference(request: pb.TxnRequest) -> bool:
    """Exclude negative numbers (see the etcd guide), and transactions that make etcd crash."""
    puts = puts_in(request)
    revisions = [each.request_range.revision for each in all_operations(request)]
    is_negative = any(number < 0 for number in (*revisions, *(put.lease for put in puts)))
    needs_key = any(put.ignore_lease or put.ignore_value for put in puts)
    return not (is_negative or (needs_key and may_put_a_deleted_key(request)))


def is_comparable(step: Step | pb.WatchRequest) -> bool:
    """Unless etcd 3.7 is built, exclude the requests whose responses have changed since 3.4."""
    if HAS_REFERENCE:
        return True
    match step:
        case pb.WatchRequest():
            return step.create_request.start_revision >= 0
        case "KV/Put", put:
            return not (put.lease and put.ignore_value)
        case "KV/Txn", request:  # of several errors, etcd 3.4 reports another one
            risks = [each.request_range.revision for each in all_operations(request)]
            for put in puts_in(request):
                risks += put.lease, put.ignore_value or put.ignore_lease
            return sum(map(bool, risks)) <= 1
    return step[0] != "KV/RangeStream"


TXN = txn(OPERATIONS).filter(has_no_known_difference)
COMPACT = message(pb.CompactionRequest, revision=REVISIONS, physical=rarely(st.just(True)))

LEASE_IDS = st.sampled_from([*LEASES, 9, 0, -1])


def named(name: str, requests: SearchStrategy[Any]) -> SearchStrategy[Step]:
    return st.tuples(st.just(name), requests)


CHANGES = st.one_of(
    named("KV/Put", PUT),
    named("KV/Put", PUT),
    named("KV/DeleteRange", DELETE),
    named("KV/Txn", TXN),
)
LEASE_CALLS = st.one_of(
    named(
        "Lease/LeaseGrant",
        message(pb.LeaseGrantRequest, ID=st.sampled_from(LEASES), TTL=st.sampled_from([100, 90])),
    ),
    named("Lease/LeaseRevoke", message(pb.LeaseRevokeRequest, ID=LEASE_IDS)),
    named(
        "Lease/LeaseTimeToLive",
        message(pb.LeaseTimeToLiveRequest, ID=LEASE_IDS, keys=st.booleans()),
    ),
)
CALLS = st.one_of(
    CHANGES,
    CHANGES,
    named("KV/Range", RANGE),
    named("KV/Range", RANGE),
    named("KV/RangeStream", RANGE),
    LEASE_CALLS,
    named("KV/Compact", COMPACT),
)

WATCHED_CHANGES = CHANGES.filter(
    lambda step: step[0] != "KV/Txn" or not may_put_a_deleted_key(step[1])
)
"""Kvorum sends one event for a key that a transaction both puts and deletes, and etcd sends two."""

WATCH_IDS = st.sampled_from([0, 0, 1, 2, 5, -1])
WATCH = st.one_of(
    message(
        pb.WatchCreateRequest,
        key=st.one_of(ANY_KEY, st.just(b"\0")),
        range_end=RANGE_ENDS,
        start_revision=rarely(REVISIONS),
        filters=rarely(st.lists(st.integers(0, 1), max_size=2)),
        prev_kv=rarely(st.just(True)),
        watch_id=rarely(WATCH_IDS),
        fragment=rarely(st.just(True)),
    ).map(lambda request: pb.WatchRequest(create_request=request)),
    message(pb.WatchCancelRequest, watch_id=WATCH_IDS).map(
        lambda request: pb.WatchRequest(cancel_request=request)
    ),
)
