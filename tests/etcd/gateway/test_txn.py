"""Translated etcd transactions, executed by the reference model."""

import asyncio
from random import Random
from typing import Any

import pytest

from kvorum.client import Compacted
from kvorum.gateways.etcd import spool
from kvorum.gateways.etcd.calls import CallFailed
from kvorum.gateways.etcd.composite import parsed
from kvorum.gateways.etcd.kv import txn as translation
from kvorum.gateways.etcd.kv.ranges import RangeReader
from kvorum.gateways.etcd.kv.responses import PageReader, TxnResponseBuilder, has_written
from kvorum.gateways.etcd.kv.txn import translate
from kvorum.gateways.etcd.protobuf.etcdserverpb_pb2 import Compare, RequestOp, TxnRequest
from kvorum.gateways.etcd.spool import Spool
from kvorum.kv.commands.command import Rejected
from kvorum.kv.commands.validate import NESTING_MAX
from kvorum.sim.invariants.model import Model
from tests.etcd.transactions import EXISTS, IS_MISSING, delete, get, put, request, txn
from tests.kv.requests import ModelClerk, do, fill, values_of


@pytest.fixture
def model():
    return Model()


def execute(model, outer, clerk_type: Any = ModelClerk):  # noqa: ANN401
    translated = translate(outer, ops_max=128)
    result = do(model, translated.request)
    reader, clerk = RangeReader(Spool()), clerk_type(model)
    pages = PageReader(reader, clerk, has_written=has_written(translated, result))
    asyncio.run(pages.complete_txn(translated, result))
    return parsed(TxnResponseBuilder(translated, model.revision, result).build(b""))


def test_nested_compares_are_evaluated_before_the_first_write(model):
    inner = txn(put(b"b", b"it was missing"), get(b"a"), when=[(b"a", IS_MISSING)])
    other = txn(put(b"c", b"1"), when=[(b"a", EXISTS)], failure=[get(b"b"), put(b"c", b"2")])

    response = execute(model, request(put(b"a", b"1"), inner, other))

    first, second = (response.responses[index].response_txn for index in (1, 2))
    assert (response.succeeded, first.succeeded, second.succeeded) == (True, True, False)
    assert first.responses[1].response_range.kvs[0].value == b"1"
    assert second.responses[0].response_range.kvs[0].value == b"it was missing"
    assert values_of(model) == {b"a": b"1", b"b": b"it was missing", b"c": b"2"}
    assert model.revision == 2


def test_prev_kv_returns_the_replaced_and_deleted_keys(model):
    fill(model, {"a": "1", "b": "2", "c": "3"})

    outer = request(put(b"a", b"4", prev_kv=True), delete(b"b", b"d", prev_kv=True))
    first, second = execute(model, outer).responses

    assert first.response_put.prev_kv.value == b"1"
    assert [kv.value for kv in second.response_delete_range.prev_kvs] == [b"2", b"3"]
    assert second.response_delete_range.deleted == 2


def test_later_pages_of_a_read_see_the_state_at_its_position(model, monkeypatch):
    monkeypatch.setattr(translation, "FIRST_PAGE_KEYS", 1)
    fill(model, {"a": "1", "b": "2", "c": "3", "e": "4"})
    everything, limited = get(b"a", b"z"), get(b"a", b"z", limit=2)
    outer = request(
        *(everything, put(b"d", b"5"), everything, limited),
        *(delete(b"a", b"d", prev_kv=True), everything, get(b"a", b"z", count_only=True)),
        put(b"e", b"6"),
    )
    responses = execute(model, outer).responses
    reads = [each.response_range for each in responses if each.HasField("response_range")]
    assert [(b"".join(kv.value for kv in read.kvs), read.count, read.more) for read in reads] == [
        (b"1234", 4, False),
        (b"12354", 5, False),
        (b"12", 5, True),
        (b"54", 2, False),
        (b"", 2, False),
    ]
    assert [model.revision - read.header.revision for read in reads] == [1, 0, 0, 0, 0]
    assert [kv.value for kv in responses[4].response_delete_range.prev_kvs] == [b"1", b"2", b"3"]


def test_response_does_not_wait_for_the_spool_space_that_it_holds_itself(model, monkeypatch):
    monkeypatch.setattr(translation, "FIRST_PAGE_KEYS", 1)
    monkeypatch.setattr(spool, "MEMORY_BYTES_MAX", 0)
    monkeypatch.setattr(spool, "FILES_MAX", 1)
    monkeypatch.setattr(spool, "FULL_POLL_S", None)  # fail instead of waiting forever
    fill(model, {"a": "1", "b": "2"})
    responses = execute(model, request(get(b"a", b"z"), get(b"a", b"z"))).responses
    assert [len(each.response_range.kvs) for each in responses] == [2, 2]


