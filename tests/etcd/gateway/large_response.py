"""A response of several megabytes that is serialized in parts."""

from kvorum.client import Item
from kvorum.gateways.etcd.composite import Composite, Part, encode_items
from kvorum.gateways.etcd.kv.responses import KVS_TAG
from kvorum.gateways.etcd.protobuf import etcdserverpb_pb2 as pb
from kvorum.gateways.etcd.spool import Spool

LARGE_ITEMS = [Item(b"%d" % number, b"%d" % number * 300_000, 1, 2, 3) for number in range(8)]


def large_txn_response(spool: Spool | None = None) -> Composite[pb.TxnResponse]:
    """Return a Txn response with one small result, and LARGE_ITEMS buffered in `spool`."""
    parts: list[Part] = [
        (spool or Spool()).store(encode_items(KVS_TAG, [item])) for item in LARGE_ITEMS
    ]
    keys = Composite(
        pb.RangeResponse, pb.RangeResponse(count=8).SerializeToString(), "kvs", [b"", *parts]
    )
    put = pb.TxnResponse(responses=[pb.ResponseOp(response_put={})]).SerializeToString()
    operations: list[Part] = [put, Composite(pb.ResponseOp, b"", "response_range", [keys])]
    head = pb.TxnResponse(succeeded=True).SerializeToString()
    return Composite(pb.TxnResponse, head, "responses", operations)
