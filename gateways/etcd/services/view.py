"""What the gateway knows of the cluster without asking: its nodes, its leader, and the term."""

import asyncio
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from typing import TypeVar

from ....actors.net.curve import Encryption
from ....client.status import StatusPoller
from ....config import NodeAddress, member_address
from ....messages.client import ListedMember, Status
from ..calls import Context
from ..protobuf.etcdserverpb_pb2 import ResponseHeader
from .errors import NO_LEADER, failed

Message = TypeVar("Message")

REQUIRE_LEADER = "hasleader"
"""With this metadata a client asks for an error instead of waiting for a leader."""

ASK_S = 0.2
"""Each node is asked for its status so often."""

TURN_S = 0.1

LEADERLESS_TURNS = 10
"""Streams that want a leader end after so many turns without one: they outlast an election."""

FIRST_ANSWER_S = 2.0
"""How long the gateway waits for a first answer before it serves anyway."""

CLUSTER_ID_DIGITS = 16
"""etcd's cluster ids have 64 bits: the first half of a Kvorum cluster's."""


class ClusterView:
    """The latest answers of all nodes."""

    def __init__(
        self,
        nodes: Sequence[NodeAddress],
        url_of: Callable[[NodeAddress], str],
        own: int | None,
        encryption: Encryption,
    ) -> None:
        """`url_of` gives the URL of a node's gateway, if any; `own` is this gateway's node.

        A gateway that stands apart from the nodes is none of them, and answers for the leader.
        """
        self.nodes = {node.node_id: node for node in nodes}
        self.url_of = url_of
        self.own = own
        self.encryption = encryption
        self._waiting: set[asyncio.Future[None]] = set()  # until there is no leader
        self._poller = StatusPoller(self._endpoints(), ASK_S, encryption)
        self._turned = asyncio.Event()  # set for a moment when all answers were looked at
        self._cluster_id = 0
        self._term = 0
        self._leader = 0
        self._leaderless_turns = 0

    @asynccontextmanager
    async def following(self) -> AsyncIterator[None]:
        """Ask the nodes again and again while the block runs."""
        with suppress(TimeoutError):
            async with asyncio.timeout(FIRST_ANSWER_S):
                while not self._leader:
                    await self._turn()
        following = asyncio.ensure_future(self._follow())
        try:
            yield
        finally:
            following.cancel()
            with suppress(asyncio.CancelledError):
                await following
            self._poller.close()

    @property
    def leader(self) -> int:
        """The node that leads, as far as this member knows; 0: none."""
        return self._leader

    @property
    def member_id(self) -> int:
        """The member for which this gateway answers."""
        return self.own or self._leader

    def header(self, revision: int) -> ResponseHeader:
        """The header of an answer at this revision."""
        return ResponseHeader(
            cluster_id=self._cluster_id,
            member_id=self.own or self._leader,
            revision=revision,
            raft_term=self._term,
        )

    def check(self, context: Context) -> None:
        """CallFailed, if this client wants a leader, and there is none."""
        if not self._leader and context.metadata.get(REQUIRE_LEADER) == "true":
            raise failed(NO_LEADER)

    async def unless_leaderless(
        self, messages: AsyncIterator[Message], context: Context
    ) -> AsyncIterator[Message]:
        """The messages of a client; CallFailed, if it wants a leader and there is none any more."""
        self.check(context)
        if context.metadata.get(REQUIRE_LEADER) != "true":
            async for message in messages:
                yield message
            return
        lost = asyncio.get_running_loop().create_future()
        self._waiting.add(lost)
        coming = asyncio.ensure_future(_next(messages))
        try:
            while True:
                await asyncio.wait({coming, lost}, return_when=asyncio.FIRST_COMPLETED)
                if lost.done():
                    raise failed(NO_LEADER)
                found = coming.result()
                if found is None:
                    return
                yield found
                coming = asyncio.ensure_future(_next(messages))
        finally:
            coming.cancel()
            self._waiting.discard(lost)

    async def until(self, is_so: Callable[[], object], timeout_s: float | None = None) -> bool:
        """Wait until the nodes' answers meet the condition; False after the timeout."""
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                while not is_so():
                    await self._turned.wait()
        return bool(is_so())

    def members(self) -> list[ListedMember]:
        """The members of the cluster."""
        listed = self._listed()
        if not listed:
            return [
                ListedMember(node.node_id, "voter", node.name, node.client, node.peer)
                for node in self.nodes.values()
                if node.node_id > 0  # else it has never answered
            ]
        return [self._named(member) for member in listed if member.kind != "removed"]

    def free_id(self) -> int:
        """An id that no node of the cluster has had."""
        return max((*self.nodes, *(member.node for member in self._listed()))) + 1

    def record(self, node: int) -> ListedMember | None:
        """A node as the replicated state has it, without what only the configuration tells."""
        return next((member for member in self._listed() if member.node == node), None)

    def _listed(self) -> Sequence[ListedMember]:
        """All present and former members, from the most up-to-date node."""
        answers = self._poller.reports().values()
        latest = max(answers, key=lambda answer: answer.status.applied_index, default=None)
        return latest.members if latest else ()

    def _named(self, member: ListedMember) -> ListedMember:
        """The member, with a missing name or address filled in from the configuration."""
        node = self.nodes.get(member.node)
        if node is None:
            return member
        return member._replace(
            name=member.name or node.name,
            client=member.client or node.client,
            peer=member.peer or node.peer,
        )

    def statuses(self) -> dict[int, Status]:
        """What the nodes that answer say, by their ids."""
        return {answer.status.node: answer.status for answer in self._poller.reports().values()}

    def _endpoints(self) -> dict[str, str]:
        return {str(number): node.client for number, node in self.nodes.items()}

    def _find_nodes(self) -> None:
        """Ask also the nodes that have joined since, or have moved."""
        addresses = map(member_address, self.members())
        found = self.nodes | {node.node_id: node for node in addresses if node}
        if found != self.nodes:
            self.nodes = found
            self._poller.set_endpoints(self._endpoints())

    async def _follow(self) -> None:
        while True:
            await self._turn()

    async def _turn(self) -> None:
        self._poller.turn()
        self._find_nodes()
        statuses = self.statuses()
        latest = max(statuses.values(), key=lambda status: status.term, default=None)
        if latest is not None:
            self._cluster_id = int(latest.cluster_id[:CLUSTER_ID_DIGITS] or "0", 16)
            self._term = max(self._term, latest.term)
        self._leader = leader_of(statuses, self.own)
        self._leaderless_turns = 0 if self._leader else self._leaderless_turns + 1
        if self._leaderless_turns >= LEADERLESS_TURNS:
            for lost in self._waiting:
                lost.set_result(None)
            self._waiting.clear()
        self._turned.set()
        self._turned.clear()
        await asyncio.sleep(TURN_S)


def leader_of(statuses: Mapping[int, Status], own: int | None) -> int:
    """The leader as the gateway's own node knows it: clients must leave a node that is cut off.

    A gateway without a node takes the leader of the latest term, which may not be listed yet.
    """
    if own is not None:
        return statuses[own].leader if own in statuses else 0
    following = [(status.term, status.leader) for status in statuses.values() if status.leader]
    return max(following, default=(0, 0))[1]


async def _next(messages: AsyncIterator[Message]) -> Message | None:
    """The next message; None after the last one."""
    return await anext(messages, None)
