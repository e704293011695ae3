"""The state on disk and in memory: its keys, flushed in the background in one transaction.

Two threads share the store without a lock. The KVServer owns it; the StateWriter calls flush(),
which reads the frozen memtable, which no thread changes, and uses a write transaction of its own.
"""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import chain
from typing import NamedTuple

import lmdb

from ..messages.history import CorruptRecord
from ..messages.peer import Snapshot
from .environment import RESERVE_BYTES, Disk, OutOfSpace
from .mvcc.keyspaces import Keyspaces, Unflushed
from .mvcc.memtable import Memtable
from .mvcc.rows import Row, flushed, forgotten, order_rows
from .saved import Slot, open_slots, read_saved, write_saved

CHUNK_KEYS_MAX = 1_000
"""No call into LMDB handles more, so that none holds up the owner's thread for long."""

FIRST_CHUNK_KEYS, CHUNK_BYTES = 16, 16_777_216
"""A flush begins with a small chunk of keys, and sizes each further one to about CHUNK_BYTES:
a thousand long values would fill the memory."""

FORGOTTEN_MAX = 20_000
"""Rows of compacted history that one flush deletes; the next ones go on."""

_FREED = b"freed"
"""A key without a meaning: see StateStore._reuse_freed_pages."""


class Frozen(NamedTuple):
    """What one flush writes: the changes up to an index of the log, and the metadata there."""

    changes: Unflushed
    snapshot: Snapshot
    revision: int
    compacted: Mapping[int, int]  # by Space.place: the oldest revision that can be read
    meta: bytes
    size: int = 0  # about how many bytes the flush writes


class LmdbRows:
    """One database in one transaction, as storage/mvcc/rows.py wants it."""

    def __init__(self, txn: "lmdb.Transaction[bytes]", database: "lmdb._Database") -> None:
        self._txn = txn
        self._database = database

    def get(self, key: bytes) -> bytes | None:
        """The value, None where there is none."""
        return self._txn.get(key, db=self._database)

    def get_many(self, keys: Sequence[bytes]) -> dict[bytes, bytes]:
        """The values of those keys that exist, in one call into LMDB."""
        return dict(self._txn.cursor(self._database).getmulti(keys))

    def between(self, first: bytes, last: bytes, *, reverse: bool = False) -> Iterator[Row]:
        """Rows from first up to last, without it, in order or backward."""
        cursor = self._cursor_at(last if reverse else first, reverse=reverse)
        if cursor is None:
            return
        for row in cursor.iterprev() if reverse else cursor.iternext():
            if row[0] < first if reverse else row[0] >= last:
                return
            yield row

    def around(self, place: bytes, *, reverse: bool = False) -> Iterator[Row]:
        """Yield rows from the last one below `place`; backward, from the first one not below it.

        RecordDamaged if these two rows are not on either side of `place`.
        """
        cursor = self._txn.cursor(self._database)
        above = cursor.key() if cursor.set_range(place) else b""
        below = cursor.key() if (cursor.prev() if above else cursor.last()) else b""
        if below >= place or (above and above < place):
            raise CorruptRecord(f"a search for {place[1:]!r} ends elsewhere in the order")
        if above and (reverse or not below):
            cursor.set_range(above)
        return cursor.iterprev() if reverse else cursor.iternext()

    def keys(self, first: bytes, last: bytes, *, reverse: bool = False) -> Iterator[bytes]:
        """Like between(), but yield only the keys: the values may be long."""
        cursor = self._cursor_at(last if reverse else first, reverse=reverse)
        if cursor is None:
            return
        step = cursor.iterprev if reverse else cursor.iternext
        for key in step(keys=True, values=False):
            if key < first or key >= last:
                return
            yield key

    def _cursor_at(self, place: bytes, *, reverse: bool) -> "lmdb.Cursor[bytes] | None":
        """At the first row from there on, or the last one before; None where there is none."""
        cursor = self._txn.cursor(self._database)
        is_there = cursor.set_range(place)
        if reverse:
            is_there = cursor.prev() if is_there else cursor.last()
        return cursor if is_there else None


