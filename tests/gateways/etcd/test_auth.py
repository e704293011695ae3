"""etcd's users and roles, as its clients use them, on a cluster of one node."""

import asyncio
import time
from collections.abc import AsyncIterator, Callable, Coroutine
from contextlib import asynccontextmanager
from typing import Any

import pytest
from google.protobuf.message import Message

from kvorum import AsyncClerk, Cluster
from kvorum.actors.net.keys import read_key
from kvorum.config import local_nodes
from kvorum.gateways.etcd.calls import CallFailed, Context
from kvorum.gateways.etcd.protobuf import authpb_pb2
from kvorum.gateways.etcd.protobuf import etcdserverpb_pb2 as pb
from kvorum.gateways.etcd.services import callers, tokens
from kvorum.gateways.etcd.services.table import serving
from kvorum.gateways.etcd.services.tokens import IDLE_S, Tokens
from kvorum.kv.client.login import Credentials
from kvorum.messages.access import operator_secret

WRITE_A = authpb_pb2.Permission(permType=authpb_pb2.Permission.WRITE, key=b"a", range_end=b"b")


Ask = Callable[..., Coroutine[Any, Any, Any]]
"""With a request, perhaps a token, and the name in a certificate."""


@asynccontextmanager
async def gateway(cluster: Cluster) -> AsyncIterator[tuple[Ask, Ask]]:
    """What gives the answer to a request, and what gives the sentence of its refusal."""
    (node,) = local_nodes(int(cluster.endpoints[0].rpartition(":")[2]) - 1, 1)
    operator = Credentials(secret=operator_secret(read_key(cluster.directory).secret))
    async with (
        AsyncClerk(cluster.endpoints, login=operator) as clerk,
        serving(clerk, [node], lambda _: "") as methods,
    ):
        answers: dict[str, Any] = {method.path.rpartition("/")[2]: method for method in methods}

        async def call(request: Message, token: str = "", certified: str = "") -> Message:
            name = type(request).__name__.removesuffix("Request")
            found = answers.get(name) or answers[name.removeprefix("Auth")]
            answer: Message = await found.handler(request, Context({"token": token}, "", certified))
            return answer

        async def refusal(request: Message, token: str = "", certified: str = "") -> str:
            with pytest.raises(CallFailed) as failure:
                await call(request, token, certified)
            return failure.value.message.removeprefix("etcdserver: ")

        yield call, refusal


async def limit(call: Ask, refusal: Ask) -> None:
    """From a cluster without users to one that serves nobody else, and back."""
    assert (await call(pb.StatusRequest())).header.revision == 1, "also in a gateway's first answer"
    enable, root = pb.AuthEnableRequest(), pb.AuthenticateRequest(name="root", password="r")
    assert await refusal(enable) == "root user does not exist"
    await call(pb.AuthUserAddRequest(name="root", password="r"))
    assert await refusal(pb.AuthUserAddRequest(name="root")) == "user name already exists"
    assert await refusal(enable) == "root user does not have root role"
    await call(pb.AuthUserGrantRoleRequest(user="root", role="root"))
    assert await refusal(root) == "authentication is not enabled"

    await call(pb.AuthUserAddRequest(name="ann", password="a"))
    writer = pb.AuthUserGrantRoleRequest(user="ann", role="writer")
    assert await refusal(writer) == "role name not found"
    await call(pb.AuthRoleAddRequest(name="writer"))
    await call(pb.AuthRoleGrantPermissionRequest(name="writer", perm=WRITE_A))
    await call(writer)
    role = await call(pb.AuthRoleGetRequest(role="writer"))
    assert list(role.perm) == [WRITE_A]
    await call(enable)

    put = pb.PutRequest(key=b"a1", value=b"v")
    assert await refusal(put) == "user name is empty"
    assert await refusal(put, "ann.00") == "invalid auth token"
    wrong = pb.AuthenticateRequest(name="ann", password="r")
    assert (await refusal(wrong)).startswith("authentication failed")
    ann = (await call(pb.AuthenticateRequest(name="ann", password="a"))).token
    await call(put, ann)
    assert await refusal(pb.RangeRequest(key=b"a1"), ann) == "permission denied"
    assert await refusal(pb.PutRequest(key=b"b1"), ann) == "permission denied"
    assert await refusal(pb.AuthUserListRequest(), ann) == "permission denied"

    await disturb(call, refusal, ann)
    await expire(call, refusal, ann)

    token = (await call(root)).token
    assert (await call(pb.RangeRequest(key=b"a1"), token)).kvs[0].value == b"v"
    assert (await call(pb.AuthStatusRequest(), token)).enabled
    gone = pb.AuthUserDeleteRequest(name="root")
    assert await refusal(gone, token) == "invalid auth management"
    revoke = pb.AuthRoleRevokePermissionRequest(role="writer", key=b"a", range_end=b"b")
    await call(revoke, token)
    assert await refusal(revoke, token) == "permission is not granted to the role"
    assert await refusal(put, ann) == "permission denied"
    await call(pb.AuthUserChangePasswordRequest(name="ann", password="new"), token)
    assert await refusal(put, ann) == "invalid auth token"
    await call(pb.AuthDisableRequest(), token)
    await call(put)
    await call(put, "expired")


