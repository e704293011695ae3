"""Tests protobuf responses that are serialized in parts and buffered in memory or on disk."""

import asyncio
from contextlib import AsyncExitStack

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvorum.client import Event, Item
from kvorum.gateways.etcd import spool as spooling
from kvorum.gateways.etcd.calls import CallFailed, StatusCode
from kvorum.gateways.etcd.composite import encode_events, encode_items, parsed
from kvorum.gateways.etcd.kv.responses import KVS_TAG
from kvorum.gateways.etcd.protobuf import etcdserverpb_pb2 as pb
from kvorum.gateways.etcd.protobuf import mvccpb_pb2 as mvcc
from kvorum.gateways.etcd.spool import Spool
from kvorum.messages.codec import INTEGER_MAX
from tests.etcd.gateway.large_response import LARGE_ITEMS, large_txn_response

NUMBERS = st.integers(1, INTEGER_MAX) | st.sampled_from([127, 128, 16_383, 16_384, 2**21, 2**28])
VALUES = st.sampled_from([0, 1, 127, 128, 20_000]).map(bytes)
ITEMS = st.builds(
    Item, st.binary(min_size=1), VALUES, NUMBERS, NUMBERS, NUMBERS, NUMBERS | st.just(0)
)


def key_value(item: Item) -> mvcc.KeyValue:
    fields = item._asdict()
    del fields["deadline_ms"]
    return mvcc.KeyValue(**fields)


@given(ITEMS, ITEMS | st.none())
def test_encodings_equal_those_of_the_protobuf_library(item: Item, previous: Item | None):
    expected = pb.RangeResponse(kvs=[key_value(item)])
    assert encode_items(KVS_TAG, [item]) == expected.SerializeToString()
    key, value, version, created, revision, lease, _ = item
    put = Event(key, value, revision, version, previous, created, lease)
    encoded = b"".join(encode_events([put, Event(key, None, revision, 0, previous)]))
    prev_kv = key_value(previous) if previous else None
    deleted = mvcc.KeyValue(key=key, mod_revision=revision)
    events = [
        mvcc.Event(kv=key_value(item), prev_kv=prev_kv),
        mvcc.Event(type=mvcc.Event.DELETE, kv=deleted, prev_kv=prev_kv),
    ]
    assert encoded == pb.WatchResponse(events=events).SerializeToString()


def test_parts_beyond_the_memory_limit_go_to_files_and_are_released_with_the_response(monkeypatch):
    monkeypatch.setattr(spooling, "MEMORY_BYTES_MAX", 700_000)
    monkeypatch.setattr(spooling, "FILE_BYTES", 500_000)
    spool = Spool()
    response = large_txn_response(spool)
    assert (spool.memory_bytes // 300_000, sum(file.size for file in spool._files) // 300_000) == (
        2,
        6,
    )
    assert response.size == sum(map(len, response.pieces()))
    keys = pb.RangeResponse(count=8, kvs=map(key_value, LARGE_ITEMS))
    operations = [pb.ResponseOp(response_put={}), pb.ResponseOp(response_range=keys)]
    assert parsed(response) == pb.TxnResponse(succeeded=True, responses=operations)
    del response
    assert (spool.memory_bytes, sum(file.size for file in spool._files)) == (0, 0)


async def test_new_responses_wait_while_the_spool_is_full_but_admitted_ones_continue(monkeypatch):
    for name, value in {"MEMORY_BYTES_MAX": 0, "FILE_BYTES": 1, "FILES_MAX": 1}.items():
        monkeypatch.setattr(spooling, name, value)

    spool = Spool()
    async with AsyncExitStack() as stack, asyncio.timeout(20):
        await stack.enter_async_context(spool.admission())
        chunks = [spool.store(b"a"), spool.store(b"b")]
        waiting = asyncio.ensure_future(stack.enter_async_context(spool.admission()))
        await asyncio.sleep(0)
        assert not waiting.done()
        chunks.clear()
        await waiting


def test_unwritable_directory_fails_only_responses_that_need_a_file(monkeypatch, tmp_path):
    monkeypatch.setattr(spooling, "MEMORY_BYTES_MAX", 1)
    spool = Spool(tmp_path / "missing")
    assert spool.store(b"a")[:] == b"a"
    with pytest.raises(CallFailed, match="temporary file: No such file") as failure:
        spool.store(b"ab")
    assert failure.value.code == StatusCode.RESOURCE_EXHAUSTED
