"""A simulated replica's key-value store: the real MVCC code, backed by dicts instead of LMDB.

The simulated disk contents are one immutable object, which each flush replaces. A flush is
therefore atomic, and a snapshot only has to keep a reference to that object.
"""

from ast import literal_eval
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from typing import NamedTuple
from zlib import crc32

import msgspec

from ...messages.history import Record
from ...messages.meta import ALL_DATABASES, DEFAULT_SPACE
from ...messages.peer import Membership, Snapshot
from ...storage.mvcc.database import Database, DictDatabase, LongKeys
from ...storage.mvcc.keyspace import Keyspace
from ...storage.mvcc.keyspaces import Databases, Keyspaces, Verifier, flush
from ...storage.mvcc.table import SegmentLimit, Table
from ...storage.mvcc.tables import Layout, Tables
from ...storage.state import Frozen, is_superseded

TINY_LAYOUT = Layout(
    SegmentLimit(3, 600),
    inline_bytes=30,
    checkpoint_interval=3,
    batch=2,
    compacted_min=1,
    head_value_bytes=3,
    bulk_puts_min=2,
    compacted_bytes_min=200,
)
"""Storage limits so small that a few keys exercise all code that splits or merges data."""

CRC_CHARACTERS = 8
"""The length of the hexadecimal checksum at the start of a snapshot."""


class Durable(NamedTuple):
    """The part of a region's state that survives a crash."""

    snapshot: Snapshot
    meta: bytes
    installed: bool  # came from a snapshot, which the log may not reflect yet
    rows: Mapping[int, Mapping[bytes, bytes]]  # database number -> its rows

    def database(self, number: int) -> DictDatabase:
        """Return a copy of the stored rows of the simulated LMDB database with this number."""
        return DictDatabase(dict(self.rows.get(number, {})))


class StateDisk:
    """Holds one region's durable state across restarts."""

    def __init__(self, layout: Layout = TINY_LAYOUT) -> None:
        self.layout = layout
        position = Snapshot(0, 0, Membership())
        self.durable = Durable(position, meta=b"", installed=False, rows={})
        self.has_space = True  # not counting the emergency reserve

    def corrupt_value(self, key: bytes) -> bool:
        """Corrupt a key's value on the simulated disk, keeping its checksums valid.

        Return False if the key is not on disk.
        """
        database = self.durable.database(DEFAULT_SPACE.database)
        if not alter_value(database, self.layout, key):
            return False
        rows = {**self.durable.rows, DEFAULT_SPACE.database: database.rows}
        self.durable = self.durable._replace(rows=rows)
        return True

    def verify(self) -> None:
        """Raise CorruptRecord if any stored row is altered or missing."""
        Verifier(ALL_DATABASES, self.layout).step(self.durable.database, 2**62)

    def install(self, staged: Durable) -> None:
        """Replace the durable state with the received snapshot `staged`, if that is newer."""
        if self.durable.snapshot.last_included_index < staged.snapshot.last_included_index:
            self.durable = staged