async def disturb(call: Ask, refusal: Ask, user: str) -> None:
    """Neither an alarm nor invented tokens keep a user from writing."""
    alarm = pb.AlarmRequest(action=pb.AlarmRequest.ACTIVATE, alarm=pb.NOSPACE)
    put = pb.PutRequest(key=b"a1", value=b"v")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(callers, "CALLERS_MAX", 3)
        await asyncio.gather(call(put, user), *(refusal(put, f"eve.0{at}") for at in range(4)))
    assert await refusal(alarm) == "user name is empty"
    assert await refusal(alarm, user) == "permission denied"


async def expire(call: Ask, refusal: Ask, old: str) -> None:
    """A client hears that its token has expired, and gets a new one while it still sends it."""
    put = pb.PutRequest(key=b"a1", value=b"v")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(callers, "time", lambda: time.time() + IDLE_S + 1)
        assert await refusal(put, old) == "invalid auth token"
        await call(put, (await call(pb.AuthenticateRequest(name="ann", password="a"), old)).token)


async def ask_about_oneself(call: Ask, refusal: Ask) -> None:
    """Ann sees her roles; her token, her certificate and nothing else say who she is."""
    for request in (
        pb.AuthUserAddRequest(name="root", password="r"),
        pb.AuthUserGrantRoleRequest(user="root", role="root"),
        pb.AuthUserAddRequest(name="ann", password="a"),
        pb.AuthRoleAddRequest(name="writer"),
        pb.AuthRoleGrantPermissionRequest(name="writer", perm=WRITE_A),
        pb.AuthUserGrantRoleRequest(user="ann", role="writer"),
        pb.AuthEnableRequest(),
    ):
        await call(request)
    ann = (await call(pb.AuthenticateRequest(name="ann", password="a"))).token
    for known in ({"token": ann}, {"certified": "ann"}):
        await call(pb.PutRequest(key=b"a1"), **known)
        assert await refusal(pb.PutRequest(key=b"b1"), **known) == "permission denied"
        assert list((await call(pb.AuthUserGetRequest(name="ann"), **known)).roles) == ["writer"]
        assert list((await call(pb.AuthRoleGetRequest(role="writer"), **known)).perm) == [WRITE_A]
        other = pb.AuthUserGetRequest(name="root")
        assert await refusal(other, **known) == "permission denied"
    assert await refusal(pb.PutRequest(key=b"a1"), certified="eve") == "invalid auth token"
    assert await refusal(pb.PutRequest(key=b"a1")) == "user name is empty"


@pytest.mark.parametrize("scenario", [limit, ask_about_oneself])
def test_users_and_roles_are_those_of_etcd(
    scenario: Callable[[Ask, Ask], Coroutine[Any, Any, None]],
):
    """Its words, and the rights of the user who calls."""

    async def run(cluster: Cluster) -> None:
        async with gateway(cluster) as (call, refusal):
            await scenario(call, refusal)

    with Cluster(1) as cluster:
        asyncio.run(run(cluster))


def test_a_token_lives_while_it_is_used():
    """Also at a gateway that did not issue it; each gateway counts the uses that it sees."""
    issuer, other = Tokens(b"secret"), Tokens(b"secret")
    token = issuer.issue("änn.01", 0)

    assert [other.use(token, IDLE_S * turn) for turn in (1, 2, 3)] == ["änn.01"] * 3
    assert [other.use(token, IDLE_S * 4 + late) for late in (1, 2)] == [None, None]
    assert issuer.use(token, IDLE_S + 1) is None


def test_a_token_cannot_be_read_changed_or_taken_to_another_cluster():
    """Else its holder could make one that has not expired."""
    issuer = Tokens(b"secret")
    token = issuer.issue("ann.0123456789", 0)
    changed = [f"{int(token, 16) ^ 1 << bit:0{len(token)}x}" for bit in range(4 * len(token))]

    assert b"0123456789" not in bytes.fromhex(token)
    assert {issuer.use(other, 0) for other in (*changed, token[:-2], "00", "ann.01")} == {None}
    assert Tokens(b"another").use(token, 0) is None


def test_the_token_that_was_idle_longest_is_forgotten(monkeypatch):
    """Then its time counts from its Authenticate."""
    monkeypatch.setattr(tokens, "TOKENS_MAX", 2)
    issuer = Tokens(b"secret")
    busy, idle, new = (issuer.issue(login, 0) for login in "abc")
    for token in (busy, idle, busy, new):
        issuer.use(token, IDLE_S)

    assert [issuer.use(token, IDLE_S + 1) for token in (busy, idle, new)] == ["a", None, "c"]
