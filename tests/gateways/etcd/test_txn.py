"""Transactions of etcd, executed by the simplest store there is."""

from typing import Any

import pytest

from kvorum.gateways.etcd.calls import CallFailed
from kvorum.gateways.etcd.kv.txn import Plan
from kvorum.gateways.etcd.protobuf.etcdserverpb_pb2 import (
    Compare,
    DeleteRangeRequest,
    PutRequest,
    RangeRequest,
    RequestOp,
    ResponseHeader,
    TxnRequest,
)
from kvorum.kv.client.op import WithRevision
from kvorum.kv.commands.command import Rejected
from kvorum.sim.invariants.model import Model
from tests.kv.requests import do, fill, values_of

IS_MISSING, IS_THERE = Compare.EQUAL, Compare.GREATER


@pytest.fixture
def keys():
    """No key, at revision 1."""
    return Model()


def put(key, value=b"", **options: Any):  # noqa: ANN401 - as the message has them
    """A put as a part of a transaction."""
    return RequestOp(request_put=PutRequest(key=key, value=value, **options))


def get(key, range_end=b"", **options: Any):  # noqa: ANN401 - as the message has them
    """A read."""
    return RequestOp(request_range=RangeRequest(key=key, range_end=range_end, **options))


def delete(key, range_end=b"", **options: Any):  # noqa: ANN401 - as the message has them
    """A deletion."""
    request = DeleteRangeRequest(key=key, range_end=range_end, **options)
    return RequestOp(request_delete_range=request)


def txn(*success: RequestOp, when=(), failure=()):
    """A transaction within another one."""
    return RequestOp(request_txn=request(*success, when=when, failure=failure))


def request(*success: RequestOp, when=(), failure=()):
    """A transaction; `when` has keys, and whether each shall be missing or be there."""
    compares = [Compare(result=result, target=Compare.CREATE, key=key) for key, result in when]
    return TxnRequest(compare=compares, success=success, failure=failure)


def answered(keys, asked, *, reads=True):
    """What a store makes of it."""
    plan = Plan(asked, ops_max=128)
    done = do(keys, plan.request(reads=reads))
    return plan.answer(WithRevision(keys.revision, done), ResponseHeader())


def test_all_compares_come_before_the_first_change(keys):
    """Also those of inner transactions, whose operations are executed in their places."""
    inner = txn(put(b"b", b"it was missing"), get(b"a"), when=[(b"a", IS_MISSING)])
    other = txn(put(b"c", b"1"), when=[(b"a", IS_THERE)], failure=[get(b"b"), put(b"c", b"2")])

    response = answered(keys, request(put(b"a", b"1"), inner, other)).response

    first, second = (response.responses[place].response_txn for place in (1, 2))
    assert (response.succeeded, first.succeeded, second.succeeded) == (True, True, False)
    assert first.responses[1].response_range.kvs[0].value == b"1"
    assert second.responses[0].response_range.kvs[0].value == b"it was missing"
    assert values_of(keys) == {b"a": b"1", b"b": b"it was missing", b"c": b"2"}
    assert keys.revision == 2


def test_a_write_can_tell_what_it_replaces(keys):
    """Of a range all that were there."""
    fill(keys, {"a": "1", "b": "2", "c": "3"})

    asked = request(put(b"a", b"4", prev_kv=True), delete(b"b", b"d", prev_kv=True))
    first, second = answered(keys, asked).response.responses

    assert first.response_put.prev_kv.value == b"1"
    assert [kv.value for kv in second.response_delete_range.prev_kvs] == [b"2", b"3"]
    assert second.response_delete_range.deleted == 2


def test_what_is_too_long_for_a_transaction_is_read_later(keys):
    """It reads the state that it would have seen."""
    fill(keys, {"a": "1"})

    asked = request(get(b"a"), put(b"a", b"2", prev_kv=True), get(b"a", b"c"), put(b"b"))
    found = answered(keys, asked, reads=False)

    assert found.has_changed
    assert [read.spans(3, has_changed=True) for read in found.later] == [
        [(b"a", b"a\0", 2)],
        [(b"a", b"a\0", 2)],
        [(b"a", b"a\0", 3), (b"a\0", b"c", 2)],
    ]


def test_no_key_is_written_twice():
    """But two branches may write the same one, as only one of them is executed."""
    either = txn(put(b"a"), when=[(b"b", IS_THERE)], failure=[put(b"a"), delete(b"b")])
    Plan(request(either, put(b"b0")), ops_max=128)

    for asked in (
        request(put(b"a"), put(b"a")),
        request(put(b"a"), delete(b"a")),
        request(delete(b"a", b"\0"), put(b"b")),
        request(either, put(b"a")),
        request(either, put(b"b")),
        request(get(b"a"), failure=[txn(put(b"a")), txn(put(b"a"))]),
    ):
        with pytest.raises(CallFailed, match="duplicate key given in txn request"):
            Plan(asked, ops_max=128)


def test_an_operation_that_is_none_is_refused():
    """A client may know kinds of operations that the gateway does not."""
    with pytest.raises(CallFailed, match="key not found"):
        Plan(request(RequestOp()), ops_max=128)


def test_the_size_of_a_transaction_is_bounded():
    """Each inner transaction beside others doubles what may have to be executed."""
    many = [txn(get(b"a"), when=[(b"%d" % number, IS_THERE)]) for number in range(20)]
    with pytest.raises(CallFailed, match="too many operations in txn request"):
        Plan(request(*many), ops_max=128).request(reads=True)
    with pytest.raises(CallFailed, match="too many operations in txn request"):
        Plan(request(txn(get(b"a"), get(b"b"))), ops_max=1)


def test_a_missing_key_has_no_lease_that_could_be_kept(keys):
    """The put of it is refused, as in etcd."""
    with pytest.raises(Rejected):
        answered(keys, request(put(b"a", b"1", ignore_lease=True)))
    assert values_of(keys) == {}
    fill(keys, {"a": "1"})
    answered(keys, request(put(b"a", b"2", ignore_lease=True)))
    assert values_of(keys) == {b"a": b"2"}


def test_a_number_below_zero_is_less_than_all():
    """Kvorum compares only with numbers that can be."""
    asked = TxnRequest(compare=[Compare(result=Compare.GREATER, key=b"a", version=-1)])
    Plan(asked, ops_max=1).request(reads=True)
