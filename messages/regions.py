"""The catalog of regions, and the reports that nodes send about their replicas.

A sharded keyspace is divided into *regions*. Each region is a Raft group that holds one key range,
and has a replica on each of a few nodes (*stores*). The catalog lists all regions, and is kept in
the *system region*.

A region's key range never changes. A split closes the region to writes (*seals* it), and replaces
it with two new regions, its *children*. A merge replaces two *parents* with one child.
"""

import re
from collections.abc import Iterable, Mapping
from enum import IntEnum
from typing import Annotated, Any, NamedTuple

from msgspec import DecodeError, Meta, msgpack

from .client import KEY_BYTES_LIMIT, Natural
from .codec import CodecError
from .hello import NODE_IDS, node_of
from .history import KeyRange, prefix_end
from .packing import pack

SEPARATOR_BYTES_MAX = 16

REPLICAS_MAX = 9

STORE_PEERS_MAX = 256
"""The maximum number of replicas per store. Each reserves address space for an LMDB environment."""

REGION_DATABASE = 0
"""The number of the database that holds a region's keys."""

SHARD_SPACE_ID = 1
"""The ID that a sharded space has inside each of its regions."""

RECIPE_MARK = re.compile(rb"//(?:lock|semaphore|queue|job|history)/")
"""Follows the name in each key of a recipe. Like a separator, it ends a shard key."""


class RegionState(IntEnum):
    """The lifecycle state of a region. The numbers are part of the log and wire formats."""

    PENDING = 0  # it has no replicas yet, or its parents are not known to be sealed
    ACTIVE = 1
    SPLITTING = 2  # it still serves, while its stores copy its keys for a split or a merge
    SEALING = 3  # its leader has been told to seal it, which cannot be undone
    SEALED = 4  # it serves only its history


class Boundary(IntEnum):
    """Whether a region may merge with the one before it. The numbers are stored and sent."""

    CHOSEN = 0  # an operator has split the space here
    AUTOMATIC = 1  # they merge once both are small and idle
    UNWANTED = 2  # an operator has asked to merge them


class Sharding(NamedTuple):
    """The rule that decides which keys of a sharded keyspace must stay in the same region.

    Keys stay together if they have the same *shard key*: the prefix up to and including the first
    `separator` or `RECIPE_MARK`, such as `user1/`.
    """

    separator: bytes
    splittable: bool = True  # if False, all keys have the same shard key

    def shard_key(self, key: bytes) -> bytes:
        """Return a key's prefix through the first separator, or the whole key if it has none."""
        if not self.splittable:
            return b""
        return key[: self._prefix_length(key)]

    def _prefix_length(self, key: bytes) -> int | None:
        found = key.find(self.separator) if self.separator else -1
        length = None if found < 0 else found + len(self.separator)
        mark = RECIPE_MARK.search(key[:length])
        return mark.end() if mark else length

    def shard_range(self, key: bytes) -> KeyRange:
        """Return the range of all keys that have the same shard key as `key`.

        The shard key is a key's prefix through the first separator, such as `user1/`.
        """
        length = self._prefix_length(key) if self.splittable else 0
        if length is None:
            return key, key + b"\0"
        shard = key[:length]
        return shard, prefix_end(shard)

    def is_one_shard(self, keys: KeyRange) -> bool:
        """Return whether all keys in a range have the same shard key.

        The shard key is the prefix, such as `user1/`, that keeps related keys in one region.
        """
        return contains(self.shard_range(keys[0]), keys)


def contains(outer: KeyRange, inner: KeyRange) -> bool:
    """Return whether the range `outer` covers the range `inner`."""
    return outer[0] <= inner[0] and (not outer[1] or b"" < inner[1] <= outer[1])


def intersection(first: KeyRange, second: KeyRange) -> KeyRange | None:
    """Return the keys that two ranges have in common, or None if there are none."""
    start, end = max(first[0], second[0]), min(first[1] or second[1], second[1] or first[1])
    return (start, end) if not end or start < end else None


def union(ranges: Iterable[KeyRange]) -> tuple[KeyRange, ...]:
    """Return the keys that are in any of the ranges, as sorted and disjoint ranges."""
    merged: list[KeyRange] = []
    for start, end in sorted(keys for keys in ranges if intersection(keys, keys)):
        last_start, last_end = merged[-1] if merged else (start, start)
        if merged and (not last_end or start <= last_end):
            merged[-1] = last_start, max(last_end, end) if last_end and end else b""
        else:
            merged.append((start, end))
    return tuple(merged)


class ShardedSpace(NamedTuple):
    """The settings and the status of a sharded space."""

    name: bytes
    history: int
    value_bytes_max: int
    sharding: Sharding
    replicas: int
    is_dropping: bool = False  # its regions are being sealed and deleted
    is_full: bool = False  # it exceeds quotas.bytes_per_space


