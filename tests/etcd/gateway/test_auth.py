"""The Auth service and its tokens."""

import asyncio
import time

import pytest

from kvorum import AsyncClerk
from kvorum.cluster.operations.rotation import advance_unchecked, has_key
from kvorum.gateways.etcd.kv import service
from kvorum.gateways.etcd.protobuf import authpb_pb2
from kvorum.gateways.etcd.protobuf import etcdserverpb_pb2 as pb
from kvorum.gateways.etcd.services import callers, tokens
from kvorum.gateways.etcd.services.tokens import IDLE_S, TokenLifetime, Tokens
from kvorum.messages.access import operator_secret
from kvorum.net.keys import read_key
from tests.etcd.gateway.in_process import Gateway, run, with_gateway
from tests.support.waiting import POLL_INTERVAL_S, pause

pytestmark = pytest.mark.slow

WRITE_A = authpb_pb2.Permission(permType=authpb_pb2.Permission.WRITE, key=b"a", range_end=b"b")


async def enable_and_disable(gateway: Gateway) -> None:
    """Set up users, enable authentication, use it, and disable it again."""
    assert (await gateway.call(pb.StatusRequest())).header.revision == 1, (
        "even in the first response"
    )
    enable, root = pb.AuthEnableRequest(), pb.AuthenticateRequest(name="root", password="r")
    assert await gateway.error(enable) == "root user does not exist"
    await gateway.call(pb.AuthUserAddRequest(name="root", password="r"))
    assert await gateway.error(pb.AuthUserAddRequest(name="root")) == "user name already exists"
    assert await gateway.error(enable) == "root user does not have root role"
    await gateway.call(pb.AuthUserGrantRoleRequest(user="root", role="root"))
    assert await gateway.error(root) == "authentication is not enabled"
    assert not (await gateway.call(pb.AuthRoleListRequest())).roles

    await gateway.call(pb.AuthUserAddRequest(name="ann", password="a"))
    writer = pb.AuthUserGrantRoleRequest(user="ann", role="writer")
    assert await gateway.error(writer) == "role name not found"
    await gateway.call(pb.AuthRoleAddRequest(name="writer"))
    await gateway.call(pb.AuthRoleGrantPermissionRequest(name="writer", perm=WRITE_A))
    await gateway.call(writer)
    role = await gateway.call(pb.AuthRoleGetRequest(role="writer"))
    assert list(role.perm) == [WRITE_A]
    await gateway.call(enable)

    put = pb.PutRequest(key=b"a1", value=b"v")
    assert await gateway.error(put) == "user name is empty"
    assert await gateway.error(put, "ann.00") == "invalid auth token"
    wrong = pb.AuthenticateRequest(name="ann", password="r")
    assert (await gateway.error(wrong)).startswith("authentication failed")
    ann = (await gateway.call(pb.AuthenticateRequest(name="ann", password="a"))).token
    await gateway.call(put, ann)
    assert await gateway.error(pb.RangeRequest(key=b"a1"), ann) == "permission denied"
    assert await gateway.error(pb.PutRequest(key=b"b1"), ann) == "permission denied"
    assert await gateway.error(pb.AuthUserListRequest(), ann) == "permission denied"
    with pytest.MonkeyPatch.context() as patch:
        patch.delattr("bcrypt.hashpw")  # neither a denied call nor another login pays for a hash
        await gateway.call(pb.AuthenticateRequest(name="ann", password="a"))
        eve = pb.AuthUserAddRequest(name="eve", password="e")
        assert await gateway.error(eve, ann) == "permission denied"

    await resist_interference(gateway, ann)
    await expire(gateway, ann)

    token = (await gateway.call(root)).token
    assert (await gateway.call(pb.RangeRequest(key=b"a1"), token)).kvs[0].value == b"v"
    assert (await gateway.call(pb.AuthStatusRequest(), token)).enabled
    delete_root = pb.AuthUserDeleteRequest(name="root")
    assert await gateway.error(delete_root, token) == "invalid auth management"
    revoke = pb.AuthRoleRevokePermissionRequest(role="writer", key=b"a", range_end=b"b")
    await gateway.call(revoke, token)
    assert await gateway.error(revoke, token) == "permission is not granted to the role"
    assert await gateway.error(put, ann) == "permission denied"
    await gateway.call(pb.AuthUserChangePasswordRequest(name="ann", password="new"), token)
    assert await gateway.error(put, ann) == "invalid auth token"
    await gateway.call(pb.AuthDisableRequest(), token)
    await gateway.call(put)
    await gateway.call(put, "expired")


