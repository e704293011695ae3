"""A simulated operator who manages the sharded space and its regions, as well as the nodes."""

from collections.abc import Collection

from ...kv.clerk import op
from ...kv.commands.command import Key, Name
from ...kv.commands.regions import (
    CreateShardedSpace,
    MergeRegions,
    MovePeer,
    SetRegionLeader,
    SplitRegion,
)
from ...messages import access
from ...messages.hello import server_of
from ...messages.regions import RegionPeer, RegionRecord, RegionState
from ..invariants.keys import SPACE
from ..invariants.shards import USER, CatalogInvariants
from ..nodes.cluster import NodeCluster
from ..nodes.operator import Operator
from ..swarm import units_until
from .clerks import SEPARATOR, USER_SECRET, ShardClerk
from .swarm import RegionPlan

ROLE = b"writer"

TOLERANT_REPLICAS = 3
"""A region with fewer replicas has no quorum if one is placed on a node that was just wiped."""


class RegionOperator(Operator):
    """A simulated administrator who creates the sharded space, and alters its regions at random.

    Attributes:
        denies_access: Whether the test user's access to the space should be revoked.
    """

    reconcile_ticks = 10

    def __init__(
        self,
        cluster: NodeCluster,
        invariants: CatalogInvariants,
        clerk: ShardClerk,
        plan: RegionPlan,
    ) -> None:
        super().__init__(cluster, clerk.call)
        self.denies_access = False
        self._invariants = invariants
        self._clerk = clerk
        self._plan = plan
        self._random = cluster.timeline.random
        self._is_requesting = False

    def start_requests(self) -> None:
        """Start sending random admin commands to the simulated cluster."""
        self._is_requesting = True
        for kind in self._timeline.swarm.requests:
            self._schedule(kind)

    def stop_requests(self) -> None:
        """Stop sending random admin commands, and restore the test user's access to the space."""
        self._is_requesting = self.denies_access = False

    def remove(self, number: int) -> None:
        """Start draining and removing a node, unless that would endanger a quorum."""
        if self.may_lose(number):
            super().remove(number)

    def wipe(self, number: int) -> None:
        """Crash a node and erase its disk, unless that would endanger a quorum."""
        if self.may_lose(number):
            super().wipe(number)

    def may_lose(self, number: int, only: int = 0) -> bool:
        """Return whether every region would keep a quorum if node `number` lost all its replicas.

        If `only` is not 0, assume instead that just the replica with that ID is lost.
        """
        records = self._invariants.records.values()
        peers = [peer.id for record in records for peer in record.peers if peer.node == number]
        lost = [only] if only else peers
        if any(record.state is RegionState.PENDING and not record.peers for record in records):
            return False  # its placement may be in the log already, with no replica to spare
        for command in self._invariants.pending_commands():
            if type(command) is CreateShardedSpace and command.replicas < TOLERANT_REPLICAS:
                return False
        return all(self.has_quorum(record, lost) for record in records if record.peers)

    def create_space(self) -> None:
        """Take the next step toward creating the simulation's sharded space. Call this repeatedly.

        If the simulation uses authentication, that is enabled first.
        """
        invariants = self._invariants
        is_busy = any(call.clerk == self._clerk.name for call in invariants.calls.pending)
        if is_busy or not invariants.last_index:  # before the first election, it would only wait
            return
        if self._plan.has_auth and not invariants.is_auth_enabled:
            user = access.encode_user(access.User("", (access.digest_of(USER_SECRET),), (ROLE,)))
            self._submit(op.create_space(access.USERS).command)
            self._put_users({access.USER_PREFIX + USER: user, access.AUTH_ENABLED: b""})
        elif SPACE not in invariants.catalog.regions.spaces:
            replicas = self._random.choice(self._plan.replicas)
            if not self._roster.is_complete():
                replicas = max(replicas, TOLERANT_REPLICAS)
            request = op.create_space(
                SPACE, sharded=True, shard_separator=SEPARATOR, replicas=replicas
            )
            self._submit(request.command)

    def update_access(self) -> None:
        """Grant or revoke the simulated user's access to the test keyspace, if it needs changing.

        Access is revoked while `self.denies_access` is True, and granted otherwise.
        """
        is_denied = self._invariants.denied_since is not None
        if self._invariants.is_auth_enabled and is_denied != self.denies_access:
            permissions = (access.Permission(access.READ | access.WRITE, SPACE),) * is_denied
            self._put_users({access.ROLE_PREFIX + ROLE: access.encode_role(permissions)})

    def _reconcile(self, _: object) -> None:
        self.create_space()
        self.update_access()
        super()._reconcile(None)

    def _put_users(self, values: dict[bytes, bytes]) -> None:
        self._submit(op.in_space(access.USERS, op.put_many(values)).command)

    def _schedule(self, kind: str) -> None:
        units = units_until(self._random, self._timeline.swarm.requests[kind])
        self._timeline.after(units, self._request, kind)

    def _request(self, kind: str) -> None:
        if not self._is_requesting:
            return
        choice, records = self._random.choice, self._invariants.records.values()
        active = [record for record in records if record.state is RegionState.ACTIVE]
        if kind == "split":
            key = choice(list(self._invariants.history.versions))
            self._submit(SplitRegion(Name(SPACE), Key(key), is_automatic=choice((0, 1))))
        elif kind == "merge":
            self._merge(active)
        elif kind == "drop":
            self._submit(op.drop_space(SPACE).command)
        elif active:
            record = choice(active)
            nodes = [peer.node for peer in record.peers]
            others = [number for number in self._roster.disks if number not in nodes]
            if kind == "move" and others:
                self._submit(MovePeer(record.id, 0, choice(nodes), choice(others)))
            else:
                self._submit(SetRegionLeader(record.id, 0, choice(nodes)))
        self._schedule(kind)

    def _merge(self, active: list[RegionRecord]) -> None:
        pairs = [
            (left, right) for left in active for right in active if b"" < left.end == right.start
        ]
        if not pairs:
            return
        left, right = self._random.choice(pairs)
        for record in (left, right):  # few of the workload's TTLs outlast a merge
            for key in self._invariants.history.keys_in((record.start, record.end))[:1]:
                self._clerk.write(op.put(key, b"0", ttl=1))
        self._submit(MergeRegions(left.id, right.id))

    def has_quorum(self, record: RegionRecord, lost: Collection[int]) -> bool:
        """Return whether a region is sure to have a quorum without the replicas in `lost`."""
        shards = self._invariants.shards
        if record.state is RegionState.SEALED and self._is_replaced(record, lost):
            return True
        # A membership change takes effect when it is appended, not when it is committed.
        memberships = [shards[record.id].membership] + [
            node.raft(record.id).membership
            for node in self._cluster.servers.values()
            if record.id in node.raft_store.peers
        ]
        groups = [group for each in memberships for group in (each.voters, each.outgoing) if group]
        groups.append(tuple(peer.id for peer in record.desired_peers))
        # A leader with an outdated catalog can still make any of the listed replicas voters.
        failed = sum(not self._is_intact(record, peer, lost) for peer in record.peers)
        return 2 * failed < min(map(len, groups))

    def _is_replaced(self, record: RegionRecord, lost: Collection[int]) -> bool:
        """Return whether the survivors can report that a sealed region is no longer needed.

        Until they do, the controller keeps the replicas that missed the seal, because those could
        be the last copy of the keys. Such a replica needs a quorum to receive the seal.
        """

        def has_committed(child: RegionRecord, peer: RegionPeer) -> bool:
            if not self._is_intact(child, peer, lost):
                return False
            log = self._roster.disks[peer.node].logs.get(peer.id)
            return log is not None and log.hard_state.commit_index > 1

        children = filter(None, map(self._invariants.records.get, record.children))
        return all(
            child.state is RegionState.SEALED
            or any(has_committed(child, peer) for peer in child.peers)
            for child in children
        )

    def _is_intact(self, record: RegionRecord, peer: RegionPeer, lost: Collection[int]) -> bool:
        """Return whether a replica has its data, or can get it without a snapshot from a leader.

        A replica created by a split can copy its data from the same node's replica of the region
        that was split. The replicas whose IDs are in `lost` are assumed to have lost their data.
        """
        disk = self._roster.disks[peer.node]
        is_there = not self._roster.is_absent(peer.node) and (
            server_of(peer.node, disk.member_state) == peer.store
        )
        if peer.id in lost or peer.id in disk.damaged or not is_there:
            return False
        if peer.id in disk.logs:
            return peer.id in disk.states
        parents = filter(None, map(self._invariants.records.get, record.parents))
        return peer.id not in record.initial_peers or all(
            any(self._is_intact(parent, p, lost) for p in parent.peers if p.node == peer.node)
            for parent in parents
        )
