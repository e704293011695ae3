"""The changes that commands can make to the catalog of regions.

Each change builds a new catalog, or raises `Rejected`. Whatever the arguments, the regions of a
space always cover each key exactly once.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Sequence
from typing import Any
from zlib import crc32

from ....messages.errors import ErrorCode
from ....messages.hello import node_of
from ....messages.history import position_of
from ....messages.local import InitialState
from ....messages.meta import INDEX_DATABASE, INITIAL_REVISION, Meta, Space, encode_meta
from ....messages.peer import Membership, Snapshot
from ....messages.regions import (
    REGION_DATABASE,
    SHARD_SPACE_ID,
    STORE_PEERS_MAX,
    Boundary,
    Lag,
    RegionCatalog,
    RegionPeer,
    RegionRecord,
    RegionState,
    Shard,
    ShardedSpace,
    peer_id,
)
from ...commands.backups import SKIP_MAX
from ...commands.command import Rejected
from ...commands.compact import REVISION_MAX
from ..interface import Machine
from ..leases import NO_LEASES
from ..sessions import empty_sessions

SPACE_REVISIONS = 2**40
"""Each new sharded space starts this many revisions above the previously created one.

A client that remembers a revision of a dropped space then cannot mistake it for one of a new space.
"""

RECOVERY_REVISIONS = 10**9
"""How far a recovery advances the revision, so that revisions of lost writes are never reused."""

DRIFT_MS_MAX = 2_000
"""The most that a merge may add to a TTL."""

PENDING, ACTIVE, SPLITTING, SEALING, SEALED = RegionState


def align_clocks(
    catalog: RegionCatalog, child: RegionRecord, parents: Sequence[Machine]
) -> tuple[int, list[int]]:
    """Return a child's first clock value, and how far to shift each sealed parent's deadlines.

    The keys have already been copied with the shifts in the catalog. The child starts at the
    earliest shifted clock, so no TTL gets shorter. Only if a fault has let the clocks drift apart
    are the shifts corrected, which makes the stores copy the keys again.
    """
    shifts = planned_shifts(catalog, child)
    clocks = [parent.sessions.clock_ms for parent in parents]
    with_ttls = [
        parent.sessions.clock_ms + shift
        for parent, shift in zip(parents, shifts, strict=True)
        if parent.deadlines.earliest_ms is not None
    ]
    if not with_ttls:
        return max(clocks, default=0), shifts
    if max(with_ttls) - min(with_ttls) <= DRIFT_MS_MAX:
        return min(with_ttls), shifts
    return max(clocks), [max(clocks) - clock for clock in clocks]


def planned_shifts(catalog: RegionCatalog, child: RegionRecord) -> list[int]:
    """Return how far to shift each parent's deadlines while the parents still serve."""
    return [(catalog.regions[parent].merge_lag or Lag()).clock_ms for parent in child.parents]


def initial_state(
    catalog: RegionCatalog, record: RegionRecord, parents: Sequence[Machine]
) -> InitialState:
    """Return a new region's initial metadata, which is identical on all of its replicas.

    It continues the revisions, clocks and state hashes of its sealed `parents`, if it has any. It
    inherits no client sessions.
    """
    name, history, value_bytes_max, sharding, *_ = catalog.spaces[record.space]
    revision = record.revision_offset + max((each.revision for each in parents), default=0)
    clock_ms, shifts = align_clocks(catalog, record, parents)
    deadlines = [
        parent.deadlines.earliest_ms + shift
        for parent, shift in zip(parents, shifts, strict=True)
        if parent.deadlines.earliest_ms is not None
    ]
    shard = Shard(name, record.start, record.end, sharding)
    state_hash = parents[0].hashes.value if parents else 0
    if len(parents) > 1:
        state_hash = crc32(b" ".join(b"%d" % each.hashes.value for each in parents))
        ends = [((p.shard.start, p.shard.end), p.revision) for p in parents if p.shard]
        shard = shard._replace(merged=tuple(ends))
    meta = Meta(
        feature_level=max((each.feature_level for each in parents), default=1),
        revisions=(revision, INITIAL_REVISION, INITIAL_REVISION),
        last_positions={
            REGION_DATABASE: position_of(revision, 0),
            INDEX_DATABASE: position_of(INITIAL_REVISION, 0),
        },
        compacted=revision,
        history_start=revision,
        state_hash=state_hash,
        scrub_position=(name, b""),
        spaces=(Space(name, SHARD_SPACE_ID, REGION_DATABASE, revision, history, value_bytes_max),),
        last_space_id=SHARD_SPACE_ID,
        members={},
        alarms=(),
        leases=NO_LEASES,
        earliest_deadline_ms=min(deadlines, default=None),
        sessions=empty_sessions(clock_ms),
        shard=shard,
        # Its epoch. A restored cluster reuses region IDs, but must not decide older transactions.
        transactions=(revision,),
    )
    snapshot = Snapshot(1, 1, Membership(record.initial_peers))
    return InitialState(snapshot, encode_meta(meta), revision)