async def resist_interference(gateway: Gateway, user: str) -> None:
    """Check that neither forged tokens nor unauthorized alarms can block a user's writes."""
    alarm = pb.AlarmRequest(action=pb.AlarmRequest.ACTIVATE, alarm=pb.NOSPACE)
    put = pb.PutRequest(key=b"a1", value=b"v")
    await asyncio.gather(
        gateway.call(put, user), *(gateway.error(put, f"eve.0{at}") for at in range(4))
    )
    assert await gateway.error(alarm) == "user name is empty"
    assert await gateway.error(alarm, user) == "permission denied"


async def expire(gateway: Gateway, expired: str) -> None:
    """Check that a client can authenticate again while it still sends its expired token."""
    put = pb.PutRequest(key=b"a1", value=b"v")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(callers, "time", lambda: time.time() + IDLE_S + 1)
        assert await gateway.error(put, expired) == "invalid auth token"
        await gateway.call(
            put,
            (await gateway.call(pb.AuthenticateRequest(name="ann", password="a"), expired)).token,
        )


async def identify_user(gateway: Gateway) -> None:
    """Check that a token or a certificate identifies a user, who may see her own roles."""
    for request in (
        pb.AuthUserAddRequest(name="root", password="r"),
        pb.AuthUserGrantRoleRequest(user="root", role="root"),
        pb.AuthUserAddRequest(name="ann", password="a"),
        pb.AuthRoleAddRequest(name="writer"),
        pb.AuthRoleGrantPermissionRequest(name="writer", perm=WRITE_A),
        pb.AuthUserGrantRoleRequest(user="ann", role="writer"),
        pb.AuthEnableRequest(),
    ):
        await gateway.call(request)
    ann = (await gateway.call(pb.AuthenticateRequest(name="ann", password="a"))).token
    for identity in ({"token": ann}, {"common_name": "ann"}):
        await gateway.call(pb.PutRequest(key=b"a1"), **identity)
        assert await gateway.error(pb.PutRequest(key=b"b1"), **identity) == "permission denied"
        assert list((await gateway.call(pb.AuthUserGetRequest(name="ann"), **identity)).roles) == [
            "writer"
        ]
        assert list(
            (await gateway.call(pb.AuthRoleGetRequest(role="writer"), **identity)).perm
        ) == [WRITE_A]
        other = pb.AuthUserGetRequest(name="root")
        assert await gateway.error(other, **identity) == "permission denied"
    assert await gateway.error(pb.PutRequest(key=b"a1"), common_name="eve") == "invalid auth token"
    assert await gateway.error(pb.PutRequest(key=b"a1")) == "user name is empty"

    stolen = operator_secret(read_key(gateway.directory).secret)
    forged = Tokens(stolen).issue(f"root.{stolen.hex()}", time.time())
    watch = pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"secret"))
    async with gateway.stream(pb.WatchRequest, token=forged) as (send, responses):
        send(watch)
        assert not (await anext(responses)).canceled
        await asyncio.create_task(rotate_key(gateway, ann))  # a task has its own identity
        await gateway.clerk.put("secret", "value")
        assert (await anext(responses)).canceled
        send(watch)
        assert (await anext(responses)).canceled


async def rotate_key(gateway: Gateway, token: str) -> None:
    """Check that a certificate survives a rotation, and that an earlier token does not."""
    put, (node,) = pb.PutRequest(key=b"a1"), gateway.clerk.target.endpoints
    for _ in range(3):
        await gateway.call(put, token)
        key = advance_unchecked(gateway.directory)
        while not has_key((await gateway.clerk.admin.statuses([node]))[node], key):
            await asyncio.to_thread(pause, POLL_INTERVAL_S)
        await gateway.call(put, common_name="ann")
    assert await gateway.error(put, token) == "invalid auth token"


@pytest.mark.parametrize("scenario", [enable_and_disable, identify_user])
def test_users_and_roles_behave_as_in_etcd(scenario, monkeypatch):
    monkeypatch.setattr("kvorum.net.keys.RELOAD_S", 0)
    monkeypatch.setattr(callers, "SECRETS_CHECK_S", 0)
    run(scenario)


