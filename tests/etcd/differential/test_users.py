"""Compares the Auth service with etcd's in one long scenario, because hashing passwords is slow."""

from base64 import b64encode

import bcrypt
import pytest
from google.protobuf.message import Message

from kvorum.gateways.etcd.protobuf import etcdserverpb_pb2 as pb
from tests.etcd.differential.auth import BOTH, READ, WRITE, add_user, call, grant, log_in
from tests.etcd.differential.client import EtcdConnection, normalize
from tests.etcd.differential.scenarios import assert_same, reset
from tests.etcd.servers import HAS_REFERENCE

pytestmark = pytest.mark.slow


def revoke(role: str, key: bytes, range_end: bytes = b"") -> Message:
    return pb.AuthRoleRevokePermissionRequest(role=role, key=key, range_end=range_end)


def get(key: bytes, range_end: bytes = b"") -> Message:
    return pb.RangeRequest(key=key, range_end=range_end)


def txn(key: bytes, *operations: pb.RequestOp) -> Message:
    """Build a transaction that runs if the key is missing."""
    compare = pb.Compare(key=key, target=pb.Compare.VERSION, version=0)
    return pb.TxnRequest(compare=[compare], success=operations)


PUT_A = pb.RequestOp(request_put=pb.PutRequest(key=b"a"))

