"""Range bounds and responses."""

import pytest

from kvorum.gateways.etcd.calls import CallFailed
from kvorum.gateways.etcd.kv import ranges
from kvorum.gateways.etcd.kv.ranges import MemoryBudget, bounds, build_response
from kvorum.gateways.etcd.protobuf.etcdserverpb_pb2 import RangeRequest
from kvorum.kv.client.op import Item

ITEMS = [
    Item(b"a", b"3", version=1, create_revision=5, mod_revision=5),
    Item(b"b", b"1", version=2, create_revision=2, mod_revision=6),
    Item(b"c", b"2", version=1, create_revision=4, mod_revision=4),
]


@pytest.mark.parametrize(
    ("options", "keys", "more"),
    [
        ({}, b"abc", False),
        ({"limit": 2}, b"ab", True),
        ({"limit": 2, "count_only": True}, b"", False),
        ({"sort_order": RangeRequest.DESCEND}, b"cba", False),
        ({"sort_target": RangeRequest.CREATE, "limit": 1}, b"b", True),
        ({"sort_target": RangeRequest.VALUE, "sort_order": RangeRequest.DESCEND}, b"acb", False),
        ({"min_mod_revision": 5}, b"ab", False),
        ({"max_create_revision": 4, "sort_target": RangeRequest.MOD, "limit": 1}, b"c", True),
    ],
)
def test_range_is_filtered_then_sorted_then_limited(options, keys, more):
    response = build_response(RangeRequest(key=b"a", range_end=b"z", **options), ITEMS)
    assert b"".join(kv.key for kv in response.kvs) == keys
    assert (response.more, response.count) == (more, 3)


def test_bounds_follow_etcd_and_are_truncated_to_the_key_limit():
    assert bounds(b"a", b"") == (b"a", b"a\0")
    assert bounds(b"a", b"\0") == (b"a", b"")
    assert bounds(b"b", b"a") == (b"b", b"b")
    assert bounds(b"a" * 900, b"b") == (b"a" * 501, b"b")


def test_memory_budget_is_shared_and_released(monkeypatch):
    monkeypatch.setattr(ranges, "BYTES_MAX", 500)
    memory = MemoryBudget()
    with memory.reservation() as reserve, memory.reservation() as second:
        reserve(ITEMS)
        second(ITEMS)
        with pytest.raises(CallFailed), memory.reservation() as third:
            third(ITEMS)
    with memory.reservation() as reserve:
        reserve(ITEMS * 2)