SERVING = RegionState.ACTIVE, RegionState.SPLITTING, RegionState.SEALING
"""The states in which a region owns its keys."""


class RegionPeer(NamedTuple):
    """One replica of a region, as recorded in the catalog (the cluster's table of regions)."""

    id: int  # its Raft server ID, which is never reused
    store: int  # its node's server ID in the system region, which changes if the node is wiped
    is_leaving: bool = False

    @property
    def node(self) -> int:
        """The ID of the node that holds the replica."""
        return node_of(self.id)


def peer_id(node: int, serial: int) -> int:
    """Return the Raft server ID for a new replica on `node`.

    `serial` comes from a cluster-wide counter, which makes the ID unique.
    """
    return node + serial * NODE_IDS


class Lag(NamedTuple):
    """Roughly how far one parent of a merge was behind the other when the merge began."""

    revisions: int = 0
    clock_ms: int = 0


class RegionRecord(NamedTuple):
    """One region in the cluster's replicated list of regions.

    The region holds the keys in `[start, end)` of a sharded keyspace.
    """

    id: int
    space: bytes
    start: bytes
    end: bytes
    state: RegionState
    generation: int = 1  # increases with every change of this record
    peers: tuple[RegionPeer, ...] = ()
    initial_peers: tuple[int, ...] = ()  # the voters with which its Raft group starts
    preferred_leader: int = 0  # the ID of the node that should lead it; Raft may elect another
    parents: tuple[int, ...] = ()  # in key order
    children: tuple[int, ...] = ()
    revision_offset: int = 0  # its first revision is its parents' highest one plus this
    operator_generation: int = 0  # the generation after the last manual move or transfer
    is_recovering: bool = False  # it lost its quorum, and its only replica must carry on alone
    boundary: Boundary = Boundary.CHOSEN  # at its start
    merge_lag: Lag | None = None  # set if it is a parent in a merge
    is_closing: bool = False  # it is SPLITTING, and must finish its transactions and start no more

    @property
    def desired_peers(self) -> list[RegionPeer]:
        """The replicas that are not being removed."""
        return [peer for peer in self.peers if not peer.is_leaving]

    @property
    def retainable_peers(self) -> list[RegionPeer]:
        """The leaving replicas that could stay, because their nodes have no newer replica."""
        return [
            peer
            for peer in self.peers
            if peer.is_leaving
            if not any(other.node == peer.node and other.id > peer.id for other in self.peers)
        ]

    @property
    def is_changing(self) -> bool:
        """Whether the region is being created, split, merged or moved."""
        is_steady = self.state in (RegionState.ACTIVE, RegionState.SEALED)
        return not is_steady or any(peer.is_leaving for peer in self.peers)


class RegionCatalog(NamedTuple):
    """All sharded spaces and their regions. It is immutable: a change makes a new catalog."""

    spaces: Mapping[bytes, ShardedSpace] = {}
    regions: Mapping[int, RegionRecord] = {}
    last_region: int = 0
    last_serial: int = 0  # the last number that was used for a replica ID
    next_revision: int = 1  # the first revision of the next sharded space
    version: int = 0  # increases with every change
    first_stores: tuple[int, ...] = ()  # the cluster's members when the first region was placed

    def has_dropped(self, region: int, peer: int) -> bool:
        """Return whether the replica with ID `peer` has been removed from `region`.

        This is False for a replica that was created after this version of the catalog.
        """
        record = self.regions.get(region)
        is_listed = record is not None and any(each.id == peer for each in record.peers)
        return peer // NODE_IDS <= self.last_serial and not is_listed

    def descendants(self, region: int) -> list[RegionRecord]:
        """Return the children of a region, their children, and so on."""
        found = set(self.regions[region].children)
        for record in self.regions.values():  # parents come before their children
            if record.id in found:
                found.update(record.children)
        return [record for record in self.regions.values() if record.id in found]

    def partners(self, record: RegionRecord) -> list[RegionRecord]:
        """Return both parents of a region's merge in key order, or else only the region itself."""
        if record.merge_lag is None:
            return [record]
        (child,) = record.children
        return [self.regions[parent] for parent in self.regions[child].parents]

    def has_older_history(self, record: RegionRecord) -> bool:
        """Return whether a parent of a region, or of its partner in a merge, is still listed."""
        return any(each in self.regions for one in self.partners(record) for each in one.parents)

    def nodes(self) -> set[int]:
        """Return the IDs of the nodes that hold at least one replica."""
        return {peer.node for record in self.regions.values() for peer in record.peers}


NO_REGIONS = RegionCatalog()


def decode_space(fields: Any) -> ShardedSpace:  # noqa: ANN401 - from msgpack
    """Rebuild a sharded space from its msgpack form."""
    space = ShardedSpace._make(fields)
    return space._replace(sharding=Sharding._make(space.sharding))


