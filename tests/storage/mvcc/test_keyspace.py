"""A keyspace must read like one dict per revision, whenever it was flushed."""

import os
import re
from collections.abc import Iterator
from itertools import islice, pairwise, product
from pathlib import Path
from tempfile import TemporaryDirectory
from unittest.mock import patch

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule

from kvorum.messages.history import CorruptRecord, KeyHistory, Record, decode_histories
from kvorum.storage import state as state_module
from kvorum.storage.errors import StorageUnusable
from kvorum.storage.lmdb_env import open_environment
from kvorum.storage.mvcc import keyspace as keyspace_module
from kvorum.storage.mvcc import memtable as memtable_module
from kvorum.storage.mvcc import rows as rows_module
from kvorum.storage.mvcc.keyspace import CHUNK_BYTES
from kvorum.storage.mvcc.rows import HISTORY, KEY_BYTES_MAX, ORDER, RECORD
from kvorum.storage.snapshot import SnapshotWriter
from kvorum.storage.state import StateStore
from tests.storage.conftest import fast_tmp_root
from tests.storage.fakes import IDENTITY, fill, pairs, position
from tests.storage.test_snapshot import read, stage

SMALL = {
    keyspace_module: {"FIRST_CHUNK_KEYS": 1, "CHUNK_KEYS": 2, "NARROW_KEYS": 3, "GAP_KEYS_MIN": 1},
    rows_module: {"BLOCK_KEYS": 2, "ORDER_CHANGES": 3},
    memtable_module: {"SHORT_MAX": 10, "SAMPLE_STEP": 2},
    state_module: {
        "CHUNK_KEYS_MAX": 3,
        "FIRST_CHUNK_KEYS": 1,
        "CHUNK_BYTES": 99,
        "COMPACTED_ROWS_MAX": 2,
    },
}
"""Limits so small that a few keys reach them."""

BYTES = (b"\0", b"a", b"\xff")
KEYS = [b"".join(parts) for length in (1, 2, 3) for parts in product(BYTES, repeat=length)]
LONGEST = b"\xff" * KEY_BYTES_MAX
"""The greatest possible key."""

Keys = dict[bytes, Record]

keys_strategy = st.sampled_from([*KEYS[:12], *KEYS, LONGEST])
bounds_strategy = st.sampled_from([b"", *KEYS, LONGEST])
changes_strategy = st.tuples(
    keys_strategy, st.sampled_from(["set", "set", "append", "delete"]), st.binary(max_size=2)
)


def apply_changes(keys: Keys, revision: int, changes: list[tuple[bytes, str, bytes]]) -> Keys:
    """Return the keys after a transaction with these changes."""
    keys = dict(keys)
    for key, action, value in changes:
        old = keys.pop(key, None)
        if action == "delete":
            continue
        if old is None:
            keys[key] = Record(revision, revision, 1, value)
        else:
            version = old.version + (old.mod_revision != revision)
            new_value = old.value + value if action == "append" else value
            keys[key] = Record(old.create_revision, revision, version, new_value)
    return keys


