"""Measures the size and load of a node's replicas, and finds keys at which to split regions."""

from collections import deque

from ...messages.client import KEY_BYTES_LIMIT, Operation
from ...messages.hello import node_of
from ...messages.regions import (
    COPYING,
    DIVIDES_LOAD,
    HOT,
    INDIVISIBLE,
    LEADS,
    REGION_DATABASE,
    SCANNED,
    SEALED,
    VOTES,
    WATCHED,
    PeerReport,
    RegionRecord,
    Shard,
    contains,
)
from ..commands.spans import spans_of
from ..region.region import Region
from ..state.keyspace import Keyspace
from .settings import PlacementSettings
from .sizing import size_bounds

SAMPLES, SAMPLES_PER_REQUEST = 256, 4
"""How many operations are sampled to choose a busy region's split key: in all, and per request."""

HOT_REPORTS = 10
"""A region is hot once its load exceeds `region_load_max` for this many reports in a row."""

SIDE_SHARE_MIN = 1 / 8
"""A split by load must leave at least this share of the requests on each side, in every interval.

Otherwise a load that always writes the newest key would be split again and again, to no effect.
"""

KEYS_PER_REUSE_MS = 50
"""Finding a region's middle key takes longer the more keys it has, so it is also reused longer."""


class PeerMeter:
    """Measures one replica's size and load, and chooses a split key if it is too large or busy."""

    def __init__(self, region: Region, peer: int, settings: PlacementSettings, now_ms: int) -> None:
        self._samples: deque[Operation] = deque(maxlen=SAMPLES)
        self._region = region
        self._peer = peer
        self._settings = settings
        self._measured_at_ms = now_ms
        self._operations = self._load = self._hot_intervals = self._divided_intervals = 0
        self._load_key = b""  # a split key that has balanced the load for `_divided_intervals`
        self._middle_key = b""
        self._middle_key_expires_ms = now_ms

    def sample(self, operations: tuple[Operation, ...]) -> None:
        """Keep a few of a request's operations as a sample of the region's traffic.

        If the region becomes too busy, the sampled keys determine where it is split.
        """
        self._samples += operations[:: 1 + len(operations) // SAMPLES_PER_REQUEST]

    def report(self, record: RegionRecord | None, now_ms: int) -> PeerReport:
        """Return the replica's status report. `record` is its region in the local catalog."""
        region, machine = self._region, self._region.machine
        if now_ms - self._measured_at_ms >= self._settings.report_ms:
            self._measure_load(now_ms)
        keys, membership = machine.keyspaces[REGION_DATABASE], machine.membership
        flags = LEADS * region.replica.is_leader | SEALED * machine.is_sealed
        flags |= VOTES * (self._peer in membership.voters and not membership.outgoing)
        flags |= HOT * (self._hot_intervals >= HOT_REPORTS)
        flags |= SCANNED * (machine.is_sealed and region.compaction.is_scanned)
        flags |= WATCHED * (machine.is_sealed and region.watches.count > 0)
        flags |= COPYING * (region.snapshot_percent is not None)
        split_key = b""
        if region.replica.is_leader and machine.shard and not machine.is_sealed:
            # Only the controller knows the space's current limit, and whether a split would help.
            bounds = size_bounds(self._settings)
            is_too_large = keys.live_bytes > bounds.highest
            if self._divided_intervals >= HOT_REPORTS and not is_too_large:
                split_key = self._load_key
                flags |= DIVIDES_LOAD
            elif keys.live_bytes > bounds.lowest:
                split_key = self._recent_middle_key(keys, machine.shard, now_ms)
            flags |= INDIVISIBLE * (is_too_large and not split_key)
        gone = set(membership.removed) - membership.servers()
        return PeerReport(
            region.id,
            self._peer,
            flags,
            record.generation if record else 0,
            region.replica.role.term,
            node_of(region.replica.role.leader_id),
            machine.applied_index,
            keys.live_bytes,
            keys.live_keys,
            self._load,
            region.snapshot_percent or 0,
            tuple(peer.id for peer in record.peers if peer.id in gone) if record else (),
            split_key,
            machine.revision,
            region.replica.now_ms,
        )

    def _recent_middle_key(self, keys: Keyspace, shard: Shard, now_ms: int) -> bytes:
        if now_ms >= self._middle_key_expires_ms:
            self._middle_key = _middle_boundary(keys, shard)
            self._middle_key_expires_ms = now_ms + keys.live_keys // KEYS_PER_REUSE_MS
        return self._middle_key

    def _measure_load(self, now_ms: int) -> None:
        region, shard = self._region, self._region.machine.shard
        operations = region.machine.executed.operations + region.reads.operations_served
        operations -= region.reads.operations_refused  # or a user without access could cause splits
        elapsed_ms, self._measured_at_ms = now_ms - self._measured_at_ms, now_ms
        self._load = max(0, operations - self._operations) * 1000 // elapsed_ms
        self._operations = operations
        if shard is None or not 0 < self._settings.region_load_max < self._load:
            self._hot_intervals = self._divided_intervals = 0
            self._samples.clear()
            return
        self._hot_intervals += 1
        spans = filter(None, (next(spans_of(operation), None) for operation in self._samples))
        # A read is sampled before it is checked, so its key may be invalid.
        starts = (span.keys[0][:KEY_BYTES_LIMIT] for span in spans if span.space == shard.space)
        inside = (key for key in starts if contains((shard.start, shard.end), (key, key + b"\0")))
        keys = sorted(map(shard.sharding.shard_key, inside))
        self._samples.clear()
        share = sum(key < self._load_key for key in keys) / max(1, len(keys))
        if SIDE_SHARE_MIN <= share <= 1 - SIDE_SHARE_MIN:
            self._divided_intervals += 1
        elif keys:
            later = (key for key in keys[len(keys) // 2 :] if key > keys[0])
            self._load_key, self._divided_intervals = next(later, b""), 0


def _middle_boundary(keys: Keyspace, shard: Shard) -> bytes:
    """Return a key near the middle of a region at which it can be split, or b"" if there is none.

    Keys with the same shard key (the prefix through the first separator) must stay in one region,
    so the result is always a boundary between two shard keys.
    """
    start, end = shard.sharding.shard_range(keys.middle_key())
    if start and _first_key(keys, b"", start):
        return start
    return shard.sharding.shard_key(_first_key(keys, end, b"")) if end and start else b""


def _first_key(keys: Keyspace, start: bytes, end: bytes) -> bytes:
    rest: tuple[bytes, bytes] | None = start, end
    while rest is not None:
        rows, rest, _ = keys.scan(*rest, values=False, limit=1)
        if rows:
            return rows[0][0]
    return b""