SCENARIO: list[tuple[str, Message]] = [
    # There are no users or roles yet.
    ("", pb.AuthEnableRequest()),
    ("", pb.AuthDisableRequest()),
    ("", log_in("root", "p")),
    ("", pb.AuthUserGetRequest(name="ann")),
    ("", pb.AuthUserDeleteRequest(name="ann")),
    ("", pb.AuthUserChangePasswordRequest(name="ann", password="p")),
    ("", pb.AuthUserGrantRoleRequest(user="ann", role="one")),
    ("", pb.AuthUserRevokeRoleRequest(name="ann", role="one")),
    ("", pb.AuthRoleGetRequest(role="one")),
    ("", pb.AuthRoleDeleteRequest(role="one")),
    ("", grant("one", READ, b"a")),
    ("", revoke("one", b"a")),
    ("", add_user("")),
    ("", add_user("bob")),
    ("", pb.AuthRoleAddRequest(name="")),
    # Add users and roles.
    ("", add_user("root", "p")),
    ("", add_user("root", "p")),
    ("", pb.AuthEnableRequest()),
    ("", pb.AuthUserGrantRoleRequest(user="root", role="root")),
    ("", pb.AuthRoleListRequest()),
    ("", pb.AuthRoleGetRequest(role="root")),
    ("", pb.AuthRoleDeleteRequest(role="root")),
    ("", grant("root", READ, b"a")),
    ("", pb.AuthRoleAddRequest(name="root")),
    ("", pb.AuthRoleAddRequest(name="root")),
    ("", pb.AuthUserGrantRoleRequest(user="root", role="root")),
    ("", add_user("ann", "p")),
    ("", add_user("cat", no_password=True)),
    ("", pb.AuthRoleAddRequest(name="one")),
    ("", pb.AuthRoleAddRequest(name="two")),
    ("", pb.AuthUserGrantRoleRequest(user="ann", role="three")),
    ("", pb.AuthUserRevokeRoleRequest(name="ann", role="one")),
    ("", pb.AuthUserGrantRoleRequest(user="ann", role="two")),
    ("", pb.AuthUserGrantRoleRequest(user="ann", role="one")),
    ("", pb.AuthUserGetRequest(name="ann")),
    ("", pb.AuthUserListRequest()),
    ("", pb.AuthRoleListRequest()),
    # Permissions.
    ("", grant("one", WRITE, b"b", b"d")),
    ("", grant("one", READ, b"a")),
    ("", grant("one", BOTH, b"a")),
    ("", grant("one", READ, b"x", b"\0")),
    ("", pb.AuthRoleGetRequest(role="one")),
    ("", revoke("one", b"b")),
    ("", grant("two", READ, b"\0", b"\0")),
    ("", pb.AuthRoleGetRequest(role="two")),
    ("", revoke("two", b"\0", b"\0")),
    ("", grant("two", READ, b"b", b"c")),
    # With authentication enabled.
    ("", pb.AuthEnableRequest()),
    ("", pb.AuthEnableRequest()),
    ("", get(b"a")),
    ("", pb.PutRequest(key=b"a")),
    ("", pb.AuthUserListRequest()),
    ("", pb.AuthDisableRequest()),
    ("", log_in("root", "p")),
    ("", log_in("ann", "wrong")),
    ("", log_in("eve", "p")),
    ("", log_in("ann", "p")),
    ("bad", get(b"a")),
    ("ann", get(b"a")),
    ("ann", get(b"a", b"b")),
    ("ann", get(b"b", b"c")),
    ("ann", get(b"b", b"d")),
    ("ann", get(b"x", b"\0")),
    ("ann", get(b"w", b"\0")),
    ("ann", pb.PutRequest(key=b"c")),
    ("ann", pb.PutRequest(key=b"c", prev_kv=True)),
    ("ann", pb.PutRequest(key=b"c", ignore_value=True, ignore_lease=True)),
    ("ann", pb.PutRequest(key=b"z")),
    ("ann", pb.DeleteRangeRequest(key=b"b", range_end=b"d")),
    ("ann", pb.DeleteRangeRequest(key=b"b", range_end=b"d", prev_kv=True)),
    ("ann", pb.DeleteRangeRequest(key=b"b", range_end=b"e")),
    ("ann", txn(b"c", PUT_A)),
    ("ann", pb.AuthUserGetRequest(name="ann")),
    ("ann", pb.AuthUserGetRequest(name="root")),
    ("ann", pb.AuthRoleGetRequest(role="one")),
    ("ann", pb.AuthRoleGetRequest(role="root")),
    ("ann", pb.AuthUserListRequest()),
    ("ann", add_user("eve", "p")),
    ("ann", pb.AuthDisableRequest()),
    ("ann", pb.AuthUserChangePasswordRequest(name="ann", password="q")),
    ("ann", pb.LeaseGrantRequest(TTL=60, ID=5)),
    ("root", pb.PutRequest(key=b"z", lease=5)),
    ("root", pb.LeaseGrantRequest(TTL=60, ID=6)),
    ("root", pb.PutRequest(key=b"y", lease=6)),
    ("ann", pb.LeaseRevokeRequest(ID=6)),
    ("root", pb.LeaseRevokeRequest(ID=6)),
    ("ann", pb.LeaseTimeToLiveRequest(ID=5, keys=True)),
    ("ann", pb.LeaseTimeToLiveRequest(ID=5)),
    ("root", pb.LeaseRevokeRequest(ID=5)),
    # Root cannot be removed, and changes take effect immediately.
    ("root", pb.AuthUserDeleteRequest(name="root")),
    ("root", pb.AuthUserRevokeRoleRequest(name="root", role="root")),
    ("root", pb.AuthRoleDeleteRequest(role="root")),
    ("root", revoke("one", b"a")),
    ("root", pb.AuthUserRevokeRoleRequest(name="ann", role="two")),
    ("root", log_in("ann", "p")),
    ("ann", get(b"a")),
    ("ann", get(b"b", b"c")),
    ("root", pb.AuthRoleDeleteRequest(role="one")),
    ("root", pb.AuthUserGetRequest(name="ann")),
    ("root", pb.AuthUserDeleteRequest(name="ann")),
    ("ann", pb.PutRequest(key=b"c")),
    ("root", pb.AuthDisableRequest()),
    ("", pb.RangeRequest(key=b"a", keys_only=True, count_only=True)),
]


def watch(key: bytes) -> Message:
    return pb.WatchRequest(create_request=pb.WatchCreateRequest(key=key))


