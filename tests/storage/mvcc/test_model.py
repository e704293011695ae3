"""Compares a keyspace with a plain list of changes, under random flushes and rollbacks."""

import sys
from random import Random

import pytest

from kvorum.messages.history import (
    LATEST,
    KeyRange,
    Position,
    Record,
    Row,
    position_of,
    split_position,
)
from kvorum.storage.mvcc import keyspace as keyspace_module
from kvorum.storage.mvcc import memtable as memtable_module
from kvorum.storage.mvcc import table as table_module
from kvorum.storage.mvcc import tables as tables_module
from kvorum.storage.mvcc.database import DictDatabase, LongKeys
from kvorum.storage.mvcc.keyspace import Keyspace
from kvorum.storage.mvcc.keyspaces import Keyspaces, Unflushed, Verifier, flush
from kvorum.storage.mvcc.table import SegmentLimit
from kvorum.storage.mvcc.tables import Layout
from tests.storage.fakes import long_key, scan

pytestmark = pytest.mark.exhaustive

SMALL = {
    keyspace_module: {"CHUNK_BYTES": 30, "NARROW_KEYS_MAX": 3, "GAP_KEYS_MIN": 1},
    memtable_module: {"SAMPLE_STEP": 2},
    table_module: {"SUMMARIES_PER_COUNT": 2, "CACHED_SEGMENTS_MAX": 2},
    tables_module: {"BATCH_BYTES": 30, "COMPACTED_BATCHES": 2},
}
"""Limits so small that a few keys reach them."""


