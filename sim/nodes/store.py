"""A region's simulated state store: the production keyspaces over dicts instead of LMDB.

The durable state is one immutable value. So a flush is atomic, and an open snapshot is simply a
reference to an older value.
"""

from ast import literal_eval
from bisect import bisect_left
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple
from zlib import crc32

from ...messages.history import Record, decode_record, encode_record
from ...messages.meta import DEFAULT_SPACE
from ...messages.peer import Membership, Snapshot
from ...storage.mvcc.keyspaces import Keyspaces
from ...storage.mvcc.rows import RECORD, Row, flush_part, obsolete_rows, order_rows
from ...storage.state import Frozen

PART_KEYS = 2
"""The number of keys in each part of a flush. It is tiny so that flushes have several parts."""

OBSOLETE_ROWS_MAX = 3
"""The maximum number of compacted history rows that one flush deletes."""

CRC_CHARACTERS = 8
"""The length of the hexadecimal checksum at the start of a snapshot."""


class Durable(NamedTuple):
    """The part of a region's state that survives a crash."""

    snapshot: Snapshot
    revision: int
    meta: bytes
    installed: bool  # came from a snapshot, which the log may not reflect yet
    rows: Mapping[int, Mapping[bytes, bytes]]  # database number -> its rows

    def database_rows(self, database: int) -> "DictRows":
        """Return the rows of one database."""
        return DictRows(self.rows.get(database, {}))


class DictRows:
    """Implements `Rows` over an immutable dict."""

    def __init__(self, rows: Mapping[bytes, bytes]) -> None:
        self._rows = rows
        self._keys = sorted(rows)

    def get(self, key: bytes) -> bytes | None:
        """Return the value, or None if the key does not exist."""
        return self._rows.get(key)

    def get_many(self, keys: Sequence[bytes]) -> dict[bytes, bytes]:
        """Return the values of the keys that exist."""
        return {key: self._rows[key] for key in keys if key in self._rows}

    def between(self, start: bytes, end: bytes, *, reverse: bool = False) -> Iterator[Row]:
        """Iterate over the rows in `[start, end)`."""
        keys = self._keys[bisect_left(self._keys, start) : bisect_left(self._keys, end)]
        return ((key, self._rows[key]) for key in (reversed(keys) if reverse else keys))

    def around(self, start: bytes, *, reverse: bool = False) -> Iterator[Row]:
        """Iterate over the rows from `start` on, plus one extra row to check for corruption.

        The extra row comes first. It is the last row below `start` or, with `reverse`, the first
        row at or above `start`.
        """
        index = bisect_left(self._keys, start)
        keys = reversed(self._keys[: index + 1]) if reverse else self._keys[max(0, index - 1) :]
        return ((key, self._rows[key]) for key in keys)

    def keys(self, start: bytes, end: bytes, *, reverse: bool = False) -> Iterator[bytes]:
        """Iterate over the keys in `[start, end)`."""
        return (key for key, _ in self.between(start, end, reverse=reverse))


