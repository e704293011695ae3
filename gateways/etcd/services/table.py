"""All methods of etcd's API that a gateway answers; what is not here is not implemented."""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Sequence
from contextlib import aclosing, asynccontextmanager
from typing import Any

from google.protobuf.message import Message
from google.protobuf.message_factory import GetMessageClass

from ....client.async_clerk import AsyncClerk
from ....client.errors import KvorumError
from ....config import NodeAddress
from ..calls import Context, Method, Stream, StreamMethod, Unary, UnaryMethod
from ..concurrency.candidates import Candidates
from ..concurrency.election import ElectionService
from ..concurrency.lock import LockService
from ..kv.service import KeyValueService
from ..protobuf import etcdserverpb_pb2, v3electionpb_pb2, v3lockpb_pb2
from .alarms import Alarms
from .auth import AuthService
from .callers import CallerClerk
from .cluster import ClusterService, introduce
from .errors import failure_of
from .lease import LeaseService
from .maintenance import MaintenanceService
from .quota import Quota
from .view import ClusterView
from .watch import PROGRESS_S, WatchService

TXN_OPS_MAX = 128
"""Compares, and operations of a branch, of one transaction: etcd's default."""

SERVICES = {
    name: service
    for module in (etcdserverpb_pb2, v3electionpb_pb2, v3lockpb_pb2)
    for name, service in module.DESCRIPTOR.services_by_name.items()
}

Handlers = dict[str, tuple[str, Callable[..., Any]]]
"""By the names of service and method: the path for JSON, and the answer."""


@asynccontextmanager
async def serving(
    clerk: AsyncClerk,
    nodes: Sequence[NodeAddress],
    url_of: Callable[[NodeAddress], str],
    own: int | None = None,
    *,
    txn_ops_max: int = TXN_OPS_MAX,
    progress_s: float = PROGRESS_S,
    quota_bytes: int = 0,
) -> AsyncIterator[list[Method]]:
    """The methods, while the block runs.

    url_of: where clients of etcd's API reach a node; own: the node that this gateway stands
    beside, None: it stands apart, and answers for the leader; quota_bytes: 0 is no quota.
    """
    view, alarms = ClusterView(nodes, url_of, own, clerk.target.encryption), Alarms(clerk)
    quota = Quota(clerk, alarms, quota_bytes)
    own_first = sorted(nodes, key=lambda node: node.node_id != own)
    callers = CallerClerk(clerk.target._replace(endpoints=[node.client for node in own_first]))
    watches = WatchService(callers, view, progress_s)
    kv = KeyValueService(callers, view, quota, txn_ops_max)
    leases = LeaseService(callers, view, clerk if clerk.target.credentials else callers)
    candidates = Candidates(kv, leases, watches)
    handlers = {
        **_of_keys(kv),
        "Watch/Watch": ("watch", watches.watch),
        **_of_leases(leases),
        **_of_candidates(LockService(candidates, kv), ElectionService(candidates)),
        **_of_members(ClusterService(callers, view), MaintenanceService(callers, view, alarms)),
        **_of_users(AuthService(callers, view, clerk)),
    }
    async with view.following(), alarms.following():
        registration = asyncio.create_task(introduce(clerk, view, view.nodes[own])) if own else None
        try:
            yield [_method(name, *found, view, callers) for name, found in handlers.items()]
        finally:
            if registration is not None:
                registration.cancel()
            watches.close()
            callers.close()


def _of_keys(kv: KeyValueService) -> Handlers:
    return {
        "KV/Range": ("kv/range", kv.range),
        "KV/Put": ("kv/put", kv.put),
        "KV/DeleteRange": ("kv/deleterange", kv.delete_range),
        "KV/Txn": ("kv/txn", kv.txn),
        "KV/Compact": ("kv/compaction", kv.compact),
    }


def _of_leases(lease: LeaseService) -> Handlers:
    return {
        "Lease/LeaseGrant": ("lease/grant", lease.grant),
        "Lease/LeaseRevoke": ("lease/revoke", lease.revoke),
        "Lease/LeaseKeepAlive": ("lease/keepalive", lease.keep_alive),
        "Lease/LeaseTimeToLive": ("lease/timetolive", lease.time_to_live),
        "Lease/LeaseLeases": ("lease/leases", lease.leases),
    }