def _check_adjacent(left: RegionRecord, right: RegionRecord) -> None:
    if left.space != right.space or not left.end or left.end != right.start:
        raise Rejected(ErrorCode.NOT_ADJACENT)


def _mark_leaving(peers: Iterable[RegionPeer], node: int) -> tuple[RegionPeer, ...]:
    return tuple(peer._replace(is_leaving=True) if peer.node == node else peer for peer in peers)


def _retain(record: RegionRecord, peer: RegionPeer, *, instead_of: int) -> RegionRecord:
    """Clear a replica's leaving mark, so that it replaces the replica on node `instead_of`."""
    # It goes last, like the target of a move: quorum checks count all earlier replicas as voters.
    peers = (*(each for each in record.peers if each != peer), peer._replace(is_leaving=False))
    leader = peer.node if record.preferred_leader == instead_of else record.preferred_leader
    return record._replace(peers=peers, preferred_leader=leader)


class CatalogEditor:
    """Applies one command to the catalog, the cluster's metadata about its regions.

    A `generation` argument is the version of the region's record that the caller last saw. The
    method fails with REGION_BUSY if the record has changed since. A `generation` of 0 skips that
    check.

    Args:
        catalog: The catalog before the command.
        membership: The cluster's members, which can hold replicas of the regions.
        reserved: The server IDs of the members that are about to be restarted or wiped.
        leaving: The IDs of the nodes that are being removed from the cluster.
        unsharded: The names of the unsharded spaces.

    Attributes:
        catalog: The catalog with the changes so far.
    """

    def __init__(
        self,
        catalog: RegionCatalog,
        membership: Membership,
        reserved: Collection[int] = (),
        leaving: Collection[int] = (),
        unsharded: Collection[bytes] = (),
    ) -> None:
        self.catalog = catalog
        self._members = membership.servers()
        self._removed = membership.removed
        self._reserved = reserved
        self._leaving = leaving
        self._unsharded = unsharded

    def create_space(
        self,
        space: ShardedSpace,
        revision_min: int,
        *,
        restore_revision: int = 0,
        cluster_revision: int = 0,
    ) -> None:
        """Add a sharded keyspace with one region, which has no replicas yet.

        It starts at the catalog's `next_revision`, above all that clients may remember of an
        earlier space with its name. A minimum replaces that revision if no region has ever been
        removed from the cluster. Otherwise, the higher of the two applies.

        Args:
            space: The space's name and options.
            revision_min: The minimum that a restore asks for, or 0.
            restore_revision: That of the last restore or recovery, because clients may remember a
                space from before then. It raises `revision_min`. Without that, it is the minimum
                only while it exceeds `cluster_revision`.
            cluster_revision: The revision of the unsharded spaces, one of which may have had this
                name. Only a space that is being restored can start at or below it.
        """
        self._change(next_revision=max(self.catalog.next_revision, cluster_revision + 1))
        if revision_min or restore_revision > cluster_revision:
            revision_min = max(revision_min, restore_revision)
        catalog = self.catalog
        is_exact = revision_min and len(catalog.regions) == catalog.last_region
        revision = revision_min if is_exact else max(catalog.next_revision, revision_min)
        if revision > REVISION_MAX:
            raise Rejected(ErrorCode.FUTURE_REVISION, REVISION_MAX)
        self._set_space(space)
        self._change(next_revision=max(catalog.next_revision, revision + SPACE_REVISIONS))
        self._add(space.name, b"", b"", (), revision_offset=revision)

    def skip_revisions(self, count: int) -> None:
        """Make future spaces and empty regions start that much higher."""
        self._change(next_revision=self.catalog.next_revision + count)

    def drop_space(self, name: bytes) -> bool:
        """Start dropping a sharded space. Return False if there is none with this name."""
        space = self.catalog.spaces.get(name)
        if space is None or space.is_dropping:
            return False
        self._set_space(space._replace(is_dropping=True))
        return True

    def set_full(self, name: bytes, *, is_full: bool) -> None:
        """Record whether a sharded space exceeds its quota."""
        if space := self.catalog.spaces.get(name):
            self._set_space(space._replace(is_full=is_full))

    def place(self, region: int, nodes: Sequence[int], stores: Sequence[int] = ()) -> None:
        """Assign a new sharded space's first region to `nodes`, with one replica on each.

        `nodes[0]` is the preferred leader. `stores` lists the Raft server IDs of all cluster
        members. It is saved as the catalog's `first_stores`, unless that is already set.
        """
        record = self._record(region, 0, PENDING)
        if record.peers or not nodes or len(set(nodes)) < len(nodes):
            raise Rejected(ErrorCode.REGION_BUSY)
        if stores and not self.catalog.first_stores:
            self._change(first_stores=tuple(stores))
        peers = self._new_peers(map(self._store_of, nodes))
        ids = tuple(sorted(peer.id for peer in peers))
        self._update(
            record, state=ACTIVE, peers=peers, initial_peers=ids, preferred_leader=nodes[0]
        )

    def split(self, name: bytes, key: bytes, generation: int, is_automatic: int = 0) -> bool:
        """Start splitting the region that contains `key` in the sharded space `name`.

        The split point is `key`'s shard key: its prefix up to and including the space's first
        separator. Returns False if a region already starts there. `generation` is the expected
        version of the region's record, or 0 to accept any version. Unless `is_automatic` is set,
        only an operator can remove the boundary, even if it existed before.
        """
        space = self.catalog.spaces.get(name)
        exists = name in self._unsharded if space is None else not space.is_dropping
        if not exists:
            raise Rejected(ErrorCode.SPACE_NOT_FOUND)
        if space is None or not space.sharding.splittable:
            raise Rejected(ErrorCode.NOT_SPLITTABLE)
        key = space.sharding.shard_key(key)
        records = [each for each in self.catalog.regions.values() if each.space == name]
        if any(each.start == key and not each.children for each in records):
            if not is_automatic:
                self._set_boundary(name, key, Boundary.CHOSEN)
            return False
        # IDs only grow, so the last record with the key is its current region or a pending child.
        region = max(each.id for each in records if each.start < key < (each.end or key + b"\0"))
        record = self._record(region, generation, ACTIVE)
        if record.peers != tuple(record.desired_peers):
            raise Rejected(ErrorCode.REGION_BUSY)
        boundary = Boundary.AUTOMATIC if is_automatic else Boundary.CHOSEN
        left = self._add_child([record], end=key)
        right = self._add_child([record], start=key, boundary=boundary)
        self._update(record, state=SPLITTING, children=(left, right))
        return True

    def request_merge(self, first: int, second: int) -> bytes:
        """Mark the boundary between two regions as unwanted, and return its key."""
        records = [self._record(region, 0, *RegionState) for region in (first, second)]
        left, right = sorted(records, key=lambda record: record.start)
        _check_adjacent(left, right)
        if self.catalog.partners(left) != [left, right]:
            self._record(first, 0, ACTIVE)
            self._record(second, 0, ACTIVE)
        if right.state is not SEALED:
            self._set_boundary(right.space, right.start, Boundary.UNWANTED)
        return right.start

    def merge(self, *parents: tuple[int, int, Lag]) -> None:
        """Start merging two regions, given in key order as `(ID, generation, lag)`."""
        left, right = (
            self._record(region, generation, ACTIVE)._replace(merge_lag=lag)
            for region, generation, lag in parents
        )
        _check_adjacent(left, right)
        are_together = {peer.store for peer in left.peers} == {peer.store for peer in right.peers}
        if left.is_changing or right.is_changing or not are_together:
            raise Rejected(ErrorCode.REGION_BUSY)
        child = self._add_child([left, right], revision_offset=1)
        for record in (left, right):
            self._update(record, state=SPLITTING, children=(child,))

    def advance(self, region: int, generation: int, state: int, is_closing: int = 0) -> None:
        """Move a region to `state`, the next step in splitting, merging or dropping it.

        A split goes from SPLITTING (copying the keys) through SEALING to SEALED (closed to writes).
        Going from SPLITTING back to ACTIVE abandons the split. A drop goes from ACTIVE directly to
        SEALING. The parents of a merge take the steps of a split together. Staying in SPLITTING
        sets or clears `is_closing`.
        """
        record = self._record(region, generation, ACTIVE, SPLITTING, SEALING)
        is_dropping = self.catalog.spaces[record.space].is_dropping
        step, partners = (record.state, state), self.catalog.partners(record)
        if step == (SPLITTING, ACTIVE):
            self._remove(record.children)
            for parent in partners:
                self._update(parent, state=ACTIVE, children=(), merge_lag=None)
        elif step == (SPLITTING, SPLITTING):
            for parent in partners:
                self._update(parent, is_closing=bool(is_closing))
        elif step == (SPLITTING, SEALING) or (step == (ACTIVE, SEALING) and is_dropping):
            for parent in partners:
                self._update(parent, state=SEALING)
        elif step == (SEALING, SEALED):
            for parent in partners:
                self._update(parent, state=SEALED)
            for child in record.children:
                self._update(self.catalog.regions[child], state=ACTIVE)
        else:
            raise Rejected(ErrorCode.REGION_BUSY)

    def drop_region(self, region: int) -> None:
        """Remove a region that is no longer in use from the cluster's metadata.

        The region must either be sealed, or have no replicas and belong to a space that is being
        dropped. The parents of a merge are removed together, because a recovery needs both.
        """
        record = self._record(region, 0, PENDING, SEALED)
        space = self.catalog.spaces[record.space]
        is_unused = space.is_dropping and not record.peers
        if self.catalog.has_older_history(record) or not (record.state is SEALED or is_unused):
            raise Rejected(ErrorCode.REGION_BUSY)
        self._remove([each.id for each in self.catalog.partners(record)])
        if all(other.space != space.name for other in self.catalog.regions.values()):
            spaces = {name: each for name, each in self.catalog.spaces.items() if each is not space}
            self._change(spaces=spaces)

    def move(self, region: int, generation: int, source: int, target: int) -> bool:
        """Start moving a region's replica from node `source` to node `target`.

        A `source` of 0 only adds a replica, and a `target` of 0 only removes one.

        `generation` is the version of the region's record that automatic placement based the move
        on, or 0 if an operator requested it. Returns False if the replica has already been moved.
        """
        record = self._movable(region, generation)
        nodes = {peer.node for peer in record.desired_peers}
        if source not in nodes and target in nodes:
            return False
        remaining = nodes - {source}
        is_taken = target in (remaining if generation else nodes)  # only a repair may reuse a node
        if (source and source not in nodes) or is_taken or not (remaining or target):
            raise Rejected(ErrorCode.INVALID_MOVE)
        if not generation and record.peers != tuple(record.desired_peers):
            raise Rejected(ErrorCode.REGION_BUSY)
        peers = _mark_leaving(record.peers, source)
        peers += self._new_peers([self._store_of(target)] if target else [])
        if not target and any(
            each.store in self._reserved and not each.is_leaving for each in peers
        ):
            raise Rejected(ErrorCode.REGION_BUSY)  # the smaller group may need that replica
        leader = (
            (target or min(remaining))
            if record.preferred_leader == source
            else record.preferred_leader
        )
        self._update(record, by_operator=not generation, peers=peers, preferred_leader=leader)
        return True

    def cancel_move(self, region: int, generation: int, source: int, failed: int) -> None:
        """Keep the leaving replica on node `source`, and remove the one on node `failed` instead.

        A leader with an outdated catalog may still finish the move. `drop_peer` handles that.
        """
        record = self._movable(region, generation)
        retained = [peer for peer in record.retainable_peers if peer.node == source]
        if not retained or all(peer.node != failed for peer in record.desired_peers):
            raise Rejected(ErrorCode.INVALID_MOVE)
        record = record._replace(peers=_mark_leaving(record.peers, failed))
        self._update(_retain(record, retained[0], instead_of=failed))

    def drop_peer(self, region: int, peer: int) -> None:
        """Remove one of a region's replicas from the cluster's catalog of regions.

        The region's Raft group must have removed the replica, unless the region is sealed
        (permanently closed to writes by a split or a deletion). If the replica was not marked as
        leaving, a leader with an outdated catalog has finished a cancelled move. A leaving replica
        is then kept in its place, if possible.
        """
        record = self._record(region, 0, *RegionState)
        is_desired = any(each.id == peer for each in record.desired_peers)
        record = record._replace(peers=tuple(each for each in record.peers if each.id != peer))
        if is_desired:
            if retainable := record.retainable_peers:
                record = _retain(record, retainable[-1], instead_of=node_of(peer))
            # A delayed command must not drop the replica that a recovery copies.
            if not record.peers and record.state is not SEALED:
                raise Rejected(ErrorCode.REGION_BUSY)
        self._update(record)

    def set_leader(self, region: int, generation: int, node: int) -> None:
        """Choose the node that should lead a region."""
        record = self._movable(region, generation)
        if all(peer.node != node for peer in record.desired_peers):
            raise Rejected(ErrorCode.INVALID_MOVE)
        self._update(record, by_operator=not generation, preferred_leader=node)

    def recover(
        self, region: int, node: int, *, is_empty: bool, is_copy: bool = False, skip: int = 0
    ) -> int:
        """Replace a region that has lost its quorum with a new one, and return the new ID.

        The new region has one replica, on `node`. It gets the keys of that node's old replica, or
        no keys if `is_empty` is set. If the region has already been replaced, the regions
        that resulted from it are discarded, along with their writes.

        The old replica must normally be in the node's current data directory. `is_copy` skips
        that check, for a directory that `kvorum recover` has copied.

        The new region's revision jumps ahead, so that the revisions of lost writes are never
        reused. `skip` makes it jump that much further.
        """
        if skip > SKIP_MAX:
            raise Rejected(ErrorCode.FUTURE_REVISION, SKIP_MAX)
        record = self._record(region, 0, ACTIVE, SPLITTING, SEALING, SEALED)
        store = self._store_of(node)
        own = [p for p in record.peers if p.node == node and (is_copy or p.store == store)]
        survivors = [peer._replace(is_leaving=False) for peer in own]
        if record.state is SEALED and (is_empty or not (survivors and record.children)):
            raise Rejected(ErrorCode.REGION_GONE)
        if not (survivors or is_empty):
            raise Rejected(ErrorCode.INVALID_MOVE)
        if record.state is SPLITTING and record.merge_lag:
            self.advance(region, 0, ACTIVE)
        skipped = self._discard_descendants(region)
        record = self.catalog.regions[region]._replace(merge_lag=None)
        keys = record.space, record.start, record.end
        if is_empty:
            revision = self.catalog.next_revision
            self._change(next_revision=revision + SPACE_REVISIONS)
            child = self._add(
                *keys, [store], preferred_leader=node, revision_offset=revision, state=ACTIVE
            )
            self._update(record, state=SEALED, peers=(), children=(child,))
            # The region must keep its range until an operator has restored its keys.
            self._set_boundary(record.space, record.end, Boundary.CHOSEN)
            return child
        # The oldest replica on the node is the one with data, if a replacement was being added.
        peers = (survivors[0]._replace(store=store),)
        child = self._add(
            *keys,
            [store],
            parents=(region,),
            boundary=record.boundary,
            preferred_leader=node,
            revision_offset=skipped + RECOVERY_REVISIONS + skip,
        )
        self._update(
            record,
            state=SEALING,
            peers=peers,
            preferred_leader=node,
            children=(child,),
            is_recovering=True,
        )
        return child

    def _discard_descendants(self, region: int) -> int:
        """Remove a region's descendants, and return by how much their revisions may have jumped."""
        discarded = self.catalog.descendants(region)
        lineage = [self.catalog.regions[region], *discarded]
        related = {each.id: each for one in lineage for each in self.catalog.partners(one)}
        self._remove([each.id for each in discarded])
        skipped = sum(each.revision_offset for each in discarded)
        skipped += sum(each.merge_lag.revisions for each in related.values() if each.merge_lag)
        if skipped:
            self.skip_revisions(skipped)
        # The other parent of a discarded merge may be sealed, so it needs a child of its own.
        for other in (each for each in related.values() if each not in lineage):
            if other.state is SPLITTING:
                self._update(other, state=ACTIVE, children=(), merge_lag=None)
            else:
                child = self._add_child([other], revision_offset=skipped + RECOVERY_REVISIONS)
                self._update(other, state=SEALING, children=(child,), merge_lag=Lag())
        return skipped

    def _set_boundary(self, space: bytes, key: bytes, boundary: Boundary) -> None:
        for record in self.catalog.regions.values():
            if (record.space, record.start) == (space, key) and record.boundary is not boundary:
                self._update(record, boundary=boundary)

    def _movable(self, region: int, generation: int) -> RegionRecord:
        """Return a region whose replicas may change. Operators cannot change a sealed region."""
        states = (ACTIVE, SEALED) if generation else (ACTIVE,)
        # A recovery has ended by now. Its mark would make each new replica a group of its own.
        return self._record(region, generation, *states)._replace(is_recovering=False)

    def _record(self, region: int, generation: int, *states: RegionState) -> RegionRecord:
        record = self.catalog.regions.get(region)
        if record is None or (record.state is SEALED and SEALED not in states):
            raise Rejected(ErrorCode.REGION_GONE)
        if generation not in (0, record.generation) or record.state not in states:
            raise Rejected(ErrorCode.REGION_BUSY)
        return record

    def _store_of(self, node: int) -> int:
        # The initial membership is not in the log. A node that joined later, and replays the log
        # from its start, knows no members until the first change, but must get the same result.
        servers = self._members or self.catalog.first_stores
        stores = [server for server in servers if node_of(server) == node]
        if len(stores) != 1:  # there are two while a wiped node is rejoining
            raise Rejected(ErrorCode.REGION_BUSY if stores else ErrorCode.INVALID_MOVE)
        # Raft removes a leaving node as soon as it has no replicas, so it must not get another one.
        is_drained = node in self._leaving and node not in self.catalog.nodes()
        if is_drained or stores[0] in self._removed:
            raise Rejected(ErrorCode.INVALID_MOVE)
        if stores[0] in self._reserved:
            raise Rejected(ErrorCode.REGION_BUSY)
        return stores[0]

    def _new_peers(self, stores: Iterable[int]) -> tuple[RegionPeer, ...]:
        held = Counter(peer.store for each in self.catalog.regions.values() for peer in each.peers)
        peers = tuple(
            RegionPeer(peer_id(node_of(store), serial), store)
            for serial, store in enumerate(stores, self.catalog.last_serial + 1)
        )
        if any(held[peer.store] >= STORE_PEERS_MAX for peer in peers):
            raise Rejected(ErrorCode.TOO_MANY_PEERS, STORE_PEERS_MAX)
        self._change(last_serial=self.catalog.last_serial + len(peers))
        return peers

    def _add_child(self, parents: Sequence[RegionRecord], **fields: Any) -> int:  # noqa: ANN401
        """Add a region with its parents' range, stores and leader, unless `fields` differ."""
        first = parents[0]
        inherited = {
            "parents": tuple(each.id for each in parents),
            "preferred_leader": first.preferred_leader,
            "boundary": first.boundary,
        }
        stores = [peer.store for peer in first.desired_peers]
        return self._add(first.space, first.start, parents[-1].end, stores, **inherited | fields)

    def _add(
        self,
        space: bytes,
        start: bytes,
        end: bytes,
        stores: Iterable[int],
        /,
        **fields: Any,  # noqa: ANN401 - those of RegionRecord
    ) -> int:
        region, peers = self.catalog.last_region + 1, self._new_peers(stores)
        ids = tuple(sorted(peer.id for peer in peers))
        record = RegionRecord(region, space, start, end, PENDING, 1, peers, ids)._replace(**fields)
        self._change(regions={**self.catalog.regions, region: record}, last_region=region)
        return region

    def _update(
        self,
        record: RegionRecord,
        *,
        by_operator: bool = False,
        **fields: Any,  # noqa: ANN401 - those of RegionRecord
    ) -> None:
        record = record._replace(generation=record.generation + 1, **fields)
        record = record._replace(is_closing=record.is_closing and record.state is SPLITTING)
        if by_operator:
            record = record._replace(operator_generation=record.generation)
        self._change(regions={**self.catalog.regions, record.id: record})

    def _remove(self, regions: Sequence[int]) -> None:
        records = self.catalog.regions.items()
        self._change(regions={region: each for region, each in records if region not in regions})

    def _set_space(self, space: ShardedSpace) -> None:
        self._change(spaces={**self.catalog.spaces, space.name: space})

    def _change(self, **fields: Any) -> None:  # noqa: ANN401 - those of RegionCatalog
        self.catalog = self.catalog._replace(version=self.catalog.version + 1, **fields)
