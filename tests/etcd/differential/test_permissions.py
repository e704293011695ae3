"""Compares permission checks with etcd's, in the places that its security advisories concerned."""

import pytest
from google.protobuf.message import Message

from kvorum.gateways.etcd.protobuf import etcdserverpb_pb2 as pb
from tests.etcd.differential.auth import BOTH, READ, WRITE, add_user, call, grant, log_in
from tests.etcd.differential.client import EtcdConnection, normalize
from tests.etcd.differential.scenarios import EVERYTHING, assert_same, reset
from tests.etcd.servers import needs_reference
from tests.etcd.transactions import EXISTS, delete, get, put, request, txn

pytestmark = [pytest.mark.slow, needs_reference]

KEYS = b"both", b"none", b"read", b"write", b"z"
"""All but the last are named after the user's permission. She may read from b"z" on."""

SET_UP: list[Message] = [
    *(add_user(name, "p") for name in ("root", "ann")),
    pb.AuthUserGrantRoleRequest(user="root", role="root"),
    pb.AuthRoleAddRequest(name="narrow"),
    pb.AuthUserGrantRoleRequest(user="ann", role="narrow"),
    grant("narrow", BOTH, b"both", b"boti"),
    grant("narrow", READ, b"read"),
    grant("narrow", WRITE, b"write", b"writf"),
    grant("narrow", READ, b"z", b"\0"),
    pb.AuthEnableRequest(),
]

RANGES = [(key, end) for key in KEYS for end in (b"", key + b"z", b"\0")]

OPERATIONS = [
    *(get(key, end) for key, end in RANGES),
    *(put(key, b"new", prev_kv=prev_kv) for key in KEYS for prev_kv in (False, True)),
    *(delete(key, end, prev_kv=prev_kv) for key, end in RANGES for prev_kv in (False, True)),
    *(txn(when=[(key, EXISTS)]) for key in KEYS),
]


def placements(operation: pb.RequestOp) -> list[Message]:
    """Return transactions with the operation at several depths, in branches that run or do not."""
    return [
        request(operation),
        request(txn(operation)),
        request(txn(failure=[operation])),
        request(put(b"both2"), failure=[txn(txn(operation))]),
    ]


REQUESTS = [
    *(each for operation in OPERATIONS for each in placements(operation)),
    *(
        pb.WatchRequest(create_request=pb.WatchCreateRequest(key=key, range_end=end))
        for key, end in (*RANGES, (b"", b"\0"), (b"\0", b"\0"))
    ),
]


def transcript(connection: EtcdConnection) -> list[str]:
    """Return the response to each request, and the keys that it has left."""
    base = reset(connection)
    for step in SET_UP:
        assert isinstance(call(connection, step, ""), Message)
    root, ann = (call(connection, log_in(name, "p"), "").token for name in ("root", "ann"))
    responses = []
    for step in REQUESTS:
        call(connection, request(*(put(key, b"old") for key in KEYS)), root)
        fields = normalize(call(connection, step, ann), base)
        if isinstance(fields, dict) and isinstance(step, pb.WatchRequest):
            # A new watch's revision may trail another user's write, and a denied caller is not
            # told the current one.
            del fields["header"]
        keys = normalize(call(connection, EVERYTHING, root), base)
        responses.append(f"{step} -> {fields}, leaving {keys}")
    return responses


def test_nested_operations_previous_values_and_open_ended_watches_need_etcds_permissions(pair):
    assert_same(transcript(pair.kvorum), transcript(pair.etcd))
