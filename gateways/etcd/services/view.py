"""Tracks the cluster's members, leader and term by polling the nodes in the background."""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager, contextmanager, suppress
from itertools import count

from ....client import Encryption, ListedMember, Status
from ....client.admin.monitor import ClusterMonitor
from ....client.admin.revisions import SHORT_CLOCK
from ....config import NodeAddress
from ....kv.clerk.addresses import Origin
from ..calls import CallFailed, Context
from ..composite import encode_header
from ..protobuf.etcdserverpb_pb2 import ResponseHeader
from ..wakeup import Wakeup
from .errors import NO_LEADER, failed

REQUIRE_LEADER = b"hasleader"
"""The metadata key with which a client asks to fail instead of waiting for a leader."""

POLL_INTERVAL_S = 0.2

UPDATE_INTERVAL_S = 0.1

UPDATES_PER_PEER_POLL = 10
"""While a gateway's own node has a leader, it polls the other nodes once in this many updates."""

LEADERLESS_UPDATES_MAX = 10
"""How many status polls may find no leader before streams with the require-leader flag fail.

A normal election finishes within that time.
"""

STARTUP_TIMEOUT_S = 2.0
"""How long the gateway waits for a leader before it starts serving anyway."""

LONG_READ_TIMEOUT_S = 600.0
"""The timeout for a single read whose duration grows with the data, such as a count."""

CLUSTER_ID_DIGITS = 16
"""The most hex digits of Kvorum's cluster ID that fit in etcd's 64-bit cluster ID."""


