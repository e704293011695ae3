"""Users and roles are those of etcd: one long play, as each password takes a while."""

from typing import Any

from google.protobuf.message import Message

from kvorum.gateways.etcd.protobuf import etcdserverpb_pb2 as pb
from kvorum.gateways.etcd.protobuf.authpb_pb2 import Permission, UserAddOptions
from tests.etcd.same_answers.client import EtcdConnection, told
from tests.etcd.same_answers.plays import assert_same, begin

READ, WRITE, BOTH = Permission.READ, Permission.WRITE, Permission.READWRITE


def add_user(name: str, password: str = "", **options: bool) -> Message:
    """A user; with no_password it logs in by a certificate."""
    return pb.AuthUserAddRequest(name=name, password=password, options=UserAddOptions(**options))


def log_in(name: str, password: str) -> Message:
    """Its token is sent with all further calls of that user."""
    return pb.AuthenticateRequest(name=name, password=password)


def allow(role: str, kind: Permission.Type, key: bytes, range_end: bytes = b"") -> Message:
    """Let a role do this."""
    permission = Permission(permType=kind, key=key, range_end=range_end)
    return pb.AuthRoleGrantPermissionRequest(name=role, perm=permission)


def forbid(role: str, key: bytes, range_end: bytes = b"") -> Message:
    """Take it back."""
    return pb.AuthRoleRevokePermissionRequest(role=role, key=key, range_end=range_end)


def get(key: bytes, range_end: bytes = b"") -> Message:
    """Read."""
    return pb.RangeRequest(key=key, range_end=range_end)


def txn(key: bytes, *operations: pb.RequestOp) -> Message:
    """If a key has no value."""
    compare = pb.Compare(key=key, target=pb.Compare.VERSION, version=0)
    return pb.TxnRequest(compare=[compare], success=operations)


PUT_A = pb.RequestOp(request_put=pb.PutRequest(key=b"a"))
PUT_Z = pb.RequestOp(request_put=pb.PutRequest(key=b"z"))

PLAY: list[tuple[str, Message]] = [
    # Nobody is known yet.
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
    ("", allow("one", READ, b"a")),
    ("", forbid("one", b"a")),
    ("", add_user("")),
    ("", add_user("bob")),
    ("", pb.AuthRoleAddRequest(name="")),
    # Users and roles come.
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
    # What roles allow.
    ("", allow("one", WRITE, b"b", b"d")),
    ("", allow("one", READ, b"a")),
    ("", allow("one", BOTH, b"a")),
    ("", allow("one", READ, b"x", b"\0")),
    ("", pb.AuthRoleGetRequest(role="one")),
    ("", forbid("one", b"b")),
    ("", allow("two", READ, b"\0", b"\0")),
    ("", pb.AuthRoleGetRequest(role="two")),
    ("", forbid("two", b"\0", b"\0")),
    ("", allow("two", READ, b"b", b"c")),
    # Only users are served.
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
    ("ann", pb.LeaseRevokeRequest(ID=5)),
    ("ann", pb.LeaseTimeToLiveRequest(ID=5, keys=True)),
    ("ann", pb.LeaseTimeToLiveRequest(ID=5)),
    ("root", pb.LeaseRevokeRequest(ID=5)),
    # Root stays, and changes hold at once.
    ("root", pb.AuthUserDeleteRequest(name="root")),
    ("root", pb.AuthUserRevokeRoleRequest(name="root", role="root")),
    ("root", pb.AuthRoleDeleteRequest(role="root")),
    ("root", forbid("one", b"a")),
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


def name_of(request: Message) -> str:
    """The method that takes it."""
    kind = type(request).__name__.removesuffix("Request")
    if kind.startswith("Lease"):
        return f"Lease/{kind}"
    return NAMES.get(kind) or f"Auth/{kind.removeprefix('Auth')}"


def said(connection: EtcdConnection) -> list[str]:
    """All answers; each call comes with the last token of its user."""
    base = begin(connection)
    tokens = {"bad": "nobody.1"}
    answers = []
    for who, request in PLAY:
        answer = connection.ask(name_of(request), request, tokens.get(who, ""))
        if isinstance(answer, pb.AuthenticateResponse):
            tokens[request.name] = answer.token  # type: ignore[attr-defined]
            answer.token = "any"
        found: Any = told(answer, base)
        if isinstance(found, dict):  # in Kvorum, changes of users have revisions, too
            found = {name: value for name, value in found.items() if name not in OWN}
        answers.append(f"{who}: {name_of(request)} {request} -> {found}")
    return answers


OWN = {"header", "members"}


def test_users_may_do_what_they_may_do_in_etcd(pair):
    """Also while access is limited, and roles change under them."""
    assert_same(said(pair.kvorum), said(pair.etcd))
