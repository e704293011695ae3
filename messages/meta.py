"""The state machine's metadata, as stored next to the keys on disk and in snapshots."""

import re
from collections.abc import Mapping
from enum import IntEnum
from struct import Struct
from typing import Any, NamedTuple
from zlib import crc32

import msgpack
import msgspec

from .client import VALUE_BYTES_LIMIT
from .codec import INTEGER_MAX
from .packing import pack
from .regions import NO_REGIONS, REGION_DATABASE, RegionCatalog, Shard, Sharding, decode_catalog

ENDPOINT = re.compile(r"([A-Za-z0-9][A-Za-z0-9.-]*|\[[0-9A-Fa-f:.]+\]):[0-9]{1,5}")
"""Matches host:port. ZeroMQ raises an error when asked to connect to anything else."""

ZONE = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,62}")
"""Matches the name of a zone. It allows every value of a Kubernetes label."""

SPACES_MAX = 64
"""The maximum number of keyspaces.

Each keyspace needs two LMDB databases, and every open database slows down LMDB transactions.
"""

INDEX_DATABASE = SPACES_MAX
"""The number of the database that lists the leases, their keys, and the keys with a TTL."""

DATABASES = SPACES_MAX + 1

ALL_DATABASES = tuple(range(DATABASES))
SHARD_DATABASES = REGION_DATABASE, INDEX_DATABASE
"""The LMDB database numbers that the system region uses, and those that other regions use."""

INITIAL_REVISION = 1
"""The revision of an empty store, as in etcd."""

EXPIRY_KEY = Struct(">cQQ")
"""The start of an index key for a lease or a deadline. kv/state/index.py describes the index."""

NOSPACE, CORRUPT = 1, 2
"""The kinds of alarms, numbered as in etcd. During NOSPACE, the store counts as full."""


class Space(NamedTuple):
    """A keyspace: a named, independent set of keys."""

    name: bytes
    id: int  # never reused
    database: int  # the index of the LMDB database that holds its keys; reused after a drop
    create_revision: int
    history: int  # how many revisions stay readable, unless they are compacted first
    value_bytes_max: int


DEFAULT_SPACE = Space(b"", 0, 0, 0, INTEGER_MAX, VALUE_BYTES_LIMIT)
"""Holds the keys of commands that do not name a space."""


class Alarm(NamedTuple):
    """An active cluster alarm, such as NOSPACE, as in etcd."""

    kind: int
    member: int  # an arbitrary ID chosen by whoever raised it


def alarm_name(kind: int) -> str:
    """Return "NOSPACE" or "CORRUPT", or "UNKNOWN" for any other kind that a client has raised."""
    return {NOSPACE: "NOSPACE", CORRUPT: "CORRUPT"}.get(kind, "UNKNOWN")


QUOTA_ALARM = Alarm(NOSPACE, 0)
"""The alarm that the leader raises when the storage quota is exceeded."""

OUTAGE_MS = 30_000
"""How long a node counts as down after its move or rebuild was accepted.

By then the leader's health check shows whether the node is down. The timeout also releases the
reservation of an interrupted command.
"""


class MemberAddress(NamedTuple):
    """The addresses of a node that was added or readdressed after the cluster was created."""

    name: str
    client: str  # host:port for clients
    peer: str  # host:port for other nodes
    votes: bool = True  # whether it is promoted to a voter once it has caught up


Members = dict[int, MemberAddress | None]
"""Maps the ID of each added or changed node to its addresses, or to None if it was removed.

Nodes that are not listed have the addresses in config.yaml.
"""


class ClosedBy(IntEnum):
    """The unfinished work that keeps clients out of a cluster (decision 0081)."""

    NOTHING = 0
    IMPORT = 1
    RESTORE = 2


RESTORE_SESSION_BITS = 31
"""The ID of a restore's session is its backup's fingerprint, followed by this many random bits."""