class SimulatedStore:
    """An in-memory replacement for `StateStore`, the on-disk key-value storage.

    Data that has not been flushed is lost when the simulated node crashes.
    """

    def __init__(self, disk: StateDisk) -> None:
        self._disk = disk
        self._frozen: Frozen | None = None
        self.adopt()

    @property
    def layout(self) -> Layout:
        """The storage engine's size limits."""
        return self._disk.layout

    @property
    def last_included(self) -> Snapshot:
        """The Raft index, term and membership of the last entry in the flushed state."""
        return self._visible.snapshot

    @property
    def applied_index(self) -> int:
        """The index of the last log entry that the flushed state includes."""
        return self._visible.snapshot.last_included_index

    @property
    def installed(self) -> bool:
        """Whether the state on the simulated disk came from an installed snapshot, not a flush."""
        return self._visible.installed

    @property
    def memtable_bytes(self) -> int:
        """The estimated size of the next flush."""
        return self.keyspaces.memtable_bytes

    @property
    def memtable_keys(self) -> int:
        """The number of keys that the next flush writes."""
        return self.keyspaces.memtable_keys

    @property
    def data_bytes(self) -> int:
        """The size of the data. The simulation counts only data that has not been flushed yet."""
        return self.keyspaces.unflushed_bytes

    @property
    def is_flushing(self) -> bool:
        """Whether a flush is in progress, that is, memtables are frozen for writing to disk."""
        return self._frozen is not None

    def load(self) -> tuple[int, bytes]:
        """Return the applied index and the metadata of the durable state."""
        return self.applied_index, self._visible.meta

    def freeze(self, meta: bytes, snapshot: Snapshot, retention: Mapping[int, int]) -> None:
        """Set the current memtables aside for `flush` to write, and start empty ones.

        `meta`, `snapshot` and `retention` are kept with them, for use by that flush.
        """
        assert self._frozen is None, "the previous flush was not released"
        assert snapshot.last_included_index >= self.applied_index
        self._frozen = Frozen(self.keyspaces.freeze(), snapshot, retention, meta)

    def has_space(self, _: int = 1) -> bool:
        """Return whether the disk has free space besides that reserved for emergencies."""
        return self._disk.has_space

    def thaw(self) -> None:
        """Undo `freeze` after a failed flush, so that the next flush includes its changes."""
        if self._frozen is not None:
            self.keyspaces.thaw(self._frozen.changes)
            self._frozen = None

    def flush(self) -> None:
        """Write the memtables that `freeze` set aside to the simulated disk.

        Nothing is written if a newer snapshot has been installed in the meantime.
        """
        frozen, durable = self._frozen, self._disk.durable
        if frozen is None:
            return
        if is_superseded(frozen.snapshot, durable.snapshot, installed=durable.installed):
            return
        databases = {
            number: DictDatabase() if number in frozen.changes.emptied else durable.database(number)
            for number in frozen.retention
        }
        self.has_garbage = flush(
            databases.__getitem__, self._disk.layout, frozen.changes, frozen.retention, lambda: None
        )
        rows = {number: database.rows for number, database in databases.items()}
        self._disk.durable = Durable(frozen.snapshot, frozen.meta, installed=False, rows=rows)

    def frozen_keys(self, database: int) -> Iterable[bytes]:
        """Return the keys in `database` that the next `flush` will write or delete."""
        return self._frozen.changes.keys_of(database) if self._frozen else ()

    @contextmanager
    def read_flushed(self) -> Iterator[Databases]:
        """Open a view of the durable state, without the memtables."""
        yield self._disk.durable.database

    def release(self) -> None:
        """Free the frozen memtables once they have been flushed, and read their data from disk.

        Does nothing if the flush has not completed, or if a snapshot was installed in the meantime.
        """
        durable = self._disk.durable
        if self._frozen is None or durable.installed or durable.snapshot != self._frozen.snapshot:
            return
        self._visible, self._frozen = durable, None
        self.keyspaces.release(durable.database)

    def adopt(self) -> None:
        """Start reading from a newly installed snapshot, and discard all unflushed writes."""
        self._visible, self._frozen = self._disk.durable, None
        self.has_garbage = False
        self.keyspaces = Keyspaces(self._visible.database, self._disk.layout)

    def switch_to_copy(self) -> None:
        """Only reopen the state. A simulated disk has no free pages for a copy to omit."""
        self.reopen()

    def reopen(self) -> None:
        """Open the durable state again, and keep the memtables."""
        frozen = self._frozen.changes if self._frozen else None
        self.keyspaces.read_from(self._visible.database, frozen)


def alter_value(database: Database, layout: Layout, key: bytes) -> bool:
    """Corrupt a key's stored value but keep the checksums valid, to simulate a software bug.

    Returns False if the key does not exist.
    """
    tables = Tables(database, layout)
    head = tables.head(tables.live, key)
    if head is None:
        return False
    value = Keyspace(database, layout).get(key) or b""
    changed = msgspec.structs.replace(tables.version(head.position), value=value + b"?")
    versions = Table(LongKeys(database), b"v", layout.segment, set())
    versions.put([head.position], [msgspec.msgpack.encode(changed)])
    return True


def as_bytes(durable: Durable) -> bytes:
    """Serialize a state deterministically."""
    index, term, membership = durable.snapshot
    rows = [
        (database, sorted(contents.items())) for database, contents in sorted(durable.rows.items())
    ]
    body = repr(((index, term, tuple(membership)), durable.meta, rows)).encode()
    return b"%08x" % crc32(body) + body


def from_bytes(data: bytes, announced: Snapshot) -> Durable | None:
    """Deserialize a received snapshot.

    Returns None if the checksum is wrong, or if the snapshot's index, term or membership differs
    from `announced`.
    """
    body = data[CRC_CHARACTERS:]
    if data[:CRC_CHARACTERS] != b"%08x" % crc32(body):
        return None
    (index, term, membership), meta, rows = literal_eval(body.decode())
    snapshot = Snapshot(index, term, Membership(*membership))
    if snapshot != announced:
        return None
    databases = {database: dict(pairs) for database, pairs in rows}
    return Durable(snapshot, meta, installed=True, rows=databases)


def digest(meta: bytes, records: Iterable[Record | None]) -> int:
    """Return a checksum of a state machine's metadata and records, for comparing replicas."""
    checksum = crc32(meta)
    for record in records:
        checksum = crc32(repr(record).encode(), checksum)
    return checksum
