"""Requests for the status of specific nodes. They work without a leader."""

import math
from collections.abc import Callable, Iterable
from functools import partial
from typing import Any

from ...kv.clerk import op
from ...kv.clerk.addresses import Origin
from ...kv.clerk.admin import UNREACHABLE_S, LoginBuilder, NodeRequest
from ...kv.clerk.op.values import Duration
from ...messages import client as wire
from ...messages.client import ClientRequest, ListedMember, Status
from ...messages.peer import SYSTEM_REGION
from ...messages.regions import PeerReport, decode_row
from ..errors import ClerkClosed, InternalError, NotApplied, PermissionDenied, WrongVersion
from ..procedures import ClientProcedure, call, call_all, current_transport
from ..target import TIMEOUT_S

STATUS_TIMEOUT_S = 1.5
"""Like `UNREACHABLE_S`, this allows for one lost SYN packet."""

DEFRAGMENT_TIMEOUT_S = 3_600.0

Node = str | int
"""A node's client address as host:port, its name, or its ID."""


def read_statuses(
    endpoints: Iterable[str] | None = None, *, timeout: Duration | None = None
) -> ClientProcedure[dict[str, Status | None]]:
    transport = yield from current_transport()
    core = transport.core
    is_default = endpoints is None
    if endpoints is None:
        endpoints = core.endpoints if core else transport.target.endpoints
    statuses: dict[str, Status | None] = {}
    results = yield from ask_all(endpoints, wire.StatusRequest, timeout)
    for endpoint, result in results.items():
        if isinstance(result, WrongVersion):
            raise result
        statuses[endpoint] = None if isinstance(result, NotApplied) else result
    if transport.is_closed:
        raise ClerkClosed("the client is closed")
    if is_default and core:  # a node is listed only under the endpoint at which it is reached
        for address in list(statuses):
            endpoint = core.addresses.translate(address)
            if endpoint != address and statuses.get(endpoint):
                del statuses[address]
    return statuses


def read_origin() -> ClientProcedure[Origin | None]:
    """Return what the clerk knows of its cluster, for `Target.starting_at`. This sends nothing."""
    core = (yield from current_transport()).core
    return core.addresses.origin if core else None


def read_raft_view(
    node: Node,
    *,
    after: int = 0,
    every: int = 1,
    region: int = SYSTEM_REGION,
    timeout: Duration = STATUS_TIMEOUT_S,
) -> ClientProcedure[wire.RaftView]:
    """Return a node's Raft state and the Raft messages that it has recently recorded.

    A node records messages only for a few seconds after each call, so call this repeatedly.

    Args:
        node: The node's client address, name or ID.
        after: Return only messages recorded after this timestamp.
        every: Sample the messages, recording one per this many log entries or ReadIndex rounds.
        region: The region whose Raft group to show.
        timeout: How long to wait, in seconds.

    Raises:
        LookupError: No node with this name or ID responded.
    """
    build = partial(wire.RaftViewRequest, after=after, every=every, region=region)
    view: wire.RaftView = yield from ask(node, build, timeout)
    return view


def read_samples(
    node: Node, *, timeout: Duration = STATUS_TIMEOUT_S
) -> ClientProcedure[tuple[wire.TraceRow, ...]]:
    """Return a node's metrics for each second of the last ten minutes.

    Raises:
        LookupError: No node with this name or ID responded.
    """
    response: wire.Samples = yield from ask(node, wire.SamplesRequest, timeout)
    return response.rows


def read_clients(
    node: Node, *, timeout: Duration = STATUS_TIMEOUT_S
) -> ClientProcedure[wire.ClientList]:
    """Return the key ranges that are watched on a node.

    Raises:
        LookupError: No node with this name or ID responded.
    """
    endpoint = yield from _resolve(node, timeout)
    login = yield from _login_builder(timeout)
    clients: wire.ClientList = yield from ask(endpoint, wire.ClientsRequest, timeout, login)
    return clients


def read_workloads(
    endpoints: Iterable[str], *, timeout: Duration | None = None
) -> ClientProcedure[dict[str, wire.Workload]]:
    """Return the samples of each node's recent work. Nodes that do not answer are left out.

    Raises:
        PermissionDenied: The client is not an administrator.
    """
    login = yield from _login_builder(timeout)
    results = yield from ask_all(endpoints, wire.WorkloadRequest, timeout, login)
    for result in results.values():
        if isinstance(result, PermissionDenied | WrongVersion):
            raise result
    return {node: each for node, each in results.items() if not isinstance(each, NotApplied)}


def defragment(endpoint: str, *, timeout: Duration) -> ClientProcedure[str]:
    """Have a node replace its files with compact copies. Return why it could not, or else "".

    `timeout` applies to reaching the node, and not to the copy.
    """
    login = yield from _login_builder(timeout)
    if login:  # on its own first, so that an unreachable node fails within `timeout`
        yield from ask(endpoint, login, timeout)
    response: wire.DefragmentResponse = yield from ask(
        endpoint, wire.DefragmentRequest, DEFRAGMENT_TIMEOUT_S, login
    )
    return response.error