class StateStore:
    """The keys of one state machine; the disk always holds the whole state at one applied index."""

    def __init__(self, environment: lmdb.Environment, reserve_bytes: int = RESERVE_BYTES) -> None:
        self.disk = Disk(environment, reserve_bytes)
        self.slots = open_slots(self.disk)
        self.disk.databases = tuple(chain(*self.slots))
        self._reserve_bytes = reserve_bytes
        self._frozen: Frozen | None = None
        self._see(environment.begin())
        self.keyspaces = Keyspaces(self._rows, self._saved.revision)

    @property
    def last_included(self) -> Snapshot:
        """Where in the log the state on disk stands."""
        return self._saved.snapshot

    @property
    def applied_index(self) -> int:
        """Everything up to here is on disk; a restart applies the later entries again."""
        return self._saved.snapshot.last_included_index

    @property
    def installed(self) -> bool:
        """Whether the state on disk came as a snapshot, and nothing was flushed since."""
        return self._saved.installed

    @property
    def memtable_keys(self) -> int:
        """How many keys a flush would write."""
        return self.keyspaces.memtable_keys

    @property
    def memtable_bytes(self) -> int:
        """About how much memory a flush takes: the changes, and the pages that it rewrites.

        It rewrites at most one leaf page for each key, and LMDB keeps their memory afterwards.
        """
        rewritten = min(self.memtable_keys, self._leaf_pages)
        return self.keyspaces.memtable_bytes + rewritten * self._page_bytes

    @property
    def is_flushing(self) -> bool:
        """Whether a frozen memtable is waiting for flush() or release()."""
        return self._frozen is not None

    def has_room(self, times: int = 1) -> bool:
        """Whether the disk has room for `times` the unflushed changes, and for the reserve."""
        size = self.memtable_bytes + (self._frozen.size if self._frozen else 0)
        return self.disk.has_room(self._reserve_bytes + times * size)

    def load(self) -> tuple[int, bytes]:
        """The applied index of the state on disk, and the state machine's metadata there."""
        return self.applied_index, self._saved.meta

    def freeze(
        self, meta: bytes, snapshot: Snapshot, revision: int, compacted: Mapping[int, int]
    ) -> None:
        """Freeze the changes up to `snapshot` for flush(); later ones go into new memtables."""
        assert self._frozen is None, "the last one is not released"
        assert snapshot.last_included_index > self.applied_index
        size = self.memtable_bytes
        self._frozen = Frozen(self.keyspaces.freeze(), snapshot, revision, compacted, meta, size)

    def thaw(self) -> None:
        """Unfreeze the changes after a flush found the disk full; the next flush includes them.

        It may need less room: values were deleted, or their history is compacted by now.
        """
        if self._frozen is not None:
            self.keyspaces.thaw(self._frozen.changes)
            self._frozen = None

    def flush(self) -> None:
        """Make what is frozen durable; for a thread in the background.

        OutOfSpace: nothing is written, and flush() may be called again. It uses the reserve, as
        deletions make room only when they are flushed. A snapshot that was installed meanwhile is
        later than what is frozen, and stays.
        """
        frozen = self._frozen
        if frozen is None:
            return  # a snapshot was adopted meanwhile
        with self.disk.transaction() as txn:
            saved = read_saved(txn)
            if saved.snapshot.last_included_index < frozen.snapshot.last_included_index:
                self._write(txn, self.slots[saved.slot], frozen)
                written = saved._replace(
                    installed=False,
                    snapshot=frozen.snapshot,
                    revision=frozen.revision,
                    meta=frozen.meta,
                )
                write_saved(txn, written)
        if not self.disk.has_room(2 * self._reserve_bytes):
            self._reuse_freed_pages()
        self.disk.grow_ahead(self._reserve_bytes // 2)
        self.disk.let_pages_go()

    def release(self) -> None:
        """Drop the frozen memtable after its flush, and read its keys from the disk.

        Before the flush is durable, a call changes nothing. A snapshot that was installed
        meanwhile stays out of sight until adopt(): no reader may see a mixture of two states.
        """
        if self._frozen is None:
            return
        newer = self.disk.environment.begin()
        saved = read_saved(newer)
        if saved.installed or saved.snapshot != self._frozen.snapshot:
            newer.abort()
            return
        self._read.abort()  # pages that only the older one saw can be used again (O2)
        self._see(newer)
        self._frozen = None
        self.keyspaces.release(self._rows, saved.revision)

    def adopt(self) -> None:
        """Switch to the installed snapshot, and discard the memtables."""
        self._frozen = None
        self._read.abort()
        self._see(self.disk.environment.begin())
        self.keyspaces = Keyspaces(self._rows, self._saved.revision)

    def close(self) -> None:
        """Forget what is in memory; the log has it."""
        self._read.abort()

    def _reuse_freed_pages(self) -> None:
        """Write next to nothing: LMDB does not reuse pages in the transaction after they are freed.

        On a full disk the next flush may need them.
        """
        with suppress(OutOfSpace), self.disk.transaction() as txn:
            txn.put(_FREED, b"")

    def _see(self, newer: "lmdb.Transaction[bytes]") -> None:
        """Read in this transaction from now on."""
        self._read = newer
        self._saved = read_saved(newer)
        found = [newer.stat(database) for database in self.slots[self._saved.slot]]
        self._leaf_pages = sum(one["leaf_pages"] for one in found)
        self._page_bytes = found[0]["psize"]

    def _rows(self, place: int) -> LmdbRows:
        """The rows of one space, in the current read transaction."""
        return LmdbRows(self._read, self.slots[self._saved.slot][place])

    def _write(self, txn: "lmdb.Transaction[bytes]", slot: Slot, frozen: Frozen) -> None:
        for place in frozen.changes.emptied:
            txn.drop(slot[place], delete=False)
        for place, memtable in frozen.changes.memtables.items():
            if memtable.newest:
                compacted = frozen.compacted[place]
                self._write_keys(txn, slot[place], memtable, frozen.revision, compacted)
        rest = FORGOTTEN_MAX
        for place, compacted in frozen.compacted.items():
            rows = forgotten(LmdbRows(txn, slot[place]), compacted, rest)
            rest -= len(rows)
            for key in rows:
                txn.delete(key, db=slot[place])

    def _write_keys(
        self,
        txn: "lmdb.Transaction[bytes]",
        database: "lmdb._Database",
        memtable: Memtable,
        revision: int,
        compacted: int,
    ) -> None:
        """Write the keys in order: LMDB searches its current page first, which is faster."""
        rows, cursor = LmdbRows(txn, database), txn.cursor(database)
        keys_max = FIRST_CHUNK_KEYS
        for part in memtable.parts(CHUNK_KEYS_MAX):
            while part:
                keys = part[:keys_max]
                del part[:keys_max]
                written, deleted, histories = flushed(memtable, revision, compacted, rows, keys)
                for chunk in (written, histories):
                    consumed, added = cursor.putmulti(chunk)
                    assert consumed == added == len(chunk), "LMDB skipped a key"
                for key in deleted:
                    txn.delete(key, db=database)
                size = sum(len(value) for _, value in chain(written, histories))
                keys_max = min(CHUNK_KEYS_MAX, len(keys) * CHUNK_BYTES // (size + 1) + 1)
            self.disk.let_pages_go()  # else all of the file would be mapped at the end
        for row in order_rows(memtable, revision, compacted):
            cursor.put(*row)