def _of_candidates(lock: LockService, election: ElectionService) -> Handlers:
    return {
        "Lock/Lock": ("lock/lock", lock.lock),
        "Lock/Unlock": ("lock/unlock", lock.unlock),
        "Election/Campaign": ("election/campaign", election.campaign),
        "Election/Proclaim": ("election/proclaim", election.proclaim),
        "Election/Leader": ("election/leader", election.leader),
        "Election/Observe": ("election/observe", election.observe),
        "Election/Resign": ("election/resign", election.resign),
    }


def _of_members(cluster: ClusterService, maintenance: MaintenanceService) -> Handlers:
    return {
        "Cluster/MemberList": ("cluster/member/list", cluster.members),
        "Cluster/MemberAdd": ("cluster/member/add", cluster.add),
        "Cluster/MemberRemove": ("cluster/member/remove", cluster.remove),
        "Cluster/MemberUpdate": ("cluster/member/update", cluster.update),
        "Cluster/MemberPromote": ("cluster/member/promote", cluster.promote),
        "Maintenance/Alarm": ("maintenance/alarm", maintenance.alarm),
        "Maintenance/Status": ("maintenance/status", maintenance.status),
        "Maintenance/Defragment": ("maintenance/defragment", maintenance.defragment),
        "Maintenance/Hash": ("maintenance/hash", maintenance.hash),
        "Maintenance/HashKV": ("maintenance/hashkv", maintenance.hash_kv),
        "Maintenance/Snapshot": ("maintenance/snapshot", maintenance.snapshot),
        "Maintenance/MoveLeader": ("maintenance/transfer-leadership", maintenance.move_leader),
    }


def _of_users(auth: AuthService) -> Handlers:
    return {
        "Auth/AuthEnable": ("auth/enable", auth.enable),
        "Auth/AuthDisable": ("auth/disable", auth.disable),
        "Auth/AuthStatus": ("auth/status", auth.status),
        "Auth/Authenticate": ("auth/authenticate", auth.authenticate),
        "Auth/UserAdd": ("auth/user/add", auth.add_user),
        "Auth/UserGet": ("auth/user/get", auth.user),
        "Auth/UserList": ("auth/user/list", auth.users),
        "Auth/UserDelete": ("auth/user/delete", auth.delete_user),
        "Auth/UserChangePassword": ("auth/user/changepw", auth.change_password),
        "Auth/UserGrantRole": ("auth/user/grant", auth.grant_role),
        "Auth/UserRevokeRole": ("auth/user/revoke", auth.revoke_role),
        "Auth/RoleAdd": ("auth/role/add", auth.add_role),
        "Auth/RoleGet": ("auth/role/get", auth.role),
        "Auth/RoleList": ("auth/role/list", auth.roles),
        "Auth/RoleDelete": ("auth/role/delete", auth.delete_role),
        "Auth/RoleGrantPermission": ("auth/role/grant", auth.grant_permission),
        "Auth/RoleRevokePermission": ("auth/role/revoke", auth.revoke_permission),
    }


def _method(
    name: str,
    json_path: str,
    handler: Callable[..., Any],
    view: ClusterView,
    callers: CallerClerk,
) -> Method:
    """As the .proto file describes it."""
    service, _, method = name.partition("/")
    described = SERVICES[service].methods_by_name[method]
    request = GetMessageClass(described.input_type)
    path, json_path = f"/{described.containing_service.full_name}/{method}", f"/v3/{json_path}"
    if described.server_streaming:
        return StreamMethod(path, json_path, request, _streaming(handler, callers))
    return UnaryMethod(path, json_path, request, _answering(handler, view, callers))


def _streaming(
    handler: Callable[..., AsyncGenerator[Message, None]], callers: CallerClerk
) -> Stream:
    """Wrap a handler: it runs as the calling user, and its errors become etcd's."""

    async def answer(
        requests: AsyncIterator[Message], context: Context
    ) -> AsyncGenerator[Message, None]:
        callers.enter(context)
        try:
            async with aclosing(handler(requests, context)) as responses:
                async for response in responses:
                    yield response
        except KvorumError as error:
            raise failure_of(error) from None

    return answer


def _answering(
    handler: Callable[..., Awaitable[Message]], view: ClusterView, callers: CallerClerk
) -> Unary:
    """Wrap a handler: its errors become etcd's."""

    async def answer(request: Message, context: Context) -> Message:
        view.check(context)
        callers.enter(context)
        try:
            return await handler(request, context)
        except KvorumError as error:
            raise failure_of(error) from None

    return answer
