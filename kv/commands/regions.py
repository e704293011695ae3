"""Commands that read and change the catalog of regions (the Raft groups of sharded spaces).

Operators send some of these commands, and the placement controller proposes the rest. A command
only records a decision in the catalog. Each node then applies that decision to its own replicas.

`generation` is the expected version of the region's catalog record. The command fails with
REGION_BUSY if the record has a different version. Operators pass 0, which skips this check.
The client port refuses the commands and the arguments that are declared with `is_internal`.
"""

from typing import NamedTuple, Self

from ...messages.errors import ErrorCode
from ...messages.regions import (
    REPLICAS_MAX,
    SEPARATOR_BYTES_MAX,
    Lag,
    RegionRecord,
    ShardedSpace,
    Sharding,
    decode_record,
    decode_space,
    intersection,
)
from .command import Bound, Key, Name, Rejected, Signed, Sliced, Txn, View
from .internal import InternalTxn
from .spec import Cost, Fields, Kind, Scope, always, declare

PAGE_REGIONS, PAGE_BYTES = 1_000, 524_288
"""The limits of one ListRegions page: its regions, and the bytes of their start and end keys."""

NodeIds = tuple[int, ...]


@declare(
    32, Kind.WRITE, Scope.CLUSTER, needs_admin=True, audit=("space.create", "name", "replicas")
)
class CreateShardedSpace(NamedTuple):
    """Create a space that is divided into regions. Returns False if the name is taken."""

    name: Name
    history: int
    value_bytes_max: int
    separator: Bound
    replicas: int
    splittable: int  # 0 keeps the space in one region
    revision: int = 0  # the space starts at this revision or a higher one

    def apply(self, txn: Txn) -> bool:
        name, history, value_bytes_max, separator, replicas, splittable, revision = self
        if len(separator) > SEPARATOR_BYTES_MAX or not 1 <= replicas <= REPLICAS_MAX:
            raise Rejected(ErrorCode.BAD_REQUEST)
        sharding = Sharding(separator, bool(splittable))
        space = ShardedSpace(name, history, value_bytes_max, sharding, replicas)
        return txn.admin().create_sharded_space(space, revision)


class CatalogPage(NamedTuple):
    """The sharded spaces, and one page of their regions in the order of their IDs."""

    spaces: tuple[ShardedSpace, ...]
    regions: tuple[RegionRecord, ...]
    has_more: bool

    @classmethod
    def from_wire(cls, fields: Fields) -> Self:
        spaces, regions, has_more = fields
        return cls(tuple(map(decode_space, spaces)), tuple(map(decode_record, regions)), has_more)


@declare(
    33,
    Kind.READ,
    Scope.CLUSTER,
    reads_live_state=False,
    cost=Cost.HEAVY,
    on_full_disk=True,
    decode_result=CatalogPage.from_wire,
)
class ListRegions(NamedTuple):
    """List the regions of the sharded keyspace `name`, or of all of them if `name` is empty.

    The page starts after the region ID `after`. Region boundaries reveal key names, so a keyspace
    is listed only if the user has some permission in it.
    """

    name: Name
    after: int = 0

    def apply(self, view: View) -> CatalogPage:
        spaces = view.sharded_spaces(self.name)
        records: list[RegionRecord] = []
        size = 0
        for record in view.regions.regions.values():
            if record.id > self.after and record.space in spaces:
                if len(records) == PAGE_REGIONS or size >= PAGE_BYTES:
                    return CatalogPage(tuple(spaces.values()), tuple(records), has_more=True)
                records.append(record)
                size += len(record.start) + len(record.end)
        return CatalogPage(tuple(spaces.values()), tuple(records), has_more=False)


