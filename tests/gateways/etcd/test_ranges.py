"""What a range returns, of the items that were found."""

import pytest

from kvorum.gateways.etcd.calls import CallFailed
from kvorum.gateways.etcd.kv import ranges
from kvorum.gateways.etcd.kv.ranges import AnswerMemory, answer, bounds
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
def test_a_range_is_filtered_then_sorted_then_cut(options, keys, more):
    """`count` is that of the whole range, whatever is chosen of it."""
    found = answer(RangeRequest(key=b"a", range_end=b"z", **options), ITEMS)
    assert b"".join(kv.key for kv in found.kvs) == keys
    assert (found.more, found.count) == (more, 3)


def test_bounds_longer_than_any_key_are_cut():
    """A zero byte is no bound at all, and a range that ends before it begins is empty."""
    assert bounds(b"a", b"") == (b"a", b"a\0")
    assert bounds(b"a", b"\0") == (b"a", b"")
    assert bounds(b"b", b"a") == (b"b", b"b")
    assert bounds(b"a" * 900, b"b") == (b"a" * 501, b"b")


def test_answers_share_a_bound(monkeypatch):
    """An answer that is done, or has failed, leaves its part to others."""
    monkeypatch.setattr(ranges, "BYTES_MAX", 500)
    memory = AnswerMemory()
    with memory.share() as hold, memory.share() as hold_too:
        hold(ITEMS)
        hold_too(ITEMS)
        with pytest.raises(CallFailed), memory.share() as hold_more:
            hold_more(ITEMS)
    with memory.share() as hold:
        hold(ITEMS * 2)
