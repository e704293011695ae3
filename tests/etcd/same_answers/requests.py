"""Requests of etcd's API, the odd ones among them; revisions count from the begin of a play."""

from collections.abc import Iterator
from typing import Any

from google.protobuf.message import Message
from hypothesis import strategies as some
from hypothesis.strategies import SearchStrategy

from kvorum.gateways.etcd.protobuf import etcdserverpb_pb2 as pb

Step = tuple[str, Any]
"""The name of a method, and the request."""

LEASES = (7, 8)
"""Those that plays grant, and put keys under."""

KEYS = some.sampled_from([b"a", b"aa", b"b", b"c", b"c\0", b"\xff"])
ANY_KEY = some.one_of(KEYS, KEYS, KEYS, some.sampled_from([b"", b"\0"]))
VALUES = some.sampled_from([b"", b"1", b"2", b"3"])
ENDS = some.sampled_from([b"", b"", b"", b"\0", b"a", b"b", b"c", b"d", b"\xff\xff"])
REVISIONS = some.integers(-1, 12)


def rarely(other: SearchStrategy[Any]) -> SearchStrategy[Any]:
    """The default most times: None."""
    return some.one_of(some.none(), some.none(), some.none(), other)


def message(kind: type[Message], **fields: SearchStrategy[Any]) -> SearchStrategy[Any]:
    """A message with these fields; those that are None are missing."""

    def build(found: dict[str, Any]) -> Message:
        return kind(**{name: value for name, value in found.items() if value is not None})

    return some.fixed_dictionaries(fields).map(build)


RANGE = message(
    pb.RangeRequest,
    key=ANY_KEY,
    range_end=ENDS,
    limit=rarely(some.integers(-1, 3)),
    revision=rarely(REVISIONS),
    sort_order=rarely(some.integers(0, 2)),
    sort_target=rarely(some.integers(0, 4)),
    serializable=rarely(some.just(True)),
    keys_only=rarely(some.just(True)),
    count_only=rarely(some.just(True)),
    min_mod_revision=rarely(REVISIONS),
    max_mod_revision=rarely(REVISIONS),
    min_create_revision=rarely(REVISIONS),
    max_create_revision=rarely(REVISIONS),
)
PUT = message(
    pb.PutRequest,
    key=ANY_KEY,
    value=VALUES,
    lease=rarely(some.sampled_from([*LEASES, 9, -1])),
    prev_kv=rarely(some.just(True)),
    ignore_value=rarely(some.just(True)),
    ignore_lease=rarely(some.just(True)),
)
DELETE = message(
    pb.DeleteRangeRequest, key=ANY_KEY, range_end=ENDS, prev_kv=rarely(some.just(True))
)
TARGETS: dict[str, SearchStrategy[Any]] = {
    "version": some.integers(-1, 3),
    "create_revision": REVISIONS,
    "mod_revision": REVISIONS,
    "value": VALUES,
    "lease": some.sampled_from([0, *LEASES]),
}
COMPARE = some.one_of(
    *(
        message(
            pb.Compare,
            target=some.just(target),
            result=some.integers(0, 3),
            key=ANY_KEY,
            range_end=rarely(ENDS),
            **{name: rarely(values) if target == 3 else values},
        )
        for target, (name, values) in enumerate(TARGETS.items())
    )
)


def txn(operations: SearchStrategy[Any]) -> SearchStrategy[Any]:
    """A transaction of these operations."""
    branch = some.lists(operations, max_size=3)
    compares = some.lists(COMPARE, max_size=2)
    return message(pb.TxnRequest, compare=compares, success=branch, failure=branch)


PLAIN = some.one_of(
    message(pb.RequestOp, request_range=RANGE),
    message(pb.RequestOp, request_put=PUT),
    message(pb.RequestOp, request_put=PUT),
    message(pb.RequestOp, request_delete_range=DELETE),
)
OPERATIONS = some.recursive(
    PLAIN,
    lambda inner: some.one_of(PLAIN, message(pb.RequestOp, request_txn=txn(inner))),
    max_leaves=6,
)


def operations_of(request: pb.TxnRequest) -> Iterator[pb.RequestOp]:
    """All operations of both branches, also those of inner transactions."""
    for operation in (*request.success, *request.failure):
        yield operation
        yield from operations_of(operation.request_txn)


def has_no_known_difference(request: pb.TxnRequest) -> bool:
    """docs/etcd.md lists the invalid transactions that a gateway and etcd answer differently."""
    found = list(operations_of(request))
    puts = [each.request_put for each in found if each.HasField("request_put")]
    revisions = [each.request_range.revision for each in found if each.request_range.revision]
    may_fail = [put for put in puts if put.lease or put.ignore_lease or put.ignore_value]
    is_endless = any(each.request_delete_range.range_end == b"\0" for each in found)
    is_negative = any(number < 0 for number in (*revisions, *(put.lease for put in puts)))
    return len(may_fail) + len(revisions) <= 1 and not (is_negative or (puts and is_endless))


TXN = txn(OPERATIONS).filter(has_no_known_difference)
COMPACT = message(pb.CompactionRequest, revision=REVISIONS, physical=rarely(some.just(True)))

LEASE_IDS = some.sampled_from([*LEASES, 9, 0, -1])


def named(name: str, requests: SearchStrategy[Any]) -> SearchStrategy[Step]:
    """Calls of a method."""
    return some.tuples(some.just(name), requests)


CHANGES = some.one_of(
    named("KV/Put", PUT),
    named("KV/Put", PUT),
    named("KV/DeleteRange", DELETE),
    named("KV/Txn", TXN),
)
LEASE_CALLS = some.one_of(
    named(
        "Lease/LeaseGrant",
        message(
            pb.LeaseGrantRequest, ID=some.sampled_from(LEASES), TTL=some.sampled_from([100, 90])
        ),
    ),
    named("Lease/LeaseRevoke", message(pb.LeaseRevokeRequest, ID=LEASE_IDS)),
    named(
        "Lease/LeaseTimeToLive",
        message(pb.LeaseTimeToLiveRequest, ID=LEASE_IDS, keys=some.booleans()),
    ),
    named("Lease/LeaseLeases", some.just(pb.LeaseLeasesRequest())),
)
CALLS = some.one_of(
    CHANGES,
    CHANGES,
    named("KV/Range", RANGE),
    named("KV/Range", RANGE),
    LEASE_CALLS,
    named("KV/Compact", COMPACT),
)

WATCH_IDS = some.sampled_from([0, 0, 1, 2, 5, -1])
WATCH = some.one_of(
    message(
        pb.WatchCreateRequest,
        key=some.one_of(ANY_KEY, some.just(b"\0")),
        range_end=ENDS,
        start_revision=rarely(REVISIONS),
        filters=rarely(some.lists(some.integers(0, 1), max_size=2)),
        prev_kv=rarely(some.just(True)),
        watch_id=rarely(WATCH_IDS),
        fragment=rarely(some.just(True)),
    ).map(lambda request: pb.WatchRequest(create_request=request)),
    message(pb.WatchCancelRequest, watch_id=WATCH_IDS).map(
        lambda request: pb.WatchRequest(cancel_request=request)
    ),
)