@pytest.mark.exhaustive
def test_token_expires_only_when_idle_at_that_gateway():
    issuer, other = Tokens(b"secret"), Tokens(b"secret")
    token = issuer.issue("änn.01", 0)

    assert [other.use(token, IDLE_S * step) for step in (1, 2, 3)] == ["änn.01"] * 3
    assert [other.use(token, IDLE_S * 4 + late) for late in (1, 2)] == [None, None]
    assert issuer.use(token, IDLE_S + 1) is None


@pytest.mark.exhaustive
def test_use_does_not_extend_a_fixed_lifetime():
    issuer = Tokens(b"secret", lifetime=TokenLifetime(1, is_fixed=True))
    token = issuer.issue("ann.01", 0.9)

    assert [issuer.use(token, now_s) for now_s in (1, 1.8, 2)] == ["ann.01", "ann.01", None]


def test_token_is_confidential_tamper_proof_and_bound_to_its_cluster():
    issuer = Tokens(b"secret")
    token = issuer.issue("ann.0123456789", 0)
    changed = [f"{int(token, 16) ^ 1 << bit:0{len(token)}x}" for bit in range(4 * len(token))]

    assert b"0123456789" not in bytes.fromhex(token)
    assert {issuer.use(other, 0) for other in (*changed, token[:-2], "00", "ann.01")} == {None}
    assert Tokens(b"another").use(token, 0) is None


def test_evicted_token_falls_back_to_its_issue_time(monkeypatch):
    monkeypatch.setattr(tokens, "TOKENS_MAX", 2)
    issuer = Tokens(b"secret")
    busy, idle, new = (issuer.issue(login, 0) for login in "abc")
    for token in (busy, idle, busy, new):
        issuer.use(token, IDLE_S)

    assert [issuer.use(token, IDLE_S + 1) for token in (busy, idle, new)] == ["a", None, "c"]


@with_gateway
async def test_granting_root_does_not_promote_the_holders_of_a_native_role_of_that_name(
    gateway: Gateway,
):
    admin, grant = gateway.clerk.admin, pb.AuthUserGrantRoleRequest(user="ann", role="root")
    await admin.add_role("root")
    await admin.add_user("eve", roles=["root"])
    await admin.add_user("ann")
    assert "revoke the unprivileged role" in await gateway.error(grant)
    await admin.revoke_role("eve", "root")
    await gateway.call(grant)


def test_more_users_than_idle_clerks_can_have_calls_in_progress(monkeypatch):
    monkeypatch.setattr(callers, "IDLE_CLERKS_MAX", 1)
    names = "ann", "bob", "cat", "dan"
    closed: list[AsyncClerk] = []
    close = AsyncClerk.close

    def record_close(clerk: AsyncClerk) -> None:
        closed.append(clerk)
        close(clerk)

    async def scenario(gateway: Gateway) -> None:
        for name in names:
            await gateway.clerk.admin.add_user(name)
        monkeypatch.setattr(AsyncClerk, "close", record_close)
        put = pb.PutRequest(key=b"a")
        await asyncio.gather(*(gateway.call(put, common_name=name) for name in names * 2))
        assert len(closed) == len(names) - 1

    run(scenario)


@with_gateway
async def test_permission_of_an_unknown_type_is_refused(gateway: Gateway):
    await gateway.clerk.admin.add_role("one")
    grant = pb.AuthRoleGrantPermissionRequest(name="one", perm={"permType": 3, "key": b"a"})
    assert await gateway.error(grant) == "invalid auth management"


@with_gateway
async def test_large_transaction_is_counted_and_its_caller_checked_before_it_is_translated(
    gateway: Gateway, monkeypatch
):
    def tree(fanout: int) -> pb.TxnRequest:
        txn = pb.TxnRequest(compare=[pb.Compare(key=b"a")] * fanout)
        for _ in range(2):
            txn = pb.TxnRequest(success=[pb.RequestOp(request_txn=txn)] * fanout)
        return txn

    assert (await gateway.call(tree(13))).succeeded
    monkeypatch.delattr(service, "translate")
    assert await gateway.error(tree(46)) == "too many operations in txn request"
    await gateway.clerk.admin.enable_auth()
    assert await gateway.error(tree(13)) == "user name is empty"
