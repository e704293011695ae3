"""etcd's Cluster service: lists and changes the members."""

from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from urllib.parse import urlsplit

from ....client import op
from ....client.async_clerk import AsyncClerk
from ....client.errors import KvorumError
from ....config import LAG_MAX, NodeAddress
from ....messages.client import ListedMember
from ..calls import Context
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
)
from .errors import (
    LEARNER_NOT_READY,
    MEMBER_BAD_URLS,
    MEMBER_NOT_FOUND,
    MEMBER_NOT_LEARNER,
    NOT_ENOUGH_STARTED,
    PEER_URL_EXISTS,
    TIMED_OUT,
    failed,
)
from .view import ClusterView

CHANGE_S = 5.0
"""How long to wait until the nodes report a change."""


async def introduce(clerk: AsyncClerk, view: ClusterView, own: NodeAddress) -> None:
    """Tell the name of this node, if it was added by its address alone, as etcd's clients do it."""

    def is_known() -> bool:
        record = view.record(own.node_id)
        return record is not None and bool(record.name or not record.peer)

    await view.until(lambda: view.record(own.node_id))
    while not is_known():
        record = view.record(own.node_id)
        is_learner = record is not None and record.kind == "learner"
        change = partial(clerk.admin.set_member, learner=is_learner)
        with suppress(KvorumError):  # there may be no leader yet
            await change(own.node_id, own.name, own.client, own.peer)
        await view.until(is_known, CHANGE_S)


class ClusterService:
    """MemberList, MemberAdd, MemberRemove, MemberUpdate and MemberPromote."""

    def __init__(self, clerk: AsyncClerk, view: ClusterView) -> None:
        self._clerk = clerk
        self._view = view

    async def members(self, request: MemberListRequest, _: Context) -> MemberListResponse:
        """List the nodes with the URLs of their gateways, to which clients may then connect."""
        revision = self._clerk.revision
        if request.linearizable:
            revision = (await self._clerk.call(op.changes())).revision
        return MemberListResponse(header=self._view.header(revision), members=self._members())

    async def add(self, request: MemberAddRequest, _: Context) -> MemberAddResponse:
        """Expect a node at that address, under the id in the answer.

        The node may be started afterwards; until then it has no name.
        """
        peer = self._free_address(request.peerURLs)
        node = self._view.free_id()
        change = partial(self._clerk.admin.set_member, learner=request.isLearner)
        await change(node, "", "", peer)
        if not await self._view.until(lambda: node in self._ids(), CHANGE_S):
            raise failed(TIMED_OUT)
        members = {member.ID: member for member in self._members()}
        header = self._view.header(self._clerk.revision)
        return MemberAddResponse(header=header, member=members[node], members=members.values())

    async def remove(self, request: MemberRemoveRequest, _: Context) -> MemberRemoveResponse:
        """Remove a node, if a majority of the others answers."""
        self._member(request.ID)
        voters = {member.node for member in self._view.members() if member.kind == "voter"}
        rest = voters - {request.ID}
        if 2 * len(rest & self._view.statuses().keys()) <= len(rest):
            raise failed(NOT_ENOUGH_STARTED)
        await self._clerk.admin.remove_member(request.ID)
        if not await self._view.until(lambda: request.ID not in self._ids(), CHANGE_S):
            raise failed(TIMED_OUT)
        header = self._view.header(self._clerk.revision)
        return MemberRemoveResponse(header=header, members=self._members())

    async def update(self, request: MemberUpdateRequest, _: Context) -> MemberUpdateResponse:
        """Say where the other nodes find a node."""
        member = self._member(request.ID)
        peer = self._free_address(request.peerURLs, member.node)
        is_learner = member.kind == "learner"
        change = partial(self._clerk.admin.set_member, learner=is_learner)
        await change(member.node, member.name, member.client, peer)
        if not await self._view.until(lambda: self._member(member.node).peer == peer, CHANGE_S):
            raise failed(TIMED_OUT)
        header = self._view.header(self._clerk.revision)
        return MemberUpdateResponse(header=header, members=self._members())

    async def promote(self, request: MemberPromoteRequest, _: Context) -> MemberPromoteResponse:
        """Let a learner vote if it has caught up; other new members need no promotion."""
        member, statuses = self._member(request.ID), self._view.statuses()
        if member.kind != "learner":
            raise failed(MEMBER_NOT_LEARNER)
        committed = max((status.commit_index for status in statuses.values()), default=0)
        learner = statuses.get(member.node)
        if learner is None or committed - learner.applied_index > LAG_MAX:
            raise failed(LEARNER_NOT_READY)
        await self._clerk.admin.set_member(member.node, member.name, member.client, member.peer)
        if not await self._view.until(lambda: self._member(member.node).kind == "voter", CHANGE_S):
            raise failed(TIMED_OUT)
        header = self._view.header(self._clerk.revision)
        return MemberPromoteResponse(header=header, members=self._members())

    def _free_address(self, urls: Sequence[str], node: int = 0) -> str:
        """The host and port of the only URL; no other node may have that address."""
        (peer,) = map(_address_in, urls) if len(urls) == 1 else ("",)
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
        """All members, including those that do not answer or were not started yet."""
        return [
            Member(
                ID=node,
                name=name,
                peerURLs=[f"http://{peer}"],
                clientURLs=self._urls(node),
                isLearner=kind == "learner",
            )
            for node, kind, name, _, peer in self._view.members()
        ]

    def _urls(self, node: int) -> list[str]:
        address = self._view.nodes.get(node)
        url = self._view.url_of(address) if address else ""
        return [url] if url else []


def _address_in(url: str) -> str:
    """The host and port of a URL; empty if the URL is invalid or has further parts."""
    try:
        scheme, address, *rest = urlsplit(url)
        port = urlsplit(url).port
    except ValueError:
        return ""
    return address if scheme in ("http", "https") and port and not any(rest) else ""