@declare(
    34, Kind.WRITE, Scope.CLUSTER, needs_admin=True, is_internal=lambda split: split.generation != 0
)
class SplitRegion(NamedTuple):
    """Start splitting the region that contains `key` in the sharded space `name`.

    The split point is `key` cut off after the first occurrence of the space's separator. For
    example, with the separator `/`, the key `ann/cart/1` splits at `ann/`. Returns False if a
    region already starts there.
    """

    name: Name
    key: Key
    generation: int = 0
    is_automatic: int = 0  # 1 lets an automatic merge undo the split

    def apply(self, txn: Txn) -> bool:
        with txn.admin().edit_regions() as catalog:
            return catalog.split(*self)


@declare(66, Kind.WRITE, Scope.CLUSTER, needs_admin=True)
class MergeRegions(NamedTuple):
    """Ask the controller to merge two neighboring regions. Returns the key at which they meet."""

    first: int
    second: int

    def apply(self, txn: Txn) -> bytes:
        with txn.admin().edit_regions() as catalog:
            return catalog.request_merge(*self)


@declare(67, Kind.WRITE, Scope.CLUSTER, needs_admin=True, is_internal=always)
class StartMerge(NamedTuple):
    """Start copying two neighboring regions, which are on the same stores, to one child."""

    left: int
    left_generation: int
    right: int
    right_generation: int
    revisions_ahead: Signed  # the left region's revision minus the right one's
    ms_ahead: Signed  # likewise for their clocks

    def apply(self, txn: Txn) -> None:
        left_lag = Lag(max(0, -self.revisions_ahead), max(0, -self.ms_ahead))
        right_lag = Lag(max(0, self.revisions_ahead), max(0, self.ms_ahead))
        with txn.admin().edit_regions() as catalog:
            catalog.merge(
                (self.left, self.left_generation, left_lag),
                (self.right, self.right_generation, right_lag),
            )


@declare(
    35,
    Kind.WRITE,
    Scope.CLUSTER,
    on_full_disk=True,
    needs_admin=True,
    is_internal=lambda move: move.generation != 0 or 0 in (move.source, move.target),
)
class MovePeer(NamedTuple):
    """Start moving a region's replica from node `source` to node `target`.

    A `source` of 0 only adds a replica, and a `target` of 0 only removes one. Returns False if the
    replica has already been moved.
    """

    region: int
    generation: int
    source: int
    target: int

    def apply(self, txn: Txn) -> bool:
        with txn.admin().edit_regions() as catalog:
            return catalog.move(*self)


@declare(48, Kind.WRITE, Scope.CLUSTER, on_full_disk=True, needs_admin=True, is_internal=always)
class CancelMove(NamedTuple):
    """Keep a region's leaving replica on node `source`, and remove the one on `failed` instead."""

    region: int
    generation: int
    source: int
    failed: int

    def apply(self, txn: Txn) -> None:
        with txn.admin().edit_regions() as catalog:
            catalog.cancel_move(*self)


@declare(
    36,
    Kind.WRITE,
    Scope.CLUSTER,
    on_full_disk=True,
    needs_admin=True,
    is_internal=lambda choice: choice.generation != 0,
)
class SetRegionLeader(NamedTuple):
    """Choose the node that should lead a region."""

    region: int
    generation: int
    node: int

    def apply(self, txn: Txn) -> bool:
        with txn.admin().edit_regions() as catalog:
            catalog.set_leader(*self)
        return True


@declare(
    37,
    Kind.WRITE,
    Scope.CLUSTER,
    on_full_disk=True,
    needs_admin=True,
    is_internal=lambda recovery: bool(recovery.is_copy or recovery.skip),
    audit=("region.recover", "region", "node", "is_empty"),
)
class RecoverRegion(NamedTuple):
    """Replace a region that has lost its quorum with a new one, and return the new region's ID.

    The new region gets its keys from the old region's surviving replica on `node`. The leases that
    may have keys there get new IDs, because a lost write may have been the one that took a lock.
    """

    region: int
    node: int
    is_empty: int = 0  # 1 creates the new region without any keys
    is_copy: int = 0  # 1 if the node runs on a copy of its data, made by `kvorum recover`
    skip: int = 0  # revisions to skip, in addition to the usual gap

    def apply(self, txn: InternalTxn) -> Sliced[int]:
        region, node, is_empty, is_copy, skip = self
        before = txn.regions
        with txn.admin().edit_regions() as catalog:
            successor = catalog.recover(
                region, node, is_empty=bool(is_empty), is_copy=bool(is_copy), skip=skip
            )
        lost = [] if is_copy else [before.regions[region], *before.descendants(region)]
        affected = set()
        for lease, state in txn.machine.leases.items():
            for space, first, last in state.ranges:
                leased_keys = first, last + b"\0"
                lost_ranges = [(each.start, each.end) for each in lost if each.space == space]
                if any(intersection(leased_keys, lost_keys) for lost_keys in lost_ranges):
                    affected.add(lease)
        for lease in sorted(affected):
            yield from txn.leases().reissue(lease)
        return successor


