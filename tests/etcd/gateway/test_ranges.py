"""Range bounds and responses."""

import asyncio
from typing import Any

import pytest

from kvorum.client import op
from kvorum.gateways.etcd.composite import parsed
from kvorum.gateways.etcd.kv import ranges
from kvorum.gateways.etcd.kv.ranges import RangeReader, bounds, first_read
from kvorum.gateways.etcd.kv.responses import KVS_TAG, range_response
from kvorum.gateways.etcd.protobuf.etcdserverpb_pb2 import RangeRequest
from kvorum.gateways.etcd.spool import Spool
from kvorum.messages.client import KEY_BYTES_LIMIT
from kvorum.sim.invariants.model import Model
from tests.kv.requests import ModelClerk, do

DESCEND = RangeRequest.DESCEND


@pytest.mark.parametrize("page_keys", [1, 2, 10])
@pytest.mark.parametrize(
    ("options", "keys", "more"),
    [
        ({}, b"abc", False),
        ({"limit": 2}, b"ab", True),
        ({"limit": 3}, b"abc", False),
        ({"limit": 2, "count_only": True}, b"", False),
        ({"sort_order": DESCEND}, b"cba", False),
        ({"sort_order": DESCEND, "limit": 2}, b"cb", True),
        ({"sort_target": RangeRequest.CREATE, "limit": 1}, b"b", True),
        ({"sort_target": RangeRequest.VERSION, "sort_order": DESCEND}, b"bac", False),
        ({"sort_target": RangeRequest.VALUE, "sort_order": DESCEND}, b"acb", False),
        ({"sort_target": RangeRequest.VALUE, "keys_only": True}, b"bca", False),
        ({"min_mod_revision": 4}, b"ab", False),
        ({"min_mod_revision": 4, "limit": 2}, b"ab", False),
        ({"max_create_revision": 3, "sort_target": RangeRequest.MOD, "limit": 1}, b"c", True),
    ],
)
def test_range_is_filtered_then_sorted_then_limited(options, keys, more, page_keys, monkeypatch):
    monkeypatch.setattr(ranges, "PAGE_KEYS", page_keys)
    model = Model()
    for key, value in ("b0", "c2", "a3", "b1"):
        do(model, op.put(key, value))
    request = RangeRequest(key=b"a", range_end=b"z", **options)
    first = do(model, first_read(request, keys_max=page_keys))
    clerk: Any = ModelClerk(model)
    result = asyncio.run(RangeReader(Spool()).finish(clerk, request, first, KVS_TAG))
    response = parsed(range_response(b"", result))
    assert b"".join(kv.key for kv in response.kvs) == keys
    assert all(bool(kv.value) != request.keys_only for kv in response.kvs)
    assert (response.more, response.count) == (more, 3)


def test_bounds_follow_etcd_and_are_truncated_to_the_key_limit():
    assert bounds(b"a", b"") == (b"a", b"a\0")
    assert bounds(b"a", b"\0") == (b"a", b"")
    assert bounds(b"b", b"a") == (b"b", b"b")
    assert bounds(b"a" * 2 * KEY_BYTES_LIMIT, b"b") == (b"a" * (KEY_BYTES_LIMIT + 1), b"b")
