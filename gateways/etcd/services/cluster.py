"""The Cluster service, which lists and changes members."""

from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import NamedTuple
from urllib.parse import urlsplit

from ....client import AsyncClerk, KvorumError, ListedMember
from ....config import NodeAddress
from ....config.raft import LAG_MAX
from ....kv.clerk.op.requests import read_changes
from ..calls import CallFailed, Context, StatusCode
from ..protobuf.etcdserverpb_pb2 import (
    Member,
    MemberAddRequest,
    MemberAddResponse,
    MemberListRequest,
    MemberListResponse,
    MemberPromoteRequest,
    MemberPromoteResponse,
    MemberRemoveRequest,
    MemberRemoveResponse,
    MemberUpdateRequest,
    MemberUpdateResponse,
    ResponseHeader,
)
from .callers import Callers
from .errors import (
    LEARNER_NOT_READY,
    MEMBER_BAD_URLS,
    MEMBER_NOT_FOUND,
    MEMBER_NOT_LEARNER,
    PEER_URL_EXISTS,
    TIMED_OUT,
    failed,
)
from .view import ClusterView

CHANGE_TIMEOUT_S = 5.0
"""How long a call such as MemberAdd waits for its change to appear in the polled member list."""


class SoleMember(NamedTuple):
    """The name and URLs that etcd clients see instead of those of a private node."""

    name: str
    peer_urls: Sequence[str]
    client_urls: Sequence[str]


async def register_node(clerk: AsyncClerk, view: ClusterView, own: NodeAddress) -> None:
    """Fill in this node's name and client address in the cluster's member list, if missing.

    etcd's MemberAdd call supplies only a peer address, so the new node adds the rest when it
    starts. This runs until it is cancelled, because a MemberPromote or MemberUpdate at a gateway
    that has not yet seen the name erases it.
    """

    def is_nameless() -> bool:
        record = view.record(own.node_id)
        return bool(record and record.peer and not record.name)

    while await view.until(is_nameless):
        with suppress(KvorumError):  # there may be no leader yet
            # Without a peer address, this cannot undo a change that the view has not seen.
            await clerk.admin.set_member(own.node_id, own.name, own.client, "")
        await view.until(lambda: not is_nameless(), CHANGE_TIMEOUT_S)


class ClusterService:
    """Implements MemberList, MemberAdd, MemberRemove, MemberUpdate and MemberPromote."""

    def __init__(self, callers: Callers, view: ClusterView, sole: SoleMember | None = None) -> None:
        self._sole = sole
        self._callers = callers
        self._view = view

    async def members(self, request: MemberListRequest, _: Context) -> MemberListResponse:
        """List the members, with the URLs of their gateways as client URLs."""
        if request.linearizable:
            await self._callers.clerk.call(read_changes())
        else:
            await self._callers.require_user()
        return MemberListResponse(header=self._header(), members=self._members())

    async def add(self, request: MemberAddRequest, _: Context) -> MemberAddResponse:
        """Add a member by its peer URL and allocate its ID. It has no name until it starts."""
        await self._callers.require_admin()
        peer = self._peer_address(request.peerURLs)
        node = self._view.free_id()
        await self._callers.clerk.admin.set_member(
            node, "", "", peer, learner=request.isLearner, new=True
        )
        await self._wait_until(lambda: node in self._ids())
        members = {member.ID: member for member in self._members()}
        header = self._header()
        return MemberAddResponse(header=header, member=members[node], members=members.values())

    async def remove(self, request: MemberRemoveRequest, _: Context) -> MemberRemoveResponse:
        """Remove a member, provided that a majority of the remaining voters is healthy."""
        await self._callers.require_admin()
        self._member(request.ID)
        await self._callers.clerk.admin.remove_member(request.ID)
        await self._wait_until(lambda: request.ID not in self._ids())
        return MemberRemoveResponse(header=self._header(), members=self._members())

    async def update(self, request: MemberUpdateRequest, _: Context) -> MemberUpdateResponse:
        """Change a member's peer address."""
        await self._callers.require_admin()
        await self._view.refresh()  # or a recent promotion would be undone
        member = self._member(request.ID)
        peer = self._peer_address(request.peerURLs, member.node)
        await self._callers.clerk.admin.set_member(
            member.node, member.name, member.client, peer, learner=member.kind == "learner"
        )
        await self._wait_until(lambda: self._member(member.node).peer == peer)
        return MemberUpdateResponse(header=self._header(), members=self._members())

    async def promote(self, request: MemberPromoteRequest, _: Context) -> MemberPromoteResponse:
        """Promote a learner that has caught up to a voter."""
        await self._callers.require_admin()
        await self._view.refresh()
        member, statuses = self._member(request.ID), self._view.statuses()
        if member.kind != "learner":
            raise failed(MEMBER_NOT_LEARNER)
        committed = max((status.commit_index for status in statuses.values()), default=0)
        learner = statuses.get(member.node)
        if learner is None or committed - learner.applied_index > LAG_MAX:
            raise failed(LEARNER_NOT_READY)
        await self._callers.clerk.admin.set_member(
            member.node, member.name, member.client, member.peer
        )
        await self._wait_until(lambda: self._member(member.node).kind == "voter")
        return MemberPromoteResponse(header=self._header(), members=self._members())

    async def _wait_until(self, is_changed: Callable[[], bool]) -> None:
        if not await self._view.until(is_changed, CHANGE_TIMEOUT_S):
            raise failed(TIMED_OUT)

    def _header(self) -> ResponseHeader:
        return self._view.header(0)  # as in etcd

    def _peer_address(self, urls: Sequence[str], node: int = 0) -> str:
        """Validate the peer URLs in a member request, and return the peer's `host:port`.

        Raises CallFailed unless there is exactly one valid URL, or if a member other than `node`
        already has that address.
        """
        if self._sole:
            reason = "`kvorum etcd serve` has no peers: use `kvorum init` for a cluster"
            raise CallFailed(StatusCode.UNIMPLEMENTED, reason)
        (peer,) = map(_parse_address, urls) if len(urls) == 1 else ("",)
        if not peer:
            raise failed(MEMBER_BAD_URLS)
        if any(other.peer == peer for other in self._view.members() if other.node != node):
            raise failed(PEER_URL_EXISTS)
        return peer

    def _ids(self) -> set[int]:
        return {member.node for member in self._view.members()}

    def _member(self, node: int) -> ListedMember:
        for member in self._view.members():
            if member.node == node:
                return member
        raise failed(MEMBER_NOT_FOUND)

    def _members(self) -> list[Member]:
        """Return all members, including those that are down or were never started."""
        if self._sole:
            name, peers, clients = self._sole
            return [Member(ID=self._view.member_id, name=name, peerURLs=peers, clientURLs=clients)]
        return [
            Member(
                ID=member.node,
                name=member.name,
                peerURLs=[f"http://{member.peer}"],
                clientURLs=self._urls(member.node),
                isLearner=member.kind == "learner",
            )
            for member in self._view.members()
        ]

    def _urls(self, node: int) -> list[str]:
        address = self._view.nodes.get(node)
        url = self._view.client_url(address) if address else ""
        return [url] if url else []


def _parse_address(url: str) -> str:
    """Return a URL's host:port, or "" if the URL is invalid or has a path or query."""
    try:
        scheme, address, *remaining = urlsplit(url)
        port = urlsplit(url).port
    except ValueError:
        return ""
    return address if scheme in ("http", "https") and port and not any(remaining) else ""
