"""A region's keys: an LMDB environment plus memtables that are flushed in the background.

Two threads share a `StateStore` without a lock. The KVServer owns it. The StateWriter calls only
`flush`, which reads the frozen, immutable memtable and uses its own write transaction.
"""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import chain
from typing import NamedTuple

import lmdb

from ..messages.history import CorruptRecord
from ..messages.peer import Snapshot
from .errors import OutOfSpace
from .lmdb_env import RESERVE_BYTES, Disk
from .mvcc.keyspaces import Keyspaces, Unflushed
from .mvcc.memtable import Memtable
from .mvcc.rows import Row, flush_part, obsolete_rows, order_rows
from .saved import Slot, open_slots, read_header, write_header

CHUNK_KEYS_MAX = 1_000
"""The most keys per call into LMDB, so that no call blocks the KVServer for long."""

FIRST_CHUNK_KEYS, CHUNK_BYTES = 16, 16_777_216
"""A flush starts with a small chunk of keys and sizes later ones to about `CHUNK_BYTES`.

A thousand large values at once would use too much memory.
"""

COMPACTED_ROWS_MAX = 20_000
"""The most rows of compacted history that one flush deletes. Later flushes delete the rest."""

_FREED = b"freed"
"""A dummy key for `StateStore._reuse_freed_pages`."""


class Frozen(NamedTuple):
    """The input of one flush: all changes up to a log index, and the metadata at that index."""

    changes: Unflushed
    snapshot: Snapshot
    revision: int
    compacted: Mapping[int, int]  # by space: the oldest revision that can be read
    meta: bytes
    size: int = 0  # an estimate of the bytes that the flush writes


class LmdbRows:
    """Ordered read access to one LMDB database within one transaction."""

    def __init__(self, txn: "lmdb.Transaction[bytes]", database: "lmdb._Database") -> None:
        self._txn = txn
        self._database = database

    def get(self, key: bytes) -> bytes | None:
        """Return the key's value, or None."""
        return self._txn.get(key, db=self._database)

    def get_many(self, keys: Sequence[bytes]) -> dict[bytes, bytes]:
        """Return the values of the keys that exist, using one call into LMDB."""
        return dict(self._txn.cursor(self._database).getmulti(keys))

    def between(self, start: bytes, end: bytes, *, reverse: bool = False) -> Iterator[Row]:
        """Yield the rows in `[start, end)`, in ascending or descending order."""
        cursor = self._cursor_at(end if reverse else start, reverse=reverse)
        if cursor is None:
            return
        for row in cursor.iterprev() if reverse else cursor.iternext():
            if row[0] < start if reverse else row[0] >= end:
                return
            yield row

    def around(self, key: bytes, *, reverse: bool = False) -> Iterator[Row]:
        """Iterate over the rows from `key` on, plus one extra row to check for corruption.

        The extra row comes first. It is the last row below `key` or, with `reverse`, the first row
        at or above `key`.

        Raises:
            CorruptRecord: The database's keys are out of order around `key`.
        """
        cursor = self._txn.cursor(self._database)
        above = cursor.key() if cursor.set_range(key) else b""
        below = cursor.key() if (cursor.prev() if above else cursor.last()) else b""
        if below >= key or (above and above < key):
            raise CorruptRecord(f"a search for {key[1:]!r} found keys out of order")
        if above and (reverse or not below):
            cursor.set_range(above)
        return cursor.iterprev() if reverse else cursor.iternext()

    def keys(self, start: bytes, end: bytes, *, reverse: bool = False) -> Iterator[bytes]:
        """Like `between`, but yield only the keys, which avoids reading large values."""
        cursor = self._cursor_at(end if reverse else start, reverse=reverse)
        if cursor is None:
            return
        step = cursor.iterprev if reverse else cursor.iternext
        for key in step(keys=True, values=False):
            if key < start or key >= end:
                return
            yield key

    def _cursor_at(self, key: bytes, *, reverse: bool) -> "lmdb.Cursor[bytes] | None":
        """Return a cursor on the first row at or after `key`, or None if there is no such row.

        With `reverse`, the cursor is on the last row before `key` instead.
        """
        cursor = self._txn.cursor(self._database)
        has_row = cursor.set_range(key)
        if reverse:
            has_row = cursor.prev() if has_row else cursor.last()
        return cursor if has_row else None