class ClusterView:
    """Tracks the cluster's members, leader and term, from the latest status of every node.

    Args:
        nodes: The nodes that are known at startup.
        client_url: Returns the etcd client URL to advertise for a node, or "" if it has none.
        own: The ID of the node that this gateway runs next to, or None for a standalone gateway.
        encryption: The encryption settings for connections to the nodes.

    Attributes:
        leader: The ID of the Raft leader that this gateway reports to clients, or 0 for none.
        is_serving: Whether the gateway's own node responds or, for a standalone gateway, any node.
    """

    def __init__(
        self,
        nodes: Sequence[NodeAddress],
        client_url: Callable[[NodeAddress], str],
        own: int | None,
        encryption: Encryption,
    ) -> None:
        self.nodes = {node.node_id: node for node in nodes}
        self.client_url = client_url
        self.own = own
        self._on_leader_lost: set[Callable[[CallFailed], None]] = set()
        origin = None if own else Origin(tuple(node.client for node in nodes))
        self._monitor = ClusterMonitor(
            "", tuple(nodes), None, encryption, with_counters=True, origin=origin
        )
        self._monitor.poller.interval_s = POLL_INTERVAL_S
        self._status = self._monitor.status()
        self._updated = asyncio.Event()  # pulsed after each update
        self._cluster_id = 0
        self._term = 0
        self._restore_revision = 0  # the highest that any node has reported
        self.leader = 0
        self._header_fields = b""  # serialized, without the revision
        self._leaderless_updates = 0
        self.is_serving = False
        self._on_serving_changed: set[Wakeup] = set()

    @asynccontextmanager
    async def polling(self) -> AsyncIterator[None]:
        """Poll the nodes in the background during the `with` body.

        Before the body starts, wait up to `STARTUP_TIMEOUT_S` for the cluster to have a leader.
        """
        with suppress(TimeoutError):
            async with asyncio.timeout(STARTUP_TIMEOUT_S):
                while not self.leader:
                    await self._update()
        task = asyncio.ensure_future(self._poll())
        try:
            yield
        finally:
            task.cancel()
            with suppress(asyncio.CancelledError):
                await task
            self._monitor.poller.close()

    @property
    def member_id(self) -> int:
        """The member ID that this gateway reports as its own."""
        return self.own or self.leader

    @property
    def long_read_timeout_s(self) -> float | None:
        """The timeout for a slow read, such as counting a large range.

        While there is no leader, this is None (the client's shorter default timeout), so that the
        read fails sooner.
        """
        return LONG_READ_TIMEOUT_S if self.leader else None

    def reported_term(self, status: Status) -> int:
        """Return a node's term for etcd clients, which keeps growing across a restore.

        A restored cluster may keep its ID, but Raft starts again at term 1. Patroni would take
        every member for a stale one, so the revision of the last restore is added.
        """
        return status.term + self._restore_revision

    def header(self, revision: int) -> ResponseHeader:
        """Return the header for a response at this revision."""
        return ResponseHeader(
            cluster_id=self._cluster_id,
            member_id=self.own or self.leader,
            revision=revision,
            raft_term=self._term,
        )

    def encoded_header(self, revision: int) -> bytes:
        """Like `header`, but serialized as the first field of a response, which is much faster."""
        return encode_header(revision, self._header_fields)

    def check_leader(self, context: Context) -> None:
        """Raise CallFailed if the call has etcd's require-leader flag and there is no leader."""
        if not self.leader and context.metadata.get(REQUIRE_LEADER) == b"true":
            raise failed(NO_LEADER)

    @contextmanager
    def while_leader(self, context: Context, fail: Callable[[CallFailed], None]) -> Iterator[None]:
        """Enforce etcd's require-leader flag on a stream during the `with` body.

        If the client set the flag, `fail` is called as soon as the cluster has lost its leader.

        Raises:
            CallFailed: The client set the flag, and there is no leader now.
        """
        self.check_leader(context)
        if context.metadata.get(REQUIRE_LEADER) == b"true":
            self._on_leader_lost.add(fail)
        try:
            yield
        finally:
            self._on_leader_lost.discard(fail)

    async def until(self, condition: Callable[[], object], timeout_s: float | None = None) -> bool:
        """Wait until the polled node statuses satisfy a condition. Return False on timeout."""
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                while not condition():
                    await self._updated.wait()
        return bool(condition())

    async def until_serving_differs(self, *, is_serving: bool) -> None:
        """Wait until `is_serving` has another value. Unlike `until`, this sleeps through polls."""
        changed = Wakeup()
        self._on_serving_changed.add(changed)
        try:
            while self.is_serving == is_serving:
                await changed.wait()
        finally:
            self._on_serving_changed.remove(changed)

    async def refresh(self) -> None:
        """Poll every node now. Call this before relying on the statuses of other nodes."""
        self._turn()
        await asyncio.sleep(POLL_INTERVAL_S)
        self._turn()

    def members(self) -> list[ListedMember]:
        """Return the cluster's current members.

        Until some node has reported a member list, the nodes being polled are returned as voters.
        """
        listed = self._status.listed.values()
        if not listed:
            return [
                ListedMember(node.node_id, "voter", node.name, node.client, node.peer)
                for node in self.nodes.values()
                if node.node_id > 0  # a lower ID is a placeholder for a node that never responded
            ]
        return [self._with_defaults(member) for member in listed if member.kind != "removed"]

    def free_id(self) -> int:
        """Return a node ID that the cluster has never used."""
        return max((*self.nodes, *self._status.listed)) + 1

    def record(self, node: int) -> ListedMember | None:
        """Return a node's entry in the cluster's member list, or None if it is not listed.

        Unlike `members`, this does not fill in a missing name or address from the config.
        """
        return self._status.listed.get(node)

    def _with_defaults(self, member: ListedMember) -> ListedMember:
        """Fill in a member's missing name or addresses from the config."""
        node = self.nodes.get(member.node)
        if node is None:
            return member
        return member._replace(
            name=member.name or node.name,
            client=member.client or node.client,
            peer=member.peer or node.peer,
        )

    def statuses(self) -> dict[int, Status]:
        """Return a dict from node ID to status, for the nodes that are responding."""
        return {node.id: node.report.status for node in self._status.nodes if node.report}

    def _turn(self, only: list[str] | None = None) -> None:
        self._status = self._monitor.poll(0, only=only)
        known = (node for node in self._status.nodes if node.report or node.address.peer_port)
        self.nodes |= {node.id: node.address for node in known}

    async def _poll(self) -> None:
        for number in count():
            relies_on_own = self.leader and self.own in self.statuses()
            skips_peers = relies_on_own and number % UPDATES_PER_PEER_POLL
            own = [node.client for node in self.nodes.values() if node.node_id == self.own]
            await self._update(own if skips_peers else None)

    async def _update(self, only: list[str] | None = None) -> None:
        self._turn(only)
        for node in self._status.nodes:
            if node.report:
                revision = SHORT_CLOCK.revision_at(node.report.health.restore_revision or 0)
                self._restore_revision = max(self._restore_revision, revision)
        statuses = self.statuses()
        latest = max(statuses.values(), key=lambda status: status.term, default=None)
        if latest is not None:
            self._cluster_id = int(latest.cluster_id[:CLUSTER_ID_DIGITS] or "0", 16)
            self._term = max(self._term, self.reported_term(latest))
        self.leader = current_leader(statuses, self.own)
        self._header_fields = self.header(0).SerializeToString()
        self._leaderless_updates = 0 if self.leader else self._leaderless_updates + 1
        if self._leaderless_updates >= LEADERLESS_UPDATES_MAX:
            while self._on_leader_lost:
                self._on_leader_lost.pop()(failed(NO_LEADER))
        is_serving = self.own in statuses if self.own else bool(statuses)
        if is_serving != self.is_serving:
            self.is_serving = is_serving
            for waiter in self._on_serving_changed:
                waiter.notify()
        self._updated.set()
        self._updated.clear()
        await asyncio.sleep(UPDATE_INTERVAL_S)


def current_leader(statuses: Mapping[int, Status], own: int | None) -> int:
    """Return the leader ID to report to etcd clients, or 0 if there is none.

    A gateway that runs next to a node (`own`) reports the leader known to that node. If the node
    is partitioned, clients thus see no leader and switch to another gateway. A standalone gateway
    reports the leader of the highest term. So does one whose node is not responding, because it
    then serves its clients through the other nodes.
    """
    if own is not None and own in statuses:
        return statuses[own].leader
    leaders = [(status.term, status.leader) for status in statuses.values() if status.leader]
    return max(leaders, default=(0, 0))[1]