class Model:
    """Runs random operations on a keyspace, and compares its answers with a list of changes."""

    def __init__(self, seed: int) -> None:
        self.random = random = Random(seed)
        segment = SegmentLimit(random.choice((1, 3, 8)), random.choice((100, 10_000)))
        interval, batch = random.choice((2, 3, 5)), random.choice((1, 4))
        self.layout = Layout(segment, 8, interval, batch, 1, 3, random.choice((1, 10_000)))
        count, is_long = random.choice((2, 8, 30)), random.random() < 0.3
        self.keys = [
            b"k" + (long_key(random) if is_long else b"%d" % each) for each in range(count)
        ]
        self.rows: dict[bytes, bytes] = {}  # on disk
        self.keyspaces = Keyspaces(self.database, self.layout)
        self.changes: list[tuple[Position, Row]] = []
        self.revision = self.compacted = 0  # the last committed one, and the oldest readable one
        self.frozen: tuple[Unflushed, int, int] | None = None  # with the two revisions
        self.durable = (0, 0)
        self.is_written = self.has_garbage = False

    @property
    def keyspace(self) -> Keyspace:
        return self.keyspaces[0]

    def database(self, _: int) -> DictDatabase:
        return DictDatabase(dict(self.rows))

    def at(self, before: Position = LATEST) -> dict[bytes, Row]:
        newest = {row[0]: row for position, row in self.changes if position < before}
        return {key: newest[key] for key in sorted(newest) if newest[key][3]}

    def step(self) -> None:
        """Commit or roll back random changes, and then sometimes start a flush or crash."""
        random, revision = self.random, self.revision + 1
        for _ in range(random.choice((1, 1, 3, 10))):
            self.change(revision)
            self.interleave()
        if random.random() < 0.2:
            while self.keyspace.undo(revision):
                self.advance_flush()
            self.forget_after(self.revision)
        else:
            self.revision = revision
        if self.frozen is None and random.random() < 0.4:
            self.compacted = min(self.revision, self.compacted + random.choice((0, 0, 1, 3, 20)))
            self.frozen = self.keyspaces.freeze(), self.revision, self.compacted
        if random.random() < 0.02:
            self.keyspaces = Keyspaces(self.database, self.layout)
            self.frozen, self.is_written = None, False
            self.revision, self.compacted = self.durable
            self.forget_after(self.revision)
        self.interleave()

    def forget_after(self, revision: int) -> None:
        self.changes = [change for change in self.changes if change[1][2] <= revision]

    def change(self, revision: int) -> None:
        random, keyspace, now = self.random, self.keyspace, self.at()
        key, value = random.choice(self.keys), random.randbytes(random.choice((0, 2, 20)))
        _, created, modified, version, old, expiry = now.get(key, (key, revision, 0, 0, b"", 0))
        version += modified != revision
        action = random.choice(("put", "put", "put", "append", "append", "delete", "delete range"))
        rows: list[Row] = []
        if action == "put":
            rows = [(key, created, revision, version, value, random.randint(-1, 1))]
            assert keyspace.put(revision, key, value, rows[0][5]) == expiry
        elif action == "append":
            keyspace.append(revision, key, value)
            rows = [(key, created, revision, version, old + value, expiry)]
        elif action == "delete":
            assert keyspace.delete(revision, key) == (expiry if key in now else None)
            rows = [(key, 0, revision, 0, b"", 0)] * (key in now)
        else:
            bounds = self.bounds()
            rows = [(each, 0, revision, 0, b"", 0) for each in now if is_in(each, *bounds)]
            deleted: list[Row] = []
            rest: KeyRange | None = bounds
            while rest is not None:
                chunk, rest, _ = keyspace.delete_chunk(revision, *rest)
                deleted += chunk
                self.advance_flush()
            assert [row[0] for row in deleted] == [row[0] for row in rows]
        offset = sum(row[2] == revision for _, row in self.changes)
        self.changes += [(position_of(revision, at), row) for at, row in enumerate(rows, offset)]
        assert keyspace.changes_in(revision) == offset + len(rows)

    def bounds(self) -> tuple[bytes, bytes]:
        start, end = sorted(self.random.choices(self.keys, k=2))
        ends = (b"", end, end + b"\0", start + b"\0", start[:-1])
        return self.random.choice((b"", start, start)), self.random.choice(ends)

    def advance_flush(self) -> None:
        """Randomly decide whether to run the next phase of the flush that is in progress."""
        if self.frozen is None or self.random.random() < 0.6:
            return
        changes, revision, compacted = self.frozen
        if self.is_written:
            self.keyspaces.release(self.database)
            self.frozen, self.is_written = None, False
        elif self.random.random() < 0.2:
            self.keyspaces.thaw(changes)
            self.frozen = None
        else:
            disk = DictDatabase(self.rows)
            self.has_garbage = flush(
                lambda _: disk, self.layout, changes, {0: compacted}, lambda: None
            )
            self.durable, self.is_written = (revision, compacted), True
            Verifier([0], self.layout).step(self.database, sys.maxsize)

    def interleave(self) -> None:
        self.advance_flush()
        random = self.random
        revision = random.randint(self.compacted + 1, self.revision + 1)
        self.check_reads(
            random.choice((LATEST, position_of(revision, random.choice((0, 0, 1, 4)))))
        )
        self.check_events(position_of(revision, random.choice((0, 0, 2))))
        assert self.keyspace.live_bytes == sum(len(row[0] + row[4]) for row in self.at().values())

    def check_reads(self, before: Position) -> None:
        random, keyspace, rows, bounds = self.random, self.keyspace, self.at(before), self.bounds()
        key = random.choice(self.keys)
        record = Record(*rows[key][1:]) if key in rows else None
        assert keyspace.record(key, before) == record
        assert keyspace.get(key, before) == (record and record.value)
        reverse, values, limit = random.random() < 0.5, random.random() < 0.7, random.randrange(3)
        expected = [row for row in rows.values() if is_in(row[0], *bounds)]
        expected = [row if values else (*row[:4], b"", row[5]) for row in expected]
        scanned = scan(keyspace, *bounds, before, reverse=reverse, values=values, limit=limit)
        assert scanned == (expected[::-1] if reverse else expected)
        total = 0
        rest: KeyRange | None = bounds
        while rest is not None:
            count, rest, _ = keyspace.count(*rest, before)
            total += count
            self.advance_flush()
        assert total == len(expected)

    def check_events(self, since: Position) -> None:
        bounds, before = self.bounds(), position_of(self.revision + 1, 0)
        last = {(row[0], row[2]): position for position, row in self.changes}
        expected = []
        for position, row in self.changes:
            is_event = since <= position < before and last[row[0], row[2]] == position
            if is_event and is_in(row[0], *bounds):
                old = self.at(position_of(split_position(position)[0], 0)).get(row[0])
                expected += [(row, old)] if row[3] or old else []
        events: list[tuple[Row, Row | None]] = []
        resume: Position | None = since
        while resume is not None:
            rows, previous, resume, _ = self.keyspace.events(*bounds, resume, before, previous=True)
            events += zip(rows, previous, strict=True)
            self.advance_flush()
        assert events == expected

    def check_no_garbage(self) -> None:
        """Compact everything, and check that only the rows of current keys remain."""
        self.compacted, self.has_garbage = self.revision, True
        while self.frozen or self.has_garbage or self.durable != (self.revision, self.revision):
            self.frozen = self.frozen or (self.keyspaces.freeze(), self.revision, self.revision)
            self.advance_flush()
        self.check_reads(LATEST)
        stored = [key for key, _ in LongKeys(self.database(0)).between(b"a", b"z")]
        tables = {name: [key[1:] for key in stored if key[0] == ord(name)] for name in "kvbdc"}
        current = {position for position, row in self.changes if self.at().get(row[0]) is row}
        assert (tables["k"], tables["d"], set(tables["v"])) == (list(self.at()), [], current)
        assert {key[-12:] for key in tables["b"] + tables["c"]} <= current


def is_in(key: bytes, start: bytes, end: bytes) -> bool:
    return start <= key and (not end or key < end)


@pytest.mark.parametrize("seed", range(30))
def test_a_keyspace_reads_like_a_list_of_changes(seed, monkeypatch):
    for module, limits in SMALL.items():
        for name, value in limits.items():
            monkeypatch.setattr(module, name, value)
    model = Model(seed)
    for _ in range(40):
        model.step()
    model.check_no_garbage()