class StateStore:
    """Stores the keys of one state machine in LMDB, with unflushed changes in memtables.

    The data on disk is always a complete state as of one log index.
    """

    def __init__(self, environment: lmdb.Environment, reserve_bytes: int = RESERVE_BYTES) -> None:
        self.disk = Disk(environment, reserve_bytes)
        self.slots = open_slots(self.disk)
        self.disk.track_databases(chain(*self.slots))
        self._reserve_bytes = reserve_bytes
        self._frozen: Frozen | None = None
        self._switch_to(environment.begin())
        self.keyspaces = Keyspaces(self._rows, self._saved.revision)

    @property
    def last_included(self) -> Snapshot:
        """The log position of the state on disk."""
        return self._saved.snapshot

    @property
    def applied_index(self) -> int:
        """The index of the last log entry that the state on disk includes."""
        return self._saved.snapshot.last_included_index

    @property
    def installed(self) -> bool:
        """Whether the state on disk was last written by installing a snapshot from the leader.

        The value is False if the last write was an ordinary memtable flush. Only an installed
        snapshot can be ahead of this node's Raft log.
        """
        return self._saved.installed

    @property
    def memtable_keys(self) -> int:
        """The number of keys that a flush would write."""
        return self.keyspaces.memtable_keys

    @property
    def memtable_bytes(self) -> int:
        """An estimate of the memory that the next flush needs, in bytes.

        The estimate covers the memtables and LMDB's buffers for the rewritten pages. A flush
        rewrites at most one leaf page per key.
        """
        rewritten = min(self.memtable_keys, self._leaf_pages)
        return self.keyspaces.memtable_bytes + rewritten * self._page_bytes

    @property
    def data_bytes(self) -> int:
        """The size of all keys and their history, on disk and in memory."""
        return self._data_pages * self._page_bytes + self.keyspaces.unflushed_bytes

    @property
    def is_flushing(self) -> bool:
        """Whether a memtable has been set aside for a flush and has not been dropped yet."""
        return self._frozen is not None

    def has_space(self, times: int = 1) -> bool:
        """Return whether the disk has enough free space to flush the memtables `times` times.

        The space that is reserved for emergencies does not count as free.
        """
        size = self.memtable_bytes + (self._frozen.size if self._frozen else 0)
        return self.disk.has_space(self._reserve_bytes + times * size)

    def load(self) -> tuple[int, bytes]:
        """Return the applied index of the state on disk, and the state machine's metadata."""
        return self.applied_index, self._saved.meta

    def freeze(
        self, meta: bytes, snapshot: Snapshot, revision: int, compacted: Mapping[int, int]
    ) -> None:
        """Set the current memtables aside for `flush` to write, and start new memtables.

        `snapshot` is the log position of the last change in the frozen memtables.
        """
        assert self._frozen is None, "the previous frozen memtable was not released"
        assert snapshot.last_included_index > self.applied_index
        size = self.memtable_bytes
        self._frozen = Frozen(self.keyspaces.freeze(), snapshot, revision, compacted, meta, size)

    def thaw(self) -> None:
        """Undo `freeze` after a flush failed because the disk was full.

        The frozen changes return to the active memtables, where later deletions and compactions can
        shrink them before the next flush.
        """
        if self._frozen is not None:
            self.keyspaces.thaw(self._frozen.changes)
            self._frozen = None

    def flush(self) -> None:
        """Write the frozen memtables to disk. This runs on a background thread.

        Nothing is written if a newer Raft snapshot has replaced the state since `freeze`.

        Raises:
            OutOfSpace: The disk is full. Nothing was written, and the flush may be retried.
        """
        # A flush may use the emergency disk space, because deletions free space only once they are
        # flushed.
        frozen = self._frozen
        if frozen is None:
            return  # a snapshot was adopted meanwhile
        with self.disk.transaction() as txn:
            saved = read_header(txn)
            if saved.snapshot.last_included_index < frozen.snapshot.last_included_index:
                self._write(txn, self.slots[saved.slot], frozen)
                written = saved._replace(
                    installed=False,
                    snapshot=frozen.snapshot,
                    revision=frozen.revision,
                    meta=frozen.meta,
                )
                write_header(txn, written)
        if not self.disk.has_space(2 * self._reserve_bytes):
            self._reuse_freed_pages()
        self.disk.preallocate(self._reserve_bytes // 2)
        self.disk.unmap_pages()

    def release(self) -> None:
        """Free the frozen memtables after a flush, so that reads get their keys from disk.

        Does nothing if the flush has not finished, or if a Raft snapshot has replaced the state.
        """
        if self._frozen is None:
            return
        newer = self.disk.environment.begin()
        saved = read_header(newer)
        # Only `adopt` may switch to an installed snapshot, because it also discards the memtables.
        # Switching here would show readers the old memtables on top of the new state.
        if saved.installed or saved.snapshot != self._frozen.snapshot:
            newer.abort()
            return
        self._read.abort()  # lets LMDB reuse the pages that only this transaction saw
        self._switch_to(newer)
        self._frozen = None
        self.keyspaces.release(self._rows, saved.revision)

    def adopt(self) -> None:
        """Start reading from a newly installed Raft snapshot, and discard all unflushed writes."""
        self._frozen = None
        self._read.abort()
        self._switch_to(self.disk.environment.begin())
        self.keyspaces = Keyspaces(self._rows, self._saved.revision)

    def close(self) -> None:
        """Close the store without flushing.

        After a restart, the unflushed changes are reapplied from the Raft log.
        """
        self._read.abort()

    def _reuse_freed_pages(self) -> None:
        """Commit a dummy write, so that the next flush can reuse recently freed pages.

        LMDB reuses freed pages only after one more commit. On a full disk, the next flush may need
        those pages.
        """
        with suppress(OutOfSpace), self.disk.transaction() as txn:
            txn.put(_FREED, b"")

    def _switch_to(self, newer: "lmdb.Transaction[bytes]") -> None:
        self._read = newer
        self._saved = read_header(newer)
        stats = [newer.stat(database) for database in self.slots[self._saved.slot]]
        self._leaf_pages = sum(stat["leaf_pages"] for stat in stats)
        self._data_pages = self._leaf_pages + sum(
            stat["branch_pages"] + stat["overflow_pages"] for stat in stats
        )
        self._page_bytes = stats[0]["psize"]

    def _rows(self, database: int) -> LmdbRows:
        return LmdbRows(self._read, self.slots[self._saved.slot][database])

    def _write(self, txn: "lmdb.Transaction[bytes]", slot: Slot, frozen: Frozen) -> None:
        for database in frozen.changes.emptied:
            txn.drop(slot[database], delete=False)
        for database, memtable in frozen.changes.memtables.items():
            if memtable.newest:
                compacted = frozen.compacted[database]
                self._write_keys(txn, slot[database], memtable, frozen.revision, compacted)
        remaining = COMPACTED_ROWS_MAX
        for database, compacted in frozen.compacted.items():
            rows = obsolete_rows(LmdbRows(txn, slot[database]), compacted, remaining)
            remaining -= len(rows)
            for key in rows:
                txn.delete(key, db=slot[database])

    def _write_keys(
        self,
        txn: "lmdb.Transaction[bytes]",
        database: "lmdb._Database",
        memtable: Memtable,
        revision: int,
        compacted: int,
    ) -> None:
        """Write a memtable's changes to an LMDB database.

        The keys are written in sorted order, which is faster in LMDB.
        """
        rows, cursor = LmdbRows(txn, database), txn.cursor(database)
        keys_max = FIRST_CHUNK_KEYS
        for part in memtable.parts(CHUNK_KEYS_MAX):
            while part:
                keys = part[:keys_max]
                del part[:keys_max]
                written, deleted, histories = flush_part(memtable, revision, compacted, rows, keys)
                for chunk in (written, histories):
                    consumed, added = cursor.putmulti(chunk)
                    assert consumed == added == len(chunk), "LMDB skipped a key"
                for key in deleted:
                    txn.delete(key, db=database)
                size = sum(len(value) for _, value in chain(written, histories))
                keys_max = min(CHUNK_KEYS_MAX, len(keys) * CHUNK_BYTES // (size + 1) + 1)
            self.disk.unmap_pages()  # otherwise the whole file would end up mapped
        for row in order_rows(memtable, revision, compacted):
            cursor.put(*row)
