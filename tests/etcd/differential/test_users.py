"""Compares the Auth service with etcd's in one long scenario, because hashing passwords is slow."""

from typing import Any

from google.protobuf.message import Message

from kvorum.gateways.etcd.protobuf import etcdserverpb_pb2 as pb
from kvorum.gateways.etcd.protobuf.authpb_pb2 import Permission, UserAddOptions
from tests.etcd.differential.client import EtcdConnection, normalize
from tests.etcd.differential.scenarios import assert_same, reset

READ, WRITE, BOTH = Permission.READ, Permission.WRITE, Permission.READWRITE


def add_user(name: str, password: str = "", **options: bool) -> Message:
    return pb.AuthUserAddRequest(name=name, password=password, options=UserAddOptions(**options))


def log_in(name: str, password: str) -> Message:
    return pb.AuthenticateRequest(name=name, password=password)


def grant(role: str, kind: Permission.Type, key: bytes, range_end: bytes = b"") -> Message:
    permission = Permission(permType=kind, key=key, range_end=range_end)
    return pb.AuthRoleGrantPermissionRequest(name=role, perm=permission)


def revoke(role: str, key: bytes, range_end: bytes = b"") -> Message:
    return pb.AuthRoleRevokePermissionRequest(role=role, key=key, range_end=range_end)


def get(key: bytes, range_end: bytes = b"") -> Message:
    return pb.RangeRequest(key=key, range_end=range_end)


def txn(key: bytes, *operations: pb.RequestOp) -> Message:
    """Build a transaction that runs if the key is missing."""
    compare = pb.Compare(key=key, target=pb.Compare.VERSION, version=0)
    return pb.TxnRequest(compare=[compare], success=operations)


PUT_A = pb.RequestOp(request_put=pb.PutRequest(key=b"a"))
PUT_Z = pb.RequestOp(request_put=pb.PutRequest(key=b"z"))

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
    ("", pb.AuthRoleAddRequest(name="root")),
    ("", pb.AuthRoleAddRequest(name="root")),
    ("", pb.AuthUserGrantRoleRequest(user="root", role="root")),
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
    ("", pb.MemberListRequest()),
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

NAMES = {
    "AuthEnable": "Auth/AuthEnable",
    "AuthDisable": "Auth/AuthDisable",
    "Authenticate": "Auth/Authenticate",
    "Range": "KV/Range",
    "Put": "KV/Put",
    "DeleteRange": "KV/DeleteRange",
    "Txn": "KV/Txn",
    "Compaction": "KV/Compact",
    "MemberList": "Cluster/MemberList",
}


def method_name(request: Message) -> str:
    kind = type(request).__name__.removesuffix("Request")
    if kind.startswith("Lease"):
        return f"Lease/{kind}"
    return NAMES.get(kind) or f"Auth/{kind.removeprefix('Auth')}"


def transcript(connection: EtcdConnection) -> list[str]:
    """Return all responses. Each call carries its user's latest token."""
    base = reset(connection)
    tokens = {"bad": "nobody.1"}
    responses = []
    for user, request in SCENARIO:
        response = connection.unary(method_name(request), request, tokens.get(user, ""))
        if isinstance(response, pb.AuthenticateResponse):
            tokens[request.name] = response.token  # type: ignore[attr-defined]
            response.token = "any"
        fields: Any = normalize(response, base)
        if isinstance(fields, dict) and method_name(request).startswith(("Auth", "Cluster")):
            fields = {name: value for name, value in fields.items() if name not in IGNORED}
        responses.append(f"{user}: {method_name(request)} {request} -> {fields}")
    return responses


IGNORED = {"header", "members"}


def test_auth_responses_match_etcd(pair):
    assert_same(transcript(pair.kvorum), transcript(pair.etcd))
