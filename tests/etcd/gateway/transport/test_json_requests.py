"""Decoding JSON requests by etcd's rules."""

import pytest

from kvorum.gateways.etcd.calls import MalformedRequest
from kvorum.gateways.etcd.protobuf import etcdserverpb_pb2 as pb
from kvorum.gateways.etcd.transport.json_requests import decode_requests


@pytest.mark.parametrize(
    ("body", "expected"),
    [
        (rb'{"key": "+/8=", "range_end": "-_8"}', {"key": b"\xfb\xff", "range_end": b"\xfb\xff"}),
        (rb'{"key": "YWJj\r\nYQ==\n"}', {"key": b"abca"}),
        (b'{"limit": "-5", "revision": 1e3}', {"limit": -5, "revision": 1_000}),
        (b'{"sort_order": "DESCEND", "sort_target": 9}', {"sort_order": 2, "sort_target": 9}),
        (b'{"sort_order": "SIDEWAYS", "key": null, "other": [{}]}', {}),
    ],
)
def test_each_spelling_of_a_value_is_accepted(body, expected):
    assert list(decode_requests(body, pb.RangeRequest)) == [pb.RangeRequest(**expected)]


@pytest.mark.parametrize(
    "put",
    [
        b'{"value": "hello world!!"}',
        b'{"value": "YQ==YQ=="}',
        b'{"value": "YQ="}',
        b'{"value": "Y"}',
        b'{"value": "my-a/key"}',
        '{"value": "YQé="}'.encode(),
        rb'{"\ud800": 1}',
        b'{"lease": 1.5}',
        b'{"lease": true}',
        b'{"lease": 1e999}',
        b'{"lease": "9223372036854775808"}',
        b'{"prev_kv": "true"}',
        b'"key"',
        b'{}, "request_range": {}',
    ],
)
def test_invalid_values_are_refused(put):
    with pytest.raises(MalformedRequest):
        next(decode_requests(b'{"success": [{"request_put": %b}]}' % put, pb.TxnRequest))