def nested_read(key: bytes, other: bytes) -> Message:
    """Build a transaction without writes that reads `other` in a nested failure branch."""
    nested = pb.TxnRequest(failure=[pb.RequestOp(request_range=pb.RangeRequest(key=other))])
    return txn(key, pb.RequestOp(request_txn=nested))


GUARDED: list[Message] = [
    *(pb.AuthStatusRequest(), pb.StatusRequest(), pb.MemberListRequest(), pb.AlarmRequest()),
    *(pb.DefragmentRequest(), pb.HashRequest(), pb.HashKVRequest(), pb.SnapshotRequest()),
    *(pb.DowngradeRequest(), pb.MoveLeaderRequest(), pb.MemberRemoveRequest(ID=99)),
    *(pb.CompactionRequest(revision=999), pb.AuthUserDeleteRequest(name="root")),
    *(pb.LeaseLeasesRequest(), pb.LeaseTimeToLiveRequest(ID=7), pb.LeaseGrantRequest(ID=7)),
    *(pb.LeaseTimeToLiveRequest(ID=lease, keys=True) for lease in (5, 6)),
    *(pb.LeaseKeepAliveRequest(ID=lease) for lease in (5, 6, 7, 8)),
    *(watch(b"a"), watch(b"z"), nested_read(b"a", b"a"), nested_read(b"a", b"z")),
]

HASHED = b64encode(bcrypt.hashpw(b"hashed", bcrypt.gensalt(4))).decode()

SINCE_3_4: list[tuple[str, Message]] = [
    ("", pb.AuthStatusRequest()),
    ("", add_user("ann", "p")),
    ("", pb.AuthUserGrantRoleRequest(user="ann", role="two")),
    ("", pb.AuthRoleGrantPermissionRequest(name="two")),
    ("", grant("two", READ, b"b", b"a")),
    ("", grant("two", READ, b"")),
    ("", grant("two", BOTH, b"a")),
    ("", pb.AuthRoleGetRequest(role="root")),
    ("root", get(b"a")),  # authentication has been disabled since this token was issued
    ("bad", get(b"a")),
    ("", pb.AuthEnableRequest()),
    ("", log_in("", "p")),
    ("", log_in("root", "p")),
    ("root", pb.AuthUserChangePasswordRequest(name="ann", hashedPassword=HASHED)),
    *(("", log_in("ann", password)) for password in ("", "hashed")),
    *(("root", pb.LeaseGrantRequest(ID=lease, TTL=100 * lease)) for lease in (5, 6)),
    ("root", pb.PutRequest(key=b"a", lease=5)),
    ("ann", pb.LeaseLeasesRequest()),
    ("root", pb.PutRequest(key=b"y", lease=6)),
    ("root", pb.PutRequest(key=b"z", lease=7)),
    *((user, request) for user in ("", "ann", "root") for request in GUARDED),
    ("bad", watch(b"a")),
    ("bad", pb.StatusRequest()),
]


def transcript(connection: EtcdConnection) -> list[str]:
    """Return all responses. Each call carries its user's latest token."""
    base = reset(connection)
    tokens = {"bad": "nobody.1"}
    responses = []
    for user, request in SCENARIO + (SINCE_3_4 if HAS_REFERENCE else []):
        response = call(connection, request, tokens.get(user, ""))
        if isinstance(response, pb.AuthenticateResponse):
            scheme = "Bearer " if HAS_REFERENCE else ""
            tokens[request.name] = scheme + response.token  # type: ignore[attr-defined]
        name, fields = type(request).__name__, normalize(response, base)
        if isinstance(fields, dict) and (name.startswith("Auth") or "canceled" in fields):
            del fields["header"]  # without a login, the gateway cannot read the revision
        responses.append(f"{user}: {name} {request} -> {fields}")
    return responses


def test_auth_responses_match_etcd(pair):
    assert_same(transcript(pair.kvorum), transcript(pair.etcd))
