"""Routes each etcd RPC to its handler. Any other method is reported as unimplemented."""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Sequence
from contextlib import aclosing, asynccontextmanager, suppress
from pathlib import Path
from typing import Any, NamedTuple

from google.protobuf.descriptor import MethodDescriptor
from google.protobuf.message import Message
from google.protobuf.message_factory import GetMessageClass

from ....client import AsyncClerk, KvorumError
from ....config import EtcdSettings, NodeAddress
from ....kv.clerk.op.requests import read_changes
from ..calls import Api, CallFailed, Context, Method, Stream, StreamMethod, Unary, UnaryMethod
from ..composite import Response
from ..kv.service import KeyValueService
from ..protobuf import etcdserverpb_pb2, healthpb_pb2, v3electionpb_pb2, v3lockpb_pb2
from ..spool import Spool
from .auth import AuthService
from .callers import Callers
from .cluster import ClusterService, SoleMember, register_node
from .concurrency import Candidates, ElectionService, LockService
from .errors import DENIALS, to_etcd_error
from .health import HealthService
from .lease import LeaseService
from .maintenance import MaintenanceService
from .tokens import DEFAULT_LIFETIME, TokenLifetime
from .view import ClusterView
from .watch import PROGRESS_S, WatchService

TXN_OPS_MAX = EtcdSettings().txn_ops_max

LIMITS_POLL_S, LIMITS_TIMEOUT_S = 5.0, 1.0
"""The interval and the timeout of the gateway's requests for the cluster's size limits."""

SERVICES = {
    name: service
    for module in (etcdserverpb_pb2, healthpb_pb2, v3electionpb_pb2, v3lockpb_pb2)
    for name, service in module.DESCRIPTOR.services_by_name.items()
}

UnaryHandler = Callable[..., Awaitable[Response | None]]
"""Returns None if the response has only a header."""

Handlers = dict[str, tuple[str, Callable[..., Any]]]
"""Maps each "Service/Method" name to the method's JSON path and handler."""


class ServedCluster(NamedTuple):
    """Describes the Kvorum cluster to which a gateway forwards etcd requests."""

    nodes: Sequence[NodeAddress]
    client_url: Callable[[NodeAddress], str]
    """Returns the etcd client URL to advertise for a node, or "" if it has none."""
    own: int | None
    """The ID of the node that this gateway is a sidecar of, or None if it is standalone."""

    directory: Path | None = None
    """Where to create temporary files for large responses, or None for the system's default."""

    txn_ops_max: int = TXN_OPS_MAX
    """The most compares, or operations per branch, in a transaction."""

    progress_s: float = PROGRESS_S
    """The interval of progress notifications for idle watches."""

    sole_member: SoleMember | None = None
    """How to list the node, if the cluster has only one and cannot grow."""

    token_lifetime: TokenLifetime = DEFAULT_LIFETIME

    log: Callable[..., None] = lambda *_, **__: None
    """Called with the name, the level and the fields of an event."""


@asynccontextmanager
async def serving(clerk: AsyncClerk, cluster: ServedCluster) -> AsyncIterator[Api]:
    """Start the etcd services, yield the `Api` that exposes them, and stop them on exit.

    `clerk` is the gateway's own client, from which a client for each user is derived.
    """
    view = ClusterView(cluster.nodes, cluster.client_url, cluster.own, clerk.target.encryption)
    callers = Callers(clerk, cluster.token_lifetime)
    health = HealthService(clerk, view)
    handlers = _handlers(cluster, view, callers, health)
    methods = [_method(name, *route, view, callers) for name, route in handlers.items()]
    async with view.polling():
        if view.leader:
            await _learn_limits(clerk)
        background = [_poll_limits(clerk)]
        if own := cluster.own:
            background.append(register_node(clerk, view, view.nodes[own]))
        tasks = [asyncio.create_task(coroutine) for coroutine in background]
        try:
            yield Api(methods, callers.request_bytes_max, health.node_metrics)
        finally:
            for task in tasks:
                task.cancel()
            callers.close()


async def _learn_limits(clerk: AsyncClerk) -> None:
    with suppress(KvorumError):  # a node reports its limits even if it rejects the read
        await clerk.call(read_changes(consistency="stale", timeout=LIMITS_TIMEOUT_S))


async def _poll_limits(clerk: AsyncClerk) -> None:
    while True:
        await _learn_limits(clerk)
        await asyncio.sleep(LIMITS_POLL_S)