@declare(38, Kind.WRITE, Scope.CLUSTER, on_full_disk=True, needs_admin=True, is_internal=always)
class PlaceRegion(NamedTuple):
    """Assign the first region of a new sharded space to `nodes`, with one replica on each."""

    region: int
    nodes: NodeIds
    stores: tuple[int, ...] = ()  # the members of the system region, as its leader knows them

    def apply(self, txn: Txn) -> None:
        with txn.admin().edit_regions() as catalog:
            catalog.place(*self)


@declare(39, Kind.WRITE, Scope.CLUSTER, on_full_disk=True, needs_admin=True, is_internal=always)
class AdvanceRegion(NamedTuple):
    """Record in the catalog that a split, a merge or a deletion has reached `state`.

    `state` is a `RegionState`.
    """

    region: int
    generation: int
    state: int
    is_closing: int = 0

    def apply(self, txn: Txn) -> None:
        with txn.admin().edit_regions() as catalog:
            catalog.advance(*self)


@declare(40, Kind.WRITE, Scope.CLUSTER, on_full_disk=True, needs_admin=True, is_internal=always)
class DropPeer(NamedTuple):
    """Remove a region's replica from the cluster's metadata, so that its node deletes it."""

    region: int
    peer: int

    def apply(self, txn: Txn) -> None:
        with txn.admin().edit_regions() as catalog:
            catalog.drop_peer(*self)


@declare(41, Kind.WRITE, Scope.CLUSTER, on_full_disk=True, needs_admin=True, is_internal=always)
class DropRegion(NamedTuple):
    """Remove a sealed region from the catalog, so that nodes delete its replicas."""

    region: int

    def apply(self, txn: Txn) -> None:
        with txn.admin().edit_regions() as catalog:
            catalog.drop_region(self.region)


@declare(42, Kind.WRITE, Scope.CLUSTER, on_full_disk=True, needs_admin=True, is_internal=always)
class SetSpaceFull(NamedTuple):
    """Record whether a sharded space exceeds its quota."""

    name: Name
    is_full: int

    def apply(self, txn: Txn) -> None:
        with txn.admin().edit_regions() as catalog:
            catalog.set_full(self.name, is_full=bool(self.is_full))


@declare(68, Kind.WRITE, Scope.CLUSTER, on_full_disk=True, needs_admin=True, is_internal=always)
class SetClosed(NamedTuple):
    """Make a region refuse or accept new transactions, as version `generation` of its record says.

    The region's leader appends this command to the region's own log.
    """

    generation: int
    is_closed: int

    def apply(self, txn: InternalTxn) -> None:
        txn.admin()
        if txn.machine.shard is None:
            raise Rejected(ErrorCode.WRONG_REGION)
        txn.defer(lambda: txn.machine.transactions.set_closed(*self))


@declare(43, Kind.WRITE, Scope.CLUSTER, on_full_disk=True, needs_admin=True, is_internal=always)
class Seal(NamedTuple):
    """Seal a region, so that it executes no more writes, before it is replaced or dropped.

    The region's leader appends this command to the region's own log.
    """

    def apply(self, txn: Txn) -> None:
        txn.admin().seal()