def _login_builder(timeout: Duration | None) -> ClientProcedure[LoginBuilder | None]:
    """Return the function that builds this client's `Login`, or None if it needs none."""
    transport = yield from current_transport()
    credentials = transport.target.credentials
    if not credentials:
        return None
    if not credentials.secret:
        yield from call(op.spaces(timeout=timeout))  # derives the secret, if it is needed
    secret = credentials.secret or (transport.core and transport.core.secret)
    return partial(wire.Login, user=credentials.user, secret=secret.hex()) if secret else None


def list_members(
    node: Node | None = None, *, timeout: Duration | None = None
) -> ClientProcedure[list[ListedMember]]:
    if node is not None:
        response: wire.MemberList = yield from ask(node, wire.MembersRequest, timeout)
        return list(response.members)
    listed = yield from _leaders_members(timeout)
    members = [member for member in listed if member.kind != "removed"]
    statuses = yield from read_statuses(
        one.client for one in members if one.client and not one.name
    )
    names = {status.node: status.name for status in statuses.values() if status}
    return [one._replace(name=one.name or names.get(one.node, "")) for one in members]


def _leaders_members(timeout: Duration | None) -> ClientProcedure[list[ListedMember]]:
    """Return the list of a node that was the leader both before and after it was asked.

    A request waits while its node restarts, and a node that has lost its disk lists no members.
    """
    leader = yield from _find_leader(timeout)
    while True:
        asked = leader
        listed = yield from list_members(asked, timeout=timeout)
        leader = yield from _find_leader(timeout)
        if leader == asked:
            return listed


def _find_leader(timeout: Duration | None) -> ClientProcedure[str]:
    yield from call(op.spaces(timeout=timeout))
    return (yield from _current_server())


def read_peers(
    node: Node, *, timeout: Duration = STATUS_TIMEOUT_S
) -> ClientProcedure[list[PeerReport]]:
    """Return a status report for each region replica on a node. Reports are up to 1 s old."""
    response: wire.PeerList = yield from ask(node, wire.PeersRequest, timeout)
    return _peer_reports(response)


def peer_reports(nodes: set[int]) -> ClientProcedure[dict[int, PeerReport]]:
    """Fetch the status of every region replica held on `nodes`, keyed by replica ID."""
    members = (yield from known_members()) if nodes else []
    endpoints = [each.client for each in members if each.node in nodes and each.client]
    responses = yield from ask_all(endpoints, wire.PeersRequest, None)
    lists = (each for each in responses.values() if isinstance(each, wire.PeerList))
    return {report.peer: report for each in lists for report in _peer_reports(each)}


def known_members() -> ClientProcedure[list[ListedMember]]:
    """Fetch the member list from the node that served this client's last request."""
    timeout = min((yield from current_transport()).timeout, TIMEOUT_S)
    while True:
        endpoint = yield from _current_server()
        request = NodeRequest[Any](endpoint, wire.MembersRequest, timeout, UNREACHABLE_S)
        (response,) = yield from call_all([request])
        if isinstance(response, wire.MemberList):
            return list(response.members)
        if isinstance(response, InternalError):
            raise response
        yield from call(op.spaces(consistency="stale"))  # finds a node that is up
        timeout *= 2  # it may be the same node, which is merely slow


def node_id(node: Node) -> ClientProcedure[int]:
    for member in (yield from list_members()):
        if node in (member.node, member.name, member.client):
            return member.node
    raise LookupError(f"the cluster has no node {node!r}; see `kvorum member list`")


def ask(
    node: Node,
    build: Callable[[int], ClientRequest],
    timeout: Duration | None,
    login: LoginBuilder | None = None,
) -> ClientProcedure[Any]:
    """Send a request to one node, and return its response."""
    endpoint = yield from _resolve(node, timeout)
    return (yield from call(NodeRequest[Any](endpoint, build, timeout, login=login)))


def ask_all(
    endpoints: Iterable[str],
    build: Callable[[int], ClientRequest],
    timeout: Duration | None,
    login: LoginBuilder | None = None,
) -> ClientProcedure[dict[str, Any]]:
    """Send a request to several nodes at once. Return each one's response or error, by endpoint.

    Without `timeout`, a connected node gets the clerk's timeout, but at most the default one, so
    that a hung node cannot hold up a patient clerk. An unreachable node gets `UNREACHABLE_S`.
    """
    connect_s = math.inf
    if timeout is None:
        transport = yield from current_transport()
        timeout = min(transport.timeout, TIMEOUT_S)
        connect_s = UNREACHABLE_S
    requests = {
        each: NodeRequest[Any](each, build, timeout, connect_s, login) for each in endpoints
    }
    results = yield from call_all(list(requests.values()))
    return dict(zip(requests, results, strict=True))


def _resolve(node: Node, timeout: Duration | None) -> ClientProcedure[str]:
    if isinstance(node, str) and ":" in node:
        return node
    statuses = yield from read_statuses(timeout=timeout)
    for endpoint, status in statuses.items():
        if status and node in (status.name, status.node):
            return endpoint
    raise LookupError(f"node {node!r} is unknown or unreachable; tried {', '.join(statuses)}")


def _current_server() -> ClientProcedure[str]:
    core = (yield from current_transport()).core
    assert core is not None
    return core.session().endpoint


def _peer_reports(response: wire.PeerList) -> list[PeerReport]:
    return list(map(decode_row, response.rows))