class AgainstDicts(RuleBasedStateMachine):
    """Interleaves writes, flushes, crashes and snapshots, and compares reads with a model."""

    @initialize()
    def start(self) -> None:
        self.patch = pytest.MonkeyPatch()
        for module, bounds in SMALL.items():
            for name, value in bounds.items():
                self.patch.setattr(module, name, value)
        self.directory = TemporaryDirectory(dir=fast_tmp_root())
        self.generation = 0
        self.open()
        self.revisions: list[Keys] = [{}]
        self.changed: list[set[bytes]] = [set()]  # keys, by revision
        self.compacted = 0
        self.index = 0
        self.frozen = self.durable = (0, 0, 0)  # (index, revision, compacted revision)
        self.steps = 0

    def open(self) -> None:
        self.environment = open_environment(
            Path(self.directory.name) / str(self.generation), IDENTITY
        )
        self.state = StateStore(self.environment)

    def close(self) -> None:
        self.state.close()
        self.environment.close()

    @rule(
        changes=st.lists(changes_strategy, min_size=1, max_size=6),
        undone=st.lists(changes_strategy, max_size=3),
        more=st.lists(changes_strategy, max_size=2),
        is_read=st.booleans(),
    )
    def change(self, changes, undone, more, is_read) -> None:
        """Run a transaction that rolls back some of its changes and then continues."""
        revision = len(self.revisions)
        self.put(revision, changes)
        self.put(revision, undone)
        if is_read:
            self.reads_now(apply_changes(self.revisions[-1], revision, changes + undone))
        for _ in undone:
            self.state.keyspaces[0].undo()
        self.put(revision, more)
        self.revisions.append(apply_changes(self.revisions[-1], revision, changes + more))
        self.changed.append({key for key, _, _ in changes + more})

    def put(self, revision: int, changes: list[tuple[bytes, str, bytes]]) -> None:
        keyspace = self.state.keyspaces[0]
        for key, action, value in changes:
            if action == "append":
                keyspace.append(revision, key, value)
            else:
                keyspace.put(revision, key, None if action == "delete" else value)

    @precondition(lambda self: not self.state.is_flushing)
    @rule(compact=st.integers(0, 3))
    def freeze(self, compact: int) -> None:
        self.index += 1
        revision = len(self.revisions) - 1
        self.compacted = min(self.compacted + compact, revision)
        self.frozen = (self.index, revision, self.compacted)
        self.state.freeze(b"", position(self.index), {0: self.compacted})

    @rule()
    def flush(self) -> None:
        self.state.flush()
        self.durable = self.frozen

    @rule()
    def release(self) -> None:
        self.state.release()

    @rule()
    def flush_all(self) -> None:
        """Run a complete flush cycle, so that each example has many flushes."""
        self.flush()
        self.release()
        self.freeze(compact=0)
        self.flush()
        self.release()

    @rule()
    def crash(self) -> None:
        self.close()
        self.open()
        self.reset_model()

    @precondition(lambda self: self.durable[0])
    @rule()
    def move(self) -> None:
        """Transfer the state to a new node as a snapshot."""
        chunks = read(self.state, 50)
        self.close()
        self.generation += 1
        self.open()
        writer = SnapshotWriter(self.state, position(self.durable[0]))
        stage(writer, chunks)
        writer.install()
        self.state.adopt()
        self.reset_model()

    def reset_model(self) -> None:
        """Reset the model to the durable state."""
        self.frozen = self.durable
        self.index, revision, self.compacted = self.durable
        del self.revisions[revision + 1 :], self.changed[revision + 1 :]
        assert (self.state.applied_index, self.state.keyspaces[0].revision) == (
            self.index,
            revision,
        )

    @rule(
        start=bounds_strategy,
        end=st.none() | bounds_strategy,
        back=st.integers(0, 30),
        reverse=st.booleans(),
    )
    def scan(self, start: bytes, end: bytes | None, back: int, reverse: bool) -> None:
        revision = max(self.compacted, len(self.revisions) - 1 - back)
        keyspace = self.state.keyspaces[0]

        def is_inside(key: bytes) -> bool:
            return key >= start and (end is None or key < end)

        expected = [pair for pair in sorted(self.revisions[revision].items()) if is_inside(pair[0])]
        actual = list(keyspace.scan(start, end, revision, reverse=reverse))
        assert actual == (expected[::-1] if reverse else expected)
        now = [
            pair
            for pair in sorted(self.revisions[-1].items(), reverse=reverse)
            if is_inside(pair[0])
        ]
        assert list(keyspace.scan(start, end, reverse=reverse)) == now
        changed = any(is_inside(key) for keys in self.changed[revision + 1 :] for key in keys)
        assert keyspace.is_changed(start, end, revision) == changed
        transitions = [
            (changed_at, key, after.get(key), before.get(key))
            for changed_at, (before, after) in enumerate(pairwise(self.revisions), 1)
            for key in sorted(self.changed[changed_at])
            if changed_at > revision and is_inside(key) and (key in before or key in after)
        ]
        assert list(keyspace.transitions(start, end, revision)) == transitions

    @invariant()
    def reads_like_dicts(self) -> None:
        self.steps += 1
        self.reads_now(self.revisions[-1])
        readable = len(self.revisions) - self.compacted
        self.scan(b"", None, self.steps % readable, reverse=self.steps % 3 == 0)
        since = self.compacted + self.steps % readable
        for key in KEYS[self.steps % 5 :: 5]:
            changed = any(key in keys for keys in self.changed[since + 1 :])
            assert self.state.keyspaces[0].is_changed(key, key + b"\0", since) == changed

    def reads_now(self, keys: Keys) -> None:
        keyspace = self.state.keyspaces[0]
        assert dict(keyspace.scan(b"", None, reverse=self.steps % 2 == 0)) == keys
        for key in (*KEYS[self.steps % 2 :: 2], LONGEST):
            record = keys.get(key)
            value = record.value if record else None
            assert (keyspace.get(key), keyspace.size(key)) == (value, len(value or b""))
            assert keyspace.record(key) == record

    def teardown(self) -> None:
        self.close()
        self.directory.cleanup()
        self.patch.undo()


