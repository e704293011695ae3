"""etcd's KV service, over the simplest store there is."""

import asyncio
from typing import Any

import pytest

from kvorum.gateways.etcd.calls import Context
from kvorum.gateways.etcd.kv import service
from kvorum.gateways.etcd.protobuf.etcdserverpb_pb2 import RangeRequest
from kvorum.kv.commands.scan import Count
from kvorum.sim.invariants.model import Model
from tests.gateways.etcd.test_watch import AnyView, StoreClerk
from tests.kv.requests import fill


class CutOffClerk(StoreClerk):
    """It has seen a later revision than that of the only node that still answers."""

    revision = 100

    def call(self, request):
        return super().call(request) if request.level == "stale" else asyncio.Future()


@pytest.fixture
def keys():
    """Nine keys, at revision 10."""
    found = Model()
    fill(found, dict.fromkeys("abcdefghi", "1"))
    return found


def reading(clerk):
    """A function that returns the answer to a range."""
    view: Any = AnyView()
    quota: Any = None
    kv = service.KeyValueService(clerk, view, quota, txn_ops_max=128)
    return lambda request: asyncio.run(asyncio.wait_for(kv.range(request, Context({}, "")), 5))


def test_a_serializable_read_needs_no_majority(keys, monkeypatch):
    """Also if the node has not heard of the last write."""
    monkeypatch.setattr(service, "CATCH_UP_S", 0)

    assert reading(CutOffClerk(keys))(RangeRequest(key=b"a", serializable=True)).count == 1


def test_the_nodes_count_a_list_once(keys, monkeypatch):
    """Else the time of a list would grow with the square of its pages."""
    read = reading(StoreClerk(keys))
    assert read(RangeRequest(key=b"a", range_end=b"z", limit=2)).count == 9
    monkeypatch.delattr(Count, "apply")

    pages = [RangeRequest(key=key, range_end=b"z", limit=2) for key in (b"b\0", b"d\0")]

    assert [read(page).count for page in pages] == [7, 5]
