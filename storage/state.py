"""Stores a region's keys in LMDB, with recent writes in memtables until they are flushed.

Two threads share a `StateStore` without a lock. The KVServer thread, which serves requests, owns
it. The background StateWriter thread calls only `flush` and `verify`. These are safe because they
use their own LMDB transactions, and read no memtable that can still change. The StateWriter waits
while the KVServer calls `switch_to_copy` or `reopen`.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from itertools import takewhile
from operator import gt
from typing import NamedTuple

import lmdb

from ..messages.meta import ALL_DATABASES
from ..messages.peer import Snapshot
from ..platforms.memory import trim_heap
from ..platforms.pages import can_check_pages
from .errors import OutOfSpace
from .lmdb_env import RESERVE_BYTES, Disk
from .mvcc.database import RawRow
from .mvcc.keyspaces import Databases, Keyspaces, Unflushed, Verifier, flush
from .mvcc.tables import Layout
from .page_cache import ColdDatabase, PageCache
from .saved import Slot, database_name, open_slots, read_header, read_slot, write_header

LAYOUT = Layout()

UNMAP_BYTES = 16_777_216
"""How many bytes a check for damaged rows reads before it unmaps the pages, to limit memory use."""

_FREED = b"freed"
"""The key of a dummy write, whose commit lets LMDB reuse recently freed pages."""


class Frozen(NamedTuple):
    """The data that one flush writes to disk, set aside so that new writes can continue.

    It holds the unflushed changes up to a log index, and the state machine's metadata at that
    index.
    """

    changes: Unflushed
    snapshot: Snapshot
    retention: Mapping[int, int]  # by database: the oldest revision that must stay readable
    meta: bytes
    size: int = 0  # an estimate of the bytes that the flush writes
    is_cold: bool = False  # the pages that it changes may not be in memory


class LmdbDatabase:
    """Implements `Database` for one LMDB database within one transaction."""

    is_cold = False

    def __init__(self, txn: lmdb.Transaction[bytes], database: lmdb._Database) -> None:
        self._txn = txn
        self._database = database
        self.get: Callable[[bytes], bytes | None] = partial(txn.get, db=database)

    def read_ahead(self, keys: Sequence[bytes]) -> None:
        pass

    def get_many(self, keys: Sequence[bytes]) -> dict[bytes, bytes]:
        return dict(self._txn.cursor(self._database).getmulti(keys))

    def between(self, start: bytes, end: bytes, *, reads_all: bool = False) -> Iterator[RawRow]:  # noqa: ARG002
        cursor = self._txn.cursor(self._database)
        if not cursor.set_range(start):
            return iter(())
        return takewhile(partial(gt, (end,)), cursor.iternext())  # no Python call per row

    def put_many(self, rows: Iterable[RawRow], *, are_ascending: bool = False) -> None:
        cursor = self._txn.cursor(self._database)
        is_append = False
        if are_ascending:
            # An append fills each page. Otherwise LMDB leaves room for one more row in every page,
            # which is a third of it if the rows have 1 kB.
            rows = list(rows)
            first_key, _ = rows[0]
            is_append = cursor.last() and cursor.key() < first_key
        consumed, added = cursor.putmulti(rows, append=is_append)
        assert consumed == added, "LMDB skipped a row"

    def delete_many(self, keys: Iterable[bytes]) -> list[bytes]:
        values = map(self._txn.cursor(self._database).pop, keys)
        return [value for value in values if value is not None]


def databases_of(txn: lmdb.Transaction[bytes], slot: Slot) -> Databases:
    """Return a function that maps a database number to that LMDB database, accessed via `txn`.

    `slot` maps the numbers to open LMDB database handles.
    """
    return lambda number: LmdbDatabase(txn, slot[number])


class StateStore:
    """Stores the keys of one state machine in LMDB.

    Changes are buffered in memory (in memtables) until they are flushed. The data on disk is always
    a complete state as of one log index.

    Attributes:
        buffer_bytes: An estimate of the memory that LMDB holds for this file. It keeps the page
            buffers of the largest flush until the file is closed.
    """

    layout = LAYOUT

    def __init__(
        self,
        environment: lmdb.Environment,
        reserve_bytes: int = RESERVE_BYTES,
        numbers: Sequence[int] = ALL_DATABASES,
    ) -> None:
        self.disk = Disk(environment, reserve_bytes)
        self._open_slots(numbers)
        self._is_system = numbers is ALL_DATABASES  # only that state holds back disk space
        self._frozen: Frozen | None = None
        self.has_garbage = False  # the last flush left compacted versions for the next to delete
        self.buffer_bytes = 0
        self._page_bytes = environment.stat()["psize"]
        self._cache: PageCache | None = None
        self._switch_to(environment.begin())
        self.keyspaces = Keyspaces(self._databases, LAYOUT)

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
        """Whether a memtable flush has started and its memtable has not been freed yet."""
        return self._frozen is not None

    @property
    def is_map_full(self) -> bool:
        """Whether the file may not grow enough for another flush, however large the disk is."""
        return not self._fits_map(self._needed_bytes(1))

    def has_space(self, times: int = 1) -> bool:
        """Return whether the free disk space is at least `times` times what a flush needs.

        The space that is reserved for emergencies does not count as free, and neither does half as
        much again, for the history that a full region keeps for scans. A file that has filled its
        map has no space either.
        """
        needed_bytes = self._needed_bytes(times)
        return self._fits_map(needed_bytes) and self.disk.has_space(needed_bytes)

    def _needed_bytes(self, flushes: int) -> int:
        size = self.memtable_bytes + (self._frozen.size if self._frozen else 0)
        return self.disk.reserve_bytes * 3 // 2 + flushes * size

    def _fits_map(self, size: int) -> bool:
        return self._data_pages * self._page_bytes + size <= self.disk.map_bytes

    def load(self) -> tuple[int, bytes]:
        """Return the applied index of the state on disk, and the state machine's metadata."""
        return self.applied_index, self._saved.meta

    def freeze(self, meta: bytes, snapshot: Snapshot, retention: Mapping[int, int]) -> None:
        """Set the current memtables aside for `flush` to write, and start new memtables.

        `snapshot` and `meta` are the Raft log position and the state machine's metadata to store
        with them. `retention` maps each database to the oldest revision that must stay readable.
        """
        assert self._frozen is None, "the previous frozen memtable was not released"
        assert snapshot.last_included_index >= self.applied_index
        size = self.memtable_bytes
        is_cold = self._cache is not None
        self._frozen = Frozen(self.keyspaces.freeze(), snapshot, retention, meta, size, is_cold)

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
        self.buffer_bytes = max(self.buffer_bytes, frozen.size)
        with self.disk.transaction() as txn:
            saved = read_header(txn)
            if not is_superseded(frozen.snapshot, saved.snapshot, installed=saved.installed):
                slot = self.slots[saved.slot]
                for database in frozen.changes.emptied:
                    txn.drop(slot[database], delete=False)
                # Without unmapping pages along the way, the whole file would end up mapped.
                self.has_garbage = flush(
                    self._open_databases(txn, saved.slot, PageCache() if frozen.is_cold else None),
                    LAYOUT,
                    frozen.changes,
                    frozen.retention,
                    self.disk.unmap_pages_if_due,
                )
                written = saved._replace(
                    installed=False, snapshot=frozen.snapshot, meta=frozen.meta
                )
                write_header(txn, written)
        if not self.disk.has_space(2 * self.disk.reserve_bytes):
            self._reuse_freed_pages()
        self._preallocate()
        self.disk.unmap_pages()
        if frozen.is_cold:
            trim_heap()  # the page cache needs the memory that earlier memtables have left unused

    def frozen_keys(self, database: int) -> Iterable[bytes]:
        """Return the keys in `database` that the next memtable flush will write or delete.

        This runs on a background thread.
        """
        frozen = self._frozen
        return frozen.changes.keys_of(database) if frozen else ()

    @contextmanager
    def read_flushed(self) -> Iterator[Databases]:
        """Open a view of the state on disk, without the memtables, for a background thread."""
        with self.disk.begin_read() as txn:
            yield self._open_databases(txn, read_slot(txn), PageCache())
        self.disk.unmap_pages_if_due()

    def new_verifier(self) -> Verifier:
        """Start checking all stored rows for damage. Call `verify` repeatedly to continue."""
        return Verifier(self.slots[0], LAYOUT)

    def verify(self, verifier: Verifier, size: int) -> None:
        """Check about `size` more bytes of the stored rows for damage, on a background thread.

        `verifier` remembers where the previous call stopped.

        Raises:
            CorruptRecord: Rows are missing, extra or altered.
            Damaged: The database's header is damaged.
        """
        checked_before = verifier.checked_bytes
        with self.disk.begin_read() as txn:
            slot = read_slot(txn) if checked_before else read_header(txn).slot
            verifier.step(databases_of(txn, self.slots[slot]), size)
        has_mapped_much = verifier.checked_bytes // UNMAP_BYTES > checked_before // UNMAP_BYTES
        if has_mapped_much or verifier.is_done:
            self.disk.unmap_pages()

    def release(self) -> None:
        """Free the memtables that a flush has written, and read their keys from disk from now on.

        Does nothing if the flush has not finished, or if a Raft snapshot has been installed
        meanwhile.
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
        self.keyspaces.release(self._databases)

    def adopt(self) -> None:
        """Start reading from the Raft snapshot that was just installed on disk.

        The memtables are discarded, because they hold changes from before the snapshot.
        """
        self._frozen, self.has_garbage = None, False
        self._read.abort()
        self._switch_to(self.disk.environment.begin())
        self.keyspaces = Keyspaces(self._databases, LAYOUT)

    def switch_to_copy(self) -> None:
        """Replace the file with the copy from `Disk.write_copy`. The memtables are kept.

        Every completed flush must have been released, and an installed snapshot adopted.
        """
        self._read.abort()
        self.disk.switch_to_copy()
        self._on_reopened()

    def reopen(self) -> None:
        """Like `switch_to_copy`, but keep the file. This only frees `buffer_bytes` of memory."""
        self._read.abort()
        self.disk.reopen()
        self._on_reopened()

    def _on_reopened(self) -> None:
        saved = self._saved
        self.buffer_bytes = 0
        self._open_slots(list(self.slots[0]))
        self._switch_to(self.disk.environment.begin())
        assert self._saved == saved, "the file is not the state that the memtables are based on"
        self.keyspaces.read_from(self._databases, self._frozen.changes if self._frozen else None)
        self._preallocate()

    def read_through(self, cache: PageCache | None) -> None:
        """Let `cache` check the pages of lookups. With None, lookups go straight to LMDB."""
        if cache is not self._cache:
            self._cache = cache
            self._databases = self._open_databases(self._read, self._saved.slot, cache)
            frozen = self._frozen.changes if self._frozen else None
            self.keyspaces.read_from(self._databases, frozen)

    def close(self) -> None:
        """Close the store without flushing.

        After a restart, the unflushed changes are reapplied from the Raft log.
        """
        self._read.abort()

    def _open_slots(self, numbers: Sequence[int]) -> None:
        self.slots = open_slots(self.disk, numbers)
        self.disk.track_databases(each for slot in self.slots for each in slot.values())

    def _preallocate(self) -> None:
        self.disk.preallocate(self.disk.reserve_bytes // 2 if self._is_system else 0)

    def _reuse_freed_pages(self) -> None:
        """Commit a dummy write, so that the next flush can reuse recently freed pages.

        LMDB reuses freed pages only after one more commit. On a full disk, the next flush may need
        those pages.
        """
        with suppress(OutOfSpace), self.disk.transaction() as txn:
            txn.put(_FREED, b"")

    def _switch_to(self, newer: lmdb.Transaction[bytes]) -> None:
        self._read = newer
        self._saved = read_header(newer)
        self._leaf_pages = self._data_pages = 0
        for stat in map(newer.stat, self.slots[self._saved.slot].values()):
            self._leaf_pages += stat["leaf_pages"]
            self._data_pages += stat["leaf_pages"] + stat["branch_pages"] + stat["overflow_pages"]
        self._databases = self._open_databases(newer, self._saved.slot, self._cache)

    def _open_databases(
        self, txn: lmdb.Transaction[bytes], slot: int, cache: PageCache | None
    ) -> Databases:
        databases = databases_of(txn, self.slots[slot])
        if cache is None or not self.disk.has_known_layout or not can_check_pages():
            return databases

        def open_cold(number: int) -> ColdDatabase:
            finder = self.disk.page_finder(database_name(slot, number))
            return ColdDatabase(databases(number), finder, cache)

        return open_cold


def is_superseded(frozen: Snapshot, saved: Snapshot, *, installed: bool) -> bool:
    """Return whether to skip a flush because the state on disk is newer.

    Args:
        frozen: The log position of the data to flush.
        saved: The log position of the state on disk.
        installed: Whether the state on disk came from a leader's snapshot. If so, a flush at the
            same position is skipped too, because it would erase this flag. A restarting node needs
            the flag to accept a state that is ahead of its log.
    """
    return saved.last_included_index + installed > frozen.last_included_index