def test_failed_read_after_the_commit_does_not_claim_that_nothing_changed(model, monkeypatch):
    class CompactedClerk(ModelClerk):
        async def call(self, read):  # noqa: ARG002
            raise Compacted("the revision is compacted")

    monkeypatch.setattr(translation, "FIRST_PAGE_KEYS", 1)
    fill(model, {"a": "1", "b": "2"})
    with pytest.raises(Compacted):
        execute(model, request(get(b"a", b"z")), CompactedClerk)
    with pytest.raises(CallFailed, match="request timed out"):
        execute(model, request(get(b"a", b"z"), put(b"c")), CompactedClerk)


def test_key_may_be_written_twice_only_in_alternative_branches():
    either = txn(put(b"a"), when=[(b"b", EXISTS)], failure=[put(b"a"), delete(b"b")])
    translate(request(either, put(b"b0")), ops_max=128)

    for outer in (
        request(put(b"a"), put(b"a")),
        request(put(b"a"), delete(b"a")),
        request(put(b"b"), delete(b"a", b"c")),
        request(either, put(b"a")),
        request(either, put(b"b")),
        request(get(b"a"), failure=[txn(put(b"a")), txn(put(b"a"))]),
    ):
        with pytest.raises(CallFailed, match="duplicate key given in txn request"):
            translate(outer, ops_max=128)


def writes_as_in_etcd(branch) -> tuple[set[bytes], list[tuple[bytes, bytes]]]:
    """Compare every put with every delete, in the order of etcd's `checkIntervals`."""
    puts: set[bytes] = set()
    ranges = [each.request_delete_range for each in branch if each.HasField("request_delete_range")]
    deletes = [(each.key, each.range_end or each.key + b"\0") for each in ranges]

    def add(keys: set[bytes]) -> None:
        if keys & puts or any(start <= key < end for key in keys for start, end in deletes):
            raise KeyError
        puts.update(keys)

    for nested in (each.request_txn for each in branch if each.HasField("request_txn")):
        then_puts, then_deletes = writes_as_in_etcd(nested.success)
        other_puts, other_deletes = writes_as_in_etcd(nested.failure)
        add(then_puts | other_puts)
        deletes += then_deletes + other_deletes
    for each in branch:
        if each.HasField("request_put"):
            add({each.request_put.key})
    return puts, deletes


def test_overlaps_are_found_as_by_comparing_all_pairs():
    random = Random(0)

    def key() -> bytes:
        return bytes([random.randrange(12)])

    def branch(depth: int) -> list[RequestOp]:
        makers = [lambda: put(key()), lambda: delete(key(), random.choice((b"", key())))]
        if depth:
            makers.append(lambda: txn(*branch(depth - 1), failure=branch(depth - 1)))
        return [random.choice(makers)() for _ in range(random.randrange(4))]

    for _ in range(2_000):
        operations = branch(depth=2)
        try:
            writes_as_in_etcd(operations)
        except KeyError:
            with pytest.raises(CallFailed, match="duplicate key"):
                translate(request(*operations), ops_max=128)
        else:
            translate(request(*operations), ops_max=128)


def test_unknown_operation_is_rejected():
    with pytest.raises(CallFailed, match="key not found"):
        translate(request(RequestOp()), ops_max=128)


def test_nesting_and_operation_count_are_limited():
    deep = txn()
    for _ in range(NESTING_MAX - 2):
        deep = txn(deep)
    translate(request(deep), ops_max=128)
    with pytest.raises(CallFailed, match="too many operations in txn request"):
        translate(request(txn(deep)), ops_max=128)
    with pytest.raises(CallFailed, match="too many operations in txn request"):
        translate(request(txn(get(b"a"), get(b"b"))), ops_max=1)


def test_ignore_lease_requires_an_existing_key(model):
    with pytest.raises(Rejected):
        execute(model, request(put(b"a", b"1", ignore_lease=True)))
    assert values_of(model) == {}
    fill(model, {"a": "1"})
    execute(model, request(put(b"a", b"2", ignore_lease=True)))
    assert values_of(model) == {b"a": b"2"}


def test_negative_operand_is_compared_normally(model):
    outer = TxnRequest(compare=[Compare(result=Compare.GREATER, key=b"a", version=-1)])

    assert execute(model, outer).succeeded


def test_many_sibling_transactions_are_accepted(model):
    siblings = [txn(put(b"%d" % number), when=[(b"a", IS_MISSING)]) for number in range(60)]

    execute(model, request(*siblings))

    assert len(values_of(model)) == 60