class BackupRecord(NamedTuple):
    """Records when the cluster was last backed up, and what was last restored or imported.

    The record itself is not included in backups.
    """

    backup_time_ms: int = 0  # the Unix time at which the backup was started; 0 if there is none
    restore_fingerprint: int = 0  # identifies the backup that was restored
    restore_revision: int = 0  # see `RecordRestore`; 0 if there was no restore or recovery
    is_restore_finished: int = 0
    import_fingerprint: int = 0  # identifies the data that was imported
    closed_by: int = 0  # a `ClosedBy`
    unused: int = 0  # existing data directories have this field

    @property
    def is_importing(self) -> bool:
        return self.closed_by == ClosedBy.IMPORT

    @property
    def is_restoring(self) -> bool:
        return self.closed_by == ClosedBy.RESTORE

    def has_restored(self, fingerprint: int) -> bool:
        """Return whether the last restore was of this backup, and has finished."""
        return self.restore_fingerprint == fingerprint and bool(self.is_restore_finished)

    def is_restore_session(self, session: int) -> bool:
        """Return whether a session belongs to a restore of the recorded backup."""
        fingerprint = session >> RESTORE_SESSION_BITS
        return fingerprint != 0 and fingerprint == self.restore_fingerprint

    def keeps_out(self, session: int) -> bool:
        """Return whether a session may not use keys and leases now. Reads have the session 0."""
        if self.is_restoring:
            return not self.is_restore_session(session)
        return self.is_importing


class Meta(NamedTuple):
    """All replicated state except the keys."""

    feature_level: int
    revisions: tuple[int, int, int]  # of the keys, of the users space, and of the index database
    last_positions: dict[int, bytes]  # of each database's latest change; reveals an outdated one
    compacted: int  # the oldest revision that clients can read
    history_start: int  # the oldest revision that storage retains: `compacted`, or one below
    state_hash: int
    scrub_position: tuple[bytes, bytes]  # the space and key at which hashing stored keys resumes
    spaces: tuple[Space, ...]  # without the default space
    last_space_id: int
    members: Members
    alarms: tuple[Alarm, ...]
    leases: tuple[Any, ...]
    earliest_deadline_ms: int | None  # a lower bound for the keys with a TTL
    sessions: tuple[Any, ...]
    regions: RegionCatalog = NO_REGIONS  # only in the system region
    shard: Shard | None = None  # only in the other regions
    backups: BackupRecord = BackupRecord()
    outages: Mapping[int, int] = {}  # by server ID: when its outage reservation expires
    transactions: tuple[Any, ...] = ()  # see kv/state/sharded/two_phase_commit.py
    headroom: tuple[Any, ...] = ()  # see kv/state/headroom.py
    zones: Mapping[int, str] = {}  # by node ID
    compaction: tuple[Any, ...] = ()  # see kv/region/compaction.py


def encode_meta(meta: Meta) -> bytes:
    """Serialize the state machine's metadata, which is all replicated state except the keys.

    Except for `compaction`, the bytes are identical on every replica at the same log index.
    """
    return pack(meta)


def decode_meta(data: bytes) -> Meta:
    """Deserialize the state machine's metadata. The caller has already verified its checksum."""
    meta = Meta(*msgpack.unpackb(data, use_list=False, strict_map_key=False))
    shard = meta.shard and Shard(*meta.shard)
    return meta._replace(
        spaces=tuple(map(Space._make, meta.spaces)),
        members={node: fields and MemberAddress(*fields) for node, fields in meta.members.items()},
        alarms=tuple(map(Alarm._make, meta.alarms)),
        backups=BackupRecord(*meta.backups),
        regions=decode_catalog(meta.regions),
        shard=shard and shard._replace(sharding=Sharding._make(shard.sharding)),
    )


def expiry_key(expiry: int, space_id: int, key: bytes) -> bytes:
    """Return the key under which `key` is listed in the internal index of leases and TTLs.

    `expiry` is a lease ID if it is positive, and a negated deadline if it is negative.
    """
    return EXPIRY_KEY.pack(b"a" if expiry > 0 else b"t", abs(expiry), space_id) + key


def extend_hash(state_hash: int, values: Any) -> int:  # noqa: ANN401 - any plain values
    """Return a new state hash that covers `state_hash` and `values`.

    The hash is a CRC-32. Two different hashes stay different when the same values are added to
    both, so a divergence between replicas never disappears by chance.
    """
    return crc32(msgspec.msgpack.encode(values), state_hash)