def decode_record(fields: Any) -> RegionRecord:  # noqa: ANN401 - from msgpack
    """Rebuild a region's record from its msgpack form."""
    record = RegionRecord(*fields)
    return record._replace(
        state=RegionState(record.state),
        peers=tuple(map(RegionPeer._make, record.peers)),
        boundary=Boundary(record.boundary),
        merge_lag=Lag(*record.merge_lag) if record.merge_lag else None,
    )


def decode_catalog(fields: Any) -> RegionCatalog:  # noqa: ANN401 - from msgpack
    """Rebuild the catalog from its msgpack form."""
    spaces, regions, *counters = fields
    return RegionCatalog(
        {name: decode_space(space) for name, space in spaces.items()},
        {region: decode_record(record) for region, record in regions.items()},
        *counters,
    )


class Shard(NamedTuple):
    """The key range of a sharded keyspace that a region holds, as stored in the region itself.

    It also records whether the region is sealed: permanently closed to writes, because it is being
    split or merged, or its keyspace is being dropped.
    """

    space: bytes
    start: bytes
    end: bytes
    sharding: Sharding
    sealed_index: int = 0  # the log index at which the state became final; 0 until then
    merged: tuple[tuple[KeyRange, int], ...] = ()  # each merged parent's range and last revision

    def follows_merged_history(self, keys: KeyRange, revision: int) -> bool:
        """Return whether the merged parents that held `keys` wrote nothing after `revision`."""
        lasts = [last for held, last in self.merged if intersection(held, keys)]
        return bool(lasts) and revision >= max(lasts)


LEADS, VOTES, SEALED, PREPARED, DAMAGED, HOT, INDIVISIBLE, SCANNED = (1 << bit for bit in range(8))
WAITING, DRAINED, DIVIDES_LOAD = 1 << 8, 1 << 9, 1 << 10
GAINING, NO_ROOM, WATCHED, COPYING = 1 << 11, 1 << 12, 1 << 13, 1 << 14
"""The flags of a `PeerReport`.

PREPARED means that the replica has copied its keys to the children. HOT means that its load has
been too high for a while. INDIVISIBLE means that it should split, but holds only one shard key.
SCANNED means that it is sealed, and a scan or a backup is still reading its history. WAITING means
that a transaction has long been waiting for another region. DRAINED means that the region has no
transactions, and will accept none until its record changes. DIVIDES_LOAD means that `split_key`
divides the requests of a hot region, and not its keys.

GAINING means that its copy for the children is making progress. NO_ROOM means that its disk has no
room for such a copy, or for the rest of it. WATCHED means that it is sealed, and a watch has yet to
read the rest of its history. COPYING means that `progress` describes a copy or a snapshot.
"""


_Key = Annotated[bytes, Meta(max_length=KEY_BYTES_LIMIT)]


class PeerReport(NamedTuple):
    """The status of one region replica, which its node reports to the placement controller."""

    region: Natural
    peer: Natural
    flags: Natural
    generation: Natural = 0  # of the region's record, as the store knows it
    term: Natural = 0
    leader: Natural = 0  # the ID of the leader's node; 0 if unknown
    applied_index: Natural = 0
    size: Natural = 0  # the bytes of its current keys and values
    keys: Natural = 0
    load: Natural = 0  # operations per second
    progress: Natural = 0  # the percentage that is done, if it is COPYING
    removed: tuple[Natural, ...] = ()  # the catalog's replicas that its Raft group has removed
    split_key: _Key = b""  # where to split it, if it leads a region that may be too large or busy
    revision: Natural = 0
    clock_ms: Natural = 0  # the replicated clock; current only on the leader


REPORT_NUMBERS = PeerReport._fields.index("removed")
"""How many leading fields of a `PeerReport` are integers."""


def encode_row(report: PeerReport) -> tuple[int, ...]:
    """Return the part of a report that clients see, as a row of a `PeerList`."""
    numbers: Any = report[:REPORT_NUMBERS]
    return (*numbers,)


def decode_row(row: tuple[int, ...]) -> PeerReport:
    """Rebuild a report from a row of a `PeerList`. Columns of later versions are ignored."""
    numbers: Any = row[:REPORT_NUMBERS]
    return PeerReport(*numbers)


class StoreStatus(NamedTuple):
    """A node's free disk space, and the status of each region replica that it holds."""

    free_bytes: Natural  # 0 if its disk is full
    peers: Annotated[tuple[PeerReport, ...], Meta(max_length=4 * STORE_PEERS_MAX)]


def encode_status(status: StoreStatus) -> bytes:
    """Encode a store's status for a `StoreReport`."""
    return pack(status)


def decode_status(data: bytes) -> StoreStatus:
    """Decode and validate a store's status, or raise CodecError."""
    try:
        return msgpack.decode(data, type=StoreStatus)
    except DecodeError as error:
        raise CodecError("malformed store report") from error