AgainstDicts.TestCase.settings = settings(max_examples=60, stateful_step_count=40, deadline=None)
TestAgainstDicts = AgainstDicts.TestCase


def corrupt(state: StateStore, prefix: bytes, offset: int) -> None:
    """Flip one bit in the first row with this prefix."""
    with state.disk.environment.begin(write=True) as txn:
        cursor = txn.cursor(state.slots[0][0])
        assert cursor.set_range(prefix)
        key, raw = cursor.item()
        assert key.startswith(prefix)
        offset %= len(raw)
        txn.put(
            key, raw[:offset] + bytes([raw[offset] ^ 1]) + raw[offset + 1 :], db=state.slots[0][0]
        )


def reopen(state: StateStore) -> StateStore:
    """Reopen the state, which drops all caches."""
    state.close()
    return StateStore(state.disk.environment)


@pytest.mark.parametrize("offset", range(40))
def test_corrupt_record_is_not_served(offset, state):
    """Flip one bit anywhere in the value, the revisions or the checksum."""
    fill(state, 1, {b"a": b"12345678"})
    corrupt(state, RECORD, offset)
    reopened = reopen(state)

    for method in (
        reopened.keyspaces[0].get,
        reopened.keyspaces[0].record,
        reopened.keyspaces[0].size,
    ):
        with pytest.raises(CorruptRecord, match="b'a'"):
            method(b"a")
    with pytest.raises(CorruptRecord, match="b'a'"):
        pairs(reopened)
    reopened.close()


def test_record_under_the_wrong_key_is_not_served(environment, state):
    """A misdirected page write leaves a record that is internally consistent."""
    fill(state, 1, {b"a": b"1", b"b": b"2"})
    with environment.begin(write=True) as txn:
        keys = state.slots[0][0]
        txn.put(RECORD + b"a", txn.get(RECORD + b"b", db=keys), db=keys)
        txn.put(RECORD + b"b", b"", db=keys)
    reopened = reopen(state)

    for key in (b"a", b"b"):
        with pytest.raises(CorruptRecord):
            reopened.keyspaces[0].get(key)
    reopened.close()


@pytest.mark.parametrize("bit", range(8))
def test_flipped_bit_never_hides_a_key(bit, directory, state):
    """Each read is correct or raises. LMDB maps the file, so it sees the corruption immediately."""
    values = {b"%04d" % number: b"%d" % number * 20 for number in range(300)}
    fill(state, 1, values)
    keyspace, detected = state.keyspaces[0], 0
    with (directory / "state" / "data.mdb").open("r+b", buffering=0) as file:
        contents = file.read()
        for key in islice(values, 0, None, 60):
            for match in re.finditer(RECORD + key, contents):
                for offset in range(*match.span()):
                    os.pwrite(file.fileno(), bytes([contents[offset] ^ 1 << bit]), offset)
                    low, high = b"%04d" % (int(key) - 2), b"%04d" % (int(key) + 2)
                    near = {other: values[other] for other in values if low <= other < high}
                    try:
                        assert keyspace.get(key) == values[key]
                        for reverse in (False, True):
                            scanned = keyspace.scan(low, high, reverse=reverse)
                            assert {other: record.value for other, record in scanned} == near
                    except CorruptRecord:
                        detected += 1
                    os.pwrite(file.fileno(), contents[offset : offset + 1], offset)
    assert detected
    assert dict(pairs(state)) == values


