"""Builds etcd's transactions and their operations."""

from typing import Any

from kvorum.gateways.etcd.protobuf.etcdserverpb_pb2 import (
    Compare,
    DeleteRangeRequest,
    PutRequest,
    RangeRequest,
    RequestOp,
    TxnRequest,
)

IS_MISSING, EXISTS = Compare.EQUAL, Compare.GREATER


def put(key, value=b"", **options: Any):  # noqa: ANN401
    return RequestOp(request_put=PutRequest(key=key, value=value, **options))


def get(key, range_end=b"", **options: Any):  # noqa: ANN401
    return RequestOp(request_range=RangeRequest(key=key, range_end=range_end, **options))


def delete(key, range_end=b"", **options: Any):  # noqa: ANN401
    request = DeleteRangeRequest(key=key, range_end=range_end, **options)
    return RequestOp(request_delete_range=request)


def txn(*success: RequestOp, when=(), failure=()):
    """Build a nested transaction."""
    return RequestOp(request_txn=request(*success, when=when, failure=failure))


def request(*success: RequestOp, when=(), failure=()):
    """Build a transaction. `when` has pairs of a key and IS_MISSING or EXISTS."""
    compares = [Compare(result=result, target=Compare.CREATE, key=key) for key, result in when]
    return TxnRequest(compare=compares, success=success, failure=failure)