def _handlers(
    served: ServedCluster, view: ClusterView, callers: Callers, health: HealthService
) -> Handlers:
    spool = Spool(served.directory)
    watches = WatchService(callers, view, spool, served.progress_s)
    kv = KeyValueService(callers, view, spool, served.txn_ops_max)
    lease = LeaseService(callers, view)
    auth = AuthService(callers, view)
    candidates = Candidates(kv, lease, watches)
    lock = LockService(candidates, kv)
    election = ElectionService(candidates)
    cluster = ClusterService(callers, view, served.sole_member)
    maintenance = MaintenanceService(callers, view, served.directory, served.log)
    return {
        "KV/Range": ("kv/range", kv.range),
        "KV/RangeStream": ("", kv.range_stream),
        "KV/Put": ("kv/put", kv.put),
        "KV/DeleteRange": ("kv/deleterange", kv.delete_range),
        "KV/Txn": ("kv/txn", kv.txn),
        "KV/Compact": ("kv/compaction", kv.compact),
        "Watch/Watch": ("watch", watches.watch),
        "Lease/LeaseGrant": ("lease/grant", lease.grant),
        "Lease/LeaseRevoke": ("lease/revoke", lease.revoke),
        "Lease/LeaseKeepAlive": ("lease/keepalive", lease.keep_alive),
        "Lease/LeaseTimeToLive": ("lease/timetolive", lease.time_to_live),
        "Lease/LeaseLeases": ("lease/leases", lease.leases),
        "Lock/Lock": ("lock/lock", lock.lock),
        "Lock/Unlock": ("lock/unlock", lock.unlock),
        "Election/Campaign": ("election/campaign", election.campaign),
        "Election/Proclaim": ("election/proclaim", election.proclaim),
        "Election/Leader": ("election/leader", election.leader),
        "Election/Observe": ("election/observe", election.observe),
        "Election/Resign": ("election/resign", election.resign),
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
        "Maintenance/Downgrade": ("maintenance/downgrade", maintenance.downgrade),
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
        "Health/Check": ("", health.check),
        "Health/Watch": ("", health.watch),
    }


def _method(
    name: str, json_path: str, handler: Callable[..., Any], view: ClusterView, callers: Callers
) -> Method:
    """Look up a method's request type and streaming mode in its protobuf descriptor."""
    service, _, method = name.partition("/")
    descriptor = SERVICES[service].methods_by_name[method]
    request = GetMessageClass(descriptor.input_type)
    path = f"/{descriptor.containing_service.full_name}/{method}"
    json_path = json_path and f"/v3/{json_path}"
    if descriptor.server_streaming:
        stream = _streaming(method, handler, callers)
        return StreamMethod(path, json_path, request, stream, descriptor.client_streaming)
    may_block = name in ("Lock/Lock", "Election/Campaign")
    unary = _unary(descriptor, handler, view, callers)
    return UnaryMethod(path, json_path, request, unary, may_block)


def _streaming(
    method: str, handler: Callable[..., AsyncGenerator[Response]], callers: Callers
) -> Stream:
    """Wrap a streaming handler so that it runs as the caller and raises etcd's errors."""

    async def handle(
        requests: AsyncIterator[Message], context: Context
    ) -> AsyncGenerator[Response]:
        held = callers.enter(method, context)
        try:
            async with aclosing(handler(requests, context)) as responses:
                async for response in responses:
                    yield response
                    del response  # an idle stream must not keep its spooled data alive
        except (KvorumError, CallFailed) as error:
            raise await _on_failure(error, callers) from None
        finally:
            callers.leave(held)

    return handle


def _unary(
    descriptor: MethodDescriptor, handler: UnaryHandler, view: ClusterView, callers: Callers
) -> Unary:
    """Wrap a unary handler so that it runs as the caller and raises etcd's errors."""
    method = descriptor.name
    response_type: Callable[..., Message] = GetMessageClass(descriptor.output_type)

    async def handle(request: Message, context: Context) -> Response:
        view.check_leader(context)
        held = callers.enter(method, context)
        try:
            response = await handler(request, context)
        except KvorumError as error:
            raise await _on_failure(error, callers) from None
        finally:
            callers.leave(held)
        return response_type(header=view.header(callers.revision)) if response is None else response

    return handle


async def _on_failure(error: KvorumError | CallFailed, callers: Callers) -> CallFailed:
    """Return the error for the client, after recording it if it is a denial."""
    failure = error if isinstance(error, CallFailed) else to_etcd_error(error)
    if code := DENIALS.get(failure.message):
        await callers.report_denial(callers.call, code)
    return failure