def test_large_neighbour_is_verified_once(state, monkeypatch):
    """Reading a missing key verifies the adjacent rows' checksums, which is slow for large rows."""
    fill(state, 1, {b"a": bytes(2**20)})
    checked = []
    monkeypatch.setattr("kvorum.storage.mvcc.keyspace.check", lambda key, _: checked.append(key))

    assert [state.keyspaces[0].get(key) for key in (b"b", b"c")] == [None, None]
    assert checked == [RECORD + b"a"]


def test_corrupt_state_is_not_sent_as_a_snapshot(state):
    """The stream's digest would be valid, so followers would accept the corruption."""
    fill(state, 1, {b"a": b"12345678"})
    corrupt(state, RECORD, -1)
    with pytest.raises(CorruptRecord, match="b'a'"):
        read(state)


def test_state_with_a_missing_database_is_refused(environment, state):
    """A flipped bit in a database's name makes LMDB report it as missing."""
    fill(state, 1, {b"a": b"1"})
    with environment.begin(write=True) as txn:
        txn.drop(state.slots[0][0])
    with pytest.raises(StorageUnusable, match="is damaged"):
        reopen(state)


def test_keys_without_a_header_are_refused(environment, state):
    """Replaying the log from the start would apply entries twice."""
    fill(state, 1, {b"a": b"1"})
    with environment.begin(write=True) as txn:
        txn.delete(b"saved")
    with pytest.raises(StorageUnusable, match="no header record"):
        reopen(state)


@pytest.mark.parametrize("offset", [*range(6), 20, -20, -1])
def test_corrupt_history_is_not_served(offset, state):
    """Historical reads and change checks raise, while current reads still work."""
    fill(state, 1, {b"a": b"12345678", b"b": b"12345678"})
    corrupt(state, HISTORY, offset)
    reopened = reopen(state)

    assert pairs(reopened) == [(b"a", b"12345678"), (b"b", b"12345678")]
    with pytest.raises(CorruptRecord, match="history of revision 1"):
        pairs(reopened, 0)
    with pytest.raises(CorruptRecord, match="history of revision 1"):
        reopened.keyspaces[0].is_changed(b"a", None, 0)
    reopened.close()


def test_flush_aborts_on_a_corrupt_record(state):
    """The rewritten record would have a valid checksum and hide the corruption."""
    fill(state, 1, {b"b": b"1"})
    corrupt(state, RECORD, -1)
    for key in (b"a", b"b"):
        state.keyspaces[0].put(2, key, b"2")
    state.freeze(b"", position(2), {0: 0})

    with pytest.raises(CorruptRecord):
        state.flush()

    reopened = reopen(state)
    assert (reopened.applied_index, reopened.keyspaces[0].rows.get(RECORD + b"a")) == (1, None)
    reopened.close()


def test_scan_reads_little_more_than_it_yields(state, monkeypatch):
    values = {b"%03d" % number: bytes(100_000) for number in range(100)}
    for revision in (1, 2, 3):
        fill(state, revision, values)
    rows = state.keyspaces[0].rows
    sizes_read = []

    def between(*bounds: bytes, reverse: bool = False) -> Iterator[tuple[bytes, bytes]]:
        for key, value in type(rows).between(rows, *bounds, reverse=reverse):
            sizes_read.append(len(value))
            yield key, value

    monkeypatch.setattr(rows, "between", between)
    for revision, reverse in product((1, 3), (False, True)):
        sizes_read.clear()
        key, _ = next(state.keyspaces[0].scan(b"", None, revision, reverse=reverse))
        assert key == (b"099" if reverse else b"000")
        assert sum(sizes_read) < 4 * (CHUNK_BYTES + 200_000)


