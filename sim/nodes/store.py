"""A node's simulated state: the real keyspace over a dict, where storage/state.py has LMDB.

The durable state is one value that is replaced as a whole, so a flush happens or does not, and a
snapshot that is being read is simply an older value that somebody still holds.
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
"""Of a flush at a time; real ones take a thousand."""

FORGOTTEN_ROWS = 3
"""That a flush deletes of compacted history."""

CRC_CHARACTERS = 8
"""In front of a snapshot's bytes, in hexadecimal."""


class Durable(NamedTuple):
    """What a crash keeps of a state."""

    snapshot: Snapshot
    revision: int
    meta: bytes
    installed: bool  # by a snapshot, so that the log may not have heard of it yet
    rows: Mapping[int, Mapping[bytes, bytes]]  # by the places of spaces

    def at(self, place: int) -> "DictRows":
        """What lies at a place."""
        return DictRows(self.rows.get(place, {}))


class DictRows:
    """An ordered database that never changes, as storage/mvcc/rows.py wants it."""

    def __init__(self, rows: Mapping[bytes, bytes]) -> None:
        self._rows = rows
        self._keys = sorted(rows)

    def get(self, key: bytes) -> bytes | None:
        """The value, None where there is none."""
        return self._rows.get(key)

    def get_many(self, keys: Sequence[bytes]) -> dict[bytes, bytes]:
        """Those that are there."""
        return {key: self._rows[key] for key in keys if key in self._rows}

    def between(self, first: bytes, last: bytes, *, reverse: bool = False) -> Iterator[Row]:
        """Rows from first up to last, without it, in order or backward."""
        keys = self._keys[bisect_left(self._keys, first) : bisect_left(self._keys, last)]
        return ((key, self._rows[key]) for key in (reversed(keys) if reverse else keys))

    def around(self, place: bytes, *, reverse: bool = False) -> Iterator[Row]:
        """All rows from the one before a place on; backward from the one at it, or behind it."""
        at = bisect_left(self._keys, place)
        keys = reversed(self._keys[: at + 1]) if reverse else self._keys[max(0, at - 1) :]
        return ((key, self._rows[key]) for key in keys)

    def keys(self, first: bytes, last: bytes, *, reverse: bool = False) -> Iterator[bytes]:
        """The same without their values."""
        return (key for key, _ in self.between(first, last, reverse=reverse))


class StateDisk:
    """The environment of a node's state."""

    def __init__(self) -> None:
        place = Snapshot(0, 0, Membership())
        self.durable = Durable(place, revision=0, meta=b"", installed=False, rows={})
        self.has_space = True  # for more than the reserve

    def change_value(self, key: bytes) -> None:
        """Return another value from now on, in a way that its checksum does not show."""
        home = self.durable.rows[DEFAULT_SPACE.database]
        raw = home[RECORD + key]
        record = decode_record(key, raw)
        changed = encode_record(key, record._replace(value=record.value + b"?"))
        rows = {**self.durable.rows, DEFAULT_SPACE.database: {**home, RECORD + key: changed}}
        self.durable = self.durable._replace(rows=rows)

    def install(self, later: Durable) -> None:
        """Let a staged state be the state, if it is later than the one that is here."""
        if self.durable.snapshot.last_included_index < later.snapshot.last_included_index:
            self.durable = later