class StateDisk:
    """Holds one region's durable state across restarts."""

    def __init__(self) -> None:
        position = Snapshot(0, 0, Membership())
        self.durable = Durable(position, revision=0, meta=b"", installed=False, rows={})
        self.has_space = True  # not counting the emergency reserve

    def corrupt_value(self, key: bytes) -> None:
        """Change a stored value, and give it a valid checksum."""
        database = self.durable.rows[DEFAULT_SPACE.database]
        raw = database[RECORD + key]
        record = decode_record(key, raw)
        changed = encode_record(key, record._replace(value=record.value + b"?"))
        rows = {**self.durable.rows, DEFAULT_SPACE.database: {**database, RECORD + key: changed}}
        self.durable = self.durable._replace(rows=rows)

    def install(self, staged: Durable) -> None:
        """Replace the state with a fully received snapshot, if the snapshot is newer."""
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
    def last_included(self) -> Snapshot:
        """The Raft index, term and membership of the last entry in the flushed state."""
        return self._visible.snapshot

    @property
    def applied_index(self) -> int:
        """The index of the last log entry that the flushed state includes."""
        return self._visible.snapshot.last_included_index

    @property
    def installed(self) -> bool:
        """Whether the last change to the simulated disk was a snapshot installation.

        It becomes False again with the next regular flush.
        """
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
        """Whether a flush is in progress, from the call to `freeze` until its cleanup."""
        return self._frozen is not None

    def load(self) -> tuple[int, bytes]:
        """Return the applied index and the metadata of the durable state."""
        return self.applied_index, self._visible.meta

    def freeze(
        self, meta: bytes, snapshot: Snapshot, revision: int, compacted: Mapping[int, int]
    ) -> None:
        """Set the memtables aside for `flush`, and start new ones."""
        assert self._frozen is None, "the previous flush was not released"
        assert snapshot.last_included_index > self.applied_index
        self._frozen = Frozen(self.keyspaces.freeze(), snapshot, revision, compacted, meta)

    def has_space(self, _: int = 1) -> bool:
        """Return whether the disk has free space besides that reserved for emergencies."""
        return self._disk.has_space

    def thaw(self) -> None:
        """Undo `freeze` after a failed flush: merge the frozen memtables into the live ones."""
        if self._frozen is not None:
            self.keyspaces.thaw(self._frozen.changes)
            self._frozen = None

    def flush(self) -> None:
        """Make the frozen memtables durable, unless a newer snapshot was installed meanwhile."""
        frozen, durable = self._frozen, self._disk.durable
        if frozen is None:
            return
        if durable.snapshot.last_included_index < frozen.snapshot.last_included_index:
            rows = {
                database: _rows_after_flush(durable, frozen, database)
                for database in frozen.compacted
            }
            self._disk.durable = Durable(
                frozen.snapshot, frozen.revision, frozen.meta, installed=False, rows=rows
            )

    def release(self) -> None:
        """Free the frozen memtables after a flush, unless a snapshot has replaced the state."""
        durable = self._disk.durable
        if self._frozen is None or durable.installed or durable.snapshot != self._frozen.snapshot:
            return
        self._visible, self._frozen = durable, None
        self.keyspaces.release(durable.database_rows, durable.revision)

    def adopt(self) -> None:
        """Start reading from a newly installed snapshot, and discard all unflushed writes."""
        self._visible, self._frozen = self._disk.durable, None
        self.keyspaces = Keyspaces(self._visible.database_rows, self._visible.revision)


def _rows_after_flush(durable: Durable, frozen: Frozen, database: int) -> dict[bytes, bytes]:
    """Return the rows of one database after a flush."""
    emptied, memtables = frozen.changes
    rows = {} if database in emptied else dict(durable.rows.get(database, {}))
    compacted, before = frozen.compacted[database], DictRows(dict(rows))
    if database in memtables:
        memtable = memtables[database]
        for part in memtable.parts(PART_KEYS):
            written, deleted, histories = flush_part(
                memtable, frozen.revision, compacted, before, part
            )
            rows.update((*written, *histories))
            for key in deleted:
                del rows[key]
        rows.update(order_rows(memtable, frozen.revision, compacted))
    for key in obsolete_rows(DictRows(rows), compacted, OBSOLETE_ROWS_MAX):
        del rows[key]
    return rows


def as_bytes(durable: Durable) -> bytes:
    """Serialize a state deterministically."""
    index, term, membership = durable.snapshot
    rows = [
        (database, sorted(contents.items())) for database, contents in sorted(durable.rows.items())
    ]
    body = repr(((index, term, tuple(membership)), durable.revision, durable.meta, rows)).encode()
    return b"%08x" % crc32(body) + body


def from_bytes(data: bytes, announced: Snapshot) -> Durable | None:
    """Deserialize a received snapshot.

    Returns None if the checksum is wrong, or if the snapshot's index, term or membership differs
    from `announced`.
    """
    body = data[CRC_CHARACTERS:]
    if data[:CRC_CHARACTERS] != b"%08x" % crc32(body):
        return None
    (index, term, membership), revision, meta, rows = literal_eval(body.decode())
    snapshot = Snapshot(index, term, Membership(*membership))
    if snapshot != announced:
        return None
    databases = {database: dict(pairs) for database, pairs in rows}
    return Durable(snapshot, revision, meta, installed=True, rows=databases)


def digest(meta: bytes, records: Iterable[Record | None]) -> int:
    """Return a checksum of a state machine's metadata and records, for comparing replicas."""
    checksum = crc32(meta)
    for record in records:
        checksum = crc32(repr(record).encode(), checksum)
    return checksum