def test_historical_scan_decodes_each_history_row_about_once(state, monkeypatch):
    fill(state, 1, {b"%05d" % number: b"1" for number in range(10_000)})
    for revision in range(2, 12):
        fill(state, revision, {b"%05d" % number: b"2" for number in range(revision, 10_000, 10)})
    decoded: list[bytes] = []

    def decode(raw: bytes, *bounds: bytes) -> list[KeyHistory]:
        decoded.append(raw)
        return decode_histories(raw, *bounds)

    monkeypatch.setattr(rows_module, "decode_histories", decode)

    assert {value for _, value in pairs(state, 1)} == {b"1"}

    rows = len(set(decoded))
    assert rows >= 10_000 / rows_module.BLOCK_KEYS
    assert len(decoded) < 2 * rows


@pytest.mark.parametrize("reverse", [False, True])
def test_reading_a_queue_head_skips_tombstones(state, reverse):
    """Regression: each read stepped over all keys deleted since the last flush."""
    jobs = {b"%04d" % number: b"job" for number in range(1_000)}
    fill(state, 1, jobs)
    keyspace = state.keyspaces[0]

    with patch.object(keyspace, "record", wraps=keyspace.record) as lookup:
        for revision, job in enumerate(sorted(jobs, reverse=reverse), 2):
            head, _ = next(keyspace.scan(b"", None, reverse=reverse))
            assert head == job
            keyspace.put(revision, job, None)

    assert lookup.call_count < 10 * len(jobs)


@pytest.mark.parametrize("reverse", [False, True])
def test_refilled_gap_does_not_cost_a_seek_per_key(state, reverse):
    """Scans seek past runs of deleted keys. Recreating the keys splits a run into tiny pieces.

    Regression: seeking past every piece made a scan 14 times slower.
    """
    keys, keyspace = [b"%03d" % number for number in range(100)], state.keyspaces[0]
    for key in keys:
        keyspace.put(1, key, None)
    assert not list(keyspace.scan(b"", None))
    for key in keys:
        keyspace.put(2, key, b"")
        keyspace.record(key)

    with patch.object(keyspace.rows, "around", wraps=keyspace.rows.around) as search:
        scanned = [key for key, _ in keyspace.scan(b"", None, reverse=reverse)]

    assert (scanned, search.call_count) == (sorted(keys, reverse=reverse), 1)


@pytest.mark.parametrize("keys", [1, 100])
def test_watch_decodes_hot_keys_once_for_all_pages(state, keys):
    keyspace = state.keyspaces[0]
    for revision in range(1, 501):
        keyspace.put(revision, b"%d" % (revision % keys), b"")
    state.freeze(b"", position(1), {0: 0})
    state.flush()
    state.release()
    list(islice(keyspace.transitions(b"", None, 0), 100))

    with patch.object(rows_module, "decode_histories", wraps=decode_histories) as decode:
        rest = [transition.revision for transition in keyspace.transitions(b"", None, 100)]

    assert (rest, decode.call_count) == (list(range(101, 501)), 0)


def flush_shuffled(state: StateStore) -> list[bytes]:
    """Flush 5,000 keys, one per revision, and return them in revision order."""
    keys = [b"%04d" % (number * 7 % 5_000) for number in range(5_000)]
    for revision, key in enumerate(keys, 1):
        state.keyspaces[0].put(revision, key, b"")
    state.freeze(b"", position(1), {0: 0})
    state.flush()
    state.release()
    return keys


def test_lagging_watch_decodes_only_its_part_of_a_flush(state):
    """Regression: two lagging watches made a node decode 100,000 keys per page."""
    keys = flush_shuffled(state)

    with patch.object(rows_module, "decode_histories", wraps=decode_histories) as decode:
        page = list(islice(state.keyspaces[0].transitions(b"", None, 2_995), 10))

    assert [transition.key for transition in page] == keys[2_995:3_005]
    assert decode.call_count < 20


@pytest.mark.parametrize("lost", [slice(None), slice(2, 3), slice(4, 5)])
def test_watch_misses_no_event_when_order_rows_are_missing(environment, state, lost):
    keys = flush_shuffled(state)
    rows = list(state.keyspaces[0].rows.keys(ORDER, HISTORY))
    assert len(rows) == 5
    with environment.begin(write=True) as txn:
        for row in rows[lost]:
            txn.delete(row, db=state.slots[0][0])
    reopened = reopen(state)

    assert [
        transition.key for transition in reopened.keyspaces[0].transitions(b"", None, 0)
    ] == keys
    reopened.close()