class SimulatedStore:
    """The state of one life of a node; only what was flushed outlives it."""

    def __init__(self, disk: StateDisk) -> None:
        self._disk = disk
        self._frozen: Frozen | None = None
        self.adopt()

    @property
    def last_included(self) -> Snapshot:
        """Where in the log the state stands that reads fall through to."""
        return self._seen.snapshot

    @property
    def applied_index(self) -> int:
        """Everything up to here is durable, as far as this life has noticed."""
        return self._seen.snapshot.last_included_index

    @property
    def installed(self) -> bool:
        """Whether the durable state came as a snapshot, and nothing was flushed since."""
        return self._seen.installed

    @property
    def memtable_bytes(self) -> int:
        """What a flush would write."""
        return self.keyspaces.memtable_bytes

    @property
    def memtable_keys(self) -> int:
        """How many keys a flush would write."""
        return self.keyspaces.memtable_keys

    @property
    def data_bytes(self) -> int:
        """The size of the unflushed keys; the simulated disk is not measured."""
        return self.keyspaces.unflushed_bytes

    @property
    def is_flushing(self) -> bool:
        """Whether a frozen memtable is waiting for flush() or release()."""
        return self._frozen is not None

    def load(self) -> tuple[int, bytes]:
        """Where the durable state stands, and the meta that was frozen there."""
        return self.applied_index, self._seen.meta

    def freeze(
        self, meta: bytes, snapshot: Snapshot, revision: int, compacted: Mapping[int, int]
    ) -> None:
        """Hand over to flush() what was put up to snapshot; puts go on into empty memtables."""
        assert self._frozen is None, "the last one is not released"
        assert snapshot.last_included_index > self.applied_index
        self._frozen = Frozen(self.keyspaces.freeze(), snapshot, revision, compacted, meta)

    def has_space(self, _: int = 1) -> bool:
        """Whether the disk takes what is in memory, and has some space left then."""
        return self._disk.has_space

    def thaw(self) -> None:
        """Unfreeze the memtable after its flush found no room."""
        if self._frozen is not None:
            self.keyspaces.thaw(self._frozen.changes)
            self._frozen = None

    def flush(self) -> None:
        """Make what is frozen durable, unless a snapshot that was installed meanwhile is later."""
        frozen, durable = self._frozen, self._disk.durable
        if frozen is None:
            return
        if durable.snapshot.last_included_index < frozen.snapshot.last_included_index:
            rows = {place: _written(durable, frozen, place) for place in frozen.compacted}
            self._disk.durable = Durable(
                frozen.snapshot, frozen.revision, frozen.meta, installed=False, rows=rows
            )

    def release(self) -> None:
        """Forget in memory what flush() has made durable; an installed snapshot waits for adopt."""
        durable = self._disk.durable
        if self._frozen is None or durable.installed or durable.snapshot != self._frozen.snapshot:
            return
        self._seen, self._frozen = durable, None
        self.keyspaces.release(durable.at, durable.revision)

    def adopt(self) -> None:
        """Go on from the snapshot that was installed: what is in memory belongs to the past."""
        self._seen, self._frozen = self._disk.durable, None
        self.keyspaces = Keyspaces(self._seen.at, self._seen.revision)


def _written(durable: Durable, frozen: Frozen, place: int) -> dict[bytes, bytes]:
    """What a flush leaves at a place."""
    emptied, memtables = frozen.changes
    rows = {} if place in emptied else dict(durable.rows.get(place, {}))
    compacted, before = frozen.compacted[place], DictRows(dict(rows))
    if place in memtables:
        memtable = memtables[place]
        for part in memtable.parts(PART_KEYS):
            written, deleted, histories = flush_part(
                memtable, frozen.revision, compacted, before, part
            )
            rows.update((*written, *histories))
            for key in deleted:
                del rows[key]
        rows.update(order_rows(memtable, frozen.revision, compacted))
    for key in obsolete_rows(DictRows(rows), compacted, FORGOTTEN_ROWS):
        del rows[key]
    return rows


def as_bytes(durable: Durable) -> bytes:
    """A state as a stream, the same whenever it is read."""
    index, term, membership = durable.snapshot
    rows = [(place, sorted(found.items())) for place, found in sorted(durable.rows.items())]
    body = repr(((index, term, tuple(membership)), durable.revision, durable.meta, rows)).encode()
    return b"%08x" % crc32(body) + body


def from_bytes(data: bytes, announced: Snapshot) -> Durable | None:
    """The state in a stream; None if it is damaged, or another one than was announced."""
    body = data[CRC_CHARACTERS:]
    if data[:CRC_CHARACTERS] != b"%08x" % crc32(body):
        return None
    (index, term, membership), revision, meta, rows = literal_eval(body.decode())
    snapshot = Snapshot(index, term, Membership(*membership))
    if snapshot != announced:
        return None
    found = {place: dict(pairs) for place, pairs in rows}
    return Durable(snapshot, revision, meta, installed=True, rows=found)


def digest(meta: bytes, records: Iterable[Record | None]) -> int:
    """What two equal states share, and two others hardly ever."""
    mixed = crc32(meta)
    for record in records:
        mixed = crc32(repr(record).encode(), mixed)
    return mixed
