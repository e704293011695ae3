"""Keys and their past: whatever was flushed when, they read like one dict for each revision."""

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
from kvorum.storage import state as state_file
from kvorum.storage.errors import StorageUnusable
from kvorum.storage.lmdb_env import open_environment
from kvorum.storage.mvcc import keyspace as keyspace_file
from kvorum.storage.mvcc import memtable as memtable_file
from kvorum.storage.mvcc import rows as rows_file
from kvorum.storage.mvcc.keyspace import CHUNK_BYTES
from kvorum.storage.mvcc.rows import HISTORY, KEY_BYTES_MAX, ORDER, RECORD
from kvorum.storage.snapshot import SnapshotWriter
from kvorum.storage.state import StateStore
from tests.storage.conftest import fast_tmp_root
from tests.storage.fakes import IDENTITY, fill, pairs, position
from tests.storage.test_snapshot import read, stage

SMALL = {
    keyspace_file: {"FIRST_CHUNK_KEYS": 1, "CHUNK_KEYS": 2, "NARROW_KEYS": 3, "GAP_KEYS_MIN": 1},
    rows_file: {"BLOCK_KEYS": 2, "ORDER_CHANGES": 3},
    memtable_file: {"SHORT_MAX": 10, "SAMPLE_STEP": 2},
    state_file: {
        "CHUNK_KEYS_MAX": 3,
        "FIRST_CHUNK_KEYS": 1,
        "CHUNK_BYTES": 99,
        "COMPACTED_ROWS_MAX": 2,
    },
}
"""Bounds that a few keys reach."""

BYTES = (b"\0", b"a", b"\xff")
KEYS = [b"".join(some) for length in (1, 2, 3) for some in product(BYTES, repeat=length)]
LONGEST = b"\xff" * KEY_BYTES_MAX
"""No key lies behind it, and none that is longer can be asked of LMDB."""

Keys = dict[bytes, Record]

a_key = st.sampled_from([*KEYS[:12], *KEYS, LONGEST])
a_bound = st.sampled_from([b"", *KEYS, LONGEST])
a_change = st.tuples(
    a_key, st.sampled_from(["set", "set", "append", "delete"]), st.binary(max_size=2)
)


def after(keys: Keys, revision: int, changes: list[tuple[bytes, str, bytes]]) -> Keys:
    """What a transaction makes of the keys, one change after the other."""
    keys = dict(keys)
    for key, what, value in changes:
        old = keys.pop(key, None)
        if what == "delete":
            continue
        if old is None:
            keys[key] = Record(revision, revision, 1, value)
        else:
            version = old.version + (old.mod_revision != revision)
            whole = old.value + value if what == "append" else value
            keys[key] = Record(old.create_revision, revision, version, whole)
    return keys


class AgainstDicts(RuleBasedStateMachine):
    """Changes, flushes, crashes and snapshots in any order."""

    @initialize()
    def start(self) -> None:
        self.patch = pytest.MonkeyPatch()
        for module, bounds in SMALL.items():
            for name, value in bounds.items():
                self.patch.setattr(module, name, value)
        self.place = TemporaryDirectory(dir=fast_tmp_root())
        self.lives = 0
        self.open()
        self.revisions: list[Keys] = [{}]
        self.changed: list[set[bytes]] = [set()]  # keys, by revision
        self.compacted = 0
        self.index = 0
        self.frozen = self.durable = (0, 0, 0)  # index, revision, and what is compacted
        self.steps = 0

    def open(self) -> None:
        self.environment = open_environment(Path(self.place.name) / str(self.lives), IDENTITY)
        self.state = StateStore(self.environment)

    def close(self) -> None:
        self.state.close()
        self.environment.close()

    @rule(
        changes=st.lists(a_change, min_size=1, max_size=6),
        undone=st.lists(a_change, max_size=3),
        more=st.lists(a_change, max_size=2),
        is_read=st.booleans(),
    )
    def change(self, changes, undone, more, is_read) -> None:
        """A transaction, a part of which is taken back before it goes on."""
        revision = len(self.revisions)
        self.put(revision, changes)
        self.put(revision, undone)
        if is_read:
            self.reads_now(after(self.revisions[-1], revision, changes + undone))
        for _ in undone:
            self.state.keyspaces[0].undo()
        self.put(revision, more)
        self.revisions.append(after(self.revisions[-1], revision, changes + more))
        self.changed.append({key for key, _, _ in changes + more})

    def put(self, revision: int, changes: list[tuple[bytes, str, bytes]]) -> None:
        keyspace = self.state.keyspaces[0]
        for key, what, value in changes:
            if what == "append":
                keyspace.append(revision, key, value)
            else:
                keyspace.put(revision, key, None if what == "delete" else value)

    @precondition(lambda self: not self.state.is_flushing)
    @rule(compact=st.integers(0, 3))
    def freeze(self, compact: int) -> None:
        self.index += 1
        revision = len(self.revisions) - 1
        self.compacted = min(self.compacted + compact, revision)
        self.frozen = (self.index, revision, self.compacted)
        self.state.freeze(b"", position(self.index), revision, {0: self.compacted})

    @rule()
    def flush(self) -> None:
        self.state.flush()
        self.durable = self.frozen

    @rule()
    def release(self) -> None:
        self.state.release()

    @rule()
    def flush_all(self) -> None:
        """The usual way, so that a run has many flushes."""
        self.flush()
        self.release()
        self.freeze(compact=0)
        self.flush()
        self.release()

    @rule()
    def crash(self) -> None:
        self.close()
        self.open()
        self.go_back()

    @precondition(lambda self: self.durable[0])
    @rule()
    def move(self) -> None:
        """Another node takes the state over as a snapshot."""
        chunks = read(self.state, 50)
        self.close()
        self.lives += 1
        self.open()
        writer = SnapshotWriter(self.state, position(self.durable[0]))
        stage(writer, chunks)
        writer.install()
        self.state.adopt()
        self.go_back()

    def go_back(self) -> None:
        """To what is durable."""
        self.frozen = self.durable
        self.index, revision, self.compacted = self.durable
        del self.revisions[revision + 1 :], self.changed[revision + 1 :]
        assert (self.state.applied_index, self.state.keyspaces[0].revision) == (
            self.index,
            revision,
        )

    @rule(first=a_bound, last=st.none() | a_bound, back=st.integers(0, 30), reverse=st.booleans())
    def scan(self, first: bytes, last: bytes | None, back: int, reverse: bool) -> None:
        revision = max(self.compacted, len(self.revisions) - 1 - back)
        keyspace = self.state.keyspaces[0]

        def is_inside(key: bytes) -> bool:
            return key >= first and (last is None or key < last)

        expected = [pair for pair in sorted(self.revisions[revision].items()) if is_inside(pair[0])]
        found = list(keyspace.scan(first, last, revision, reverse=reverse))
        assert found == (expected[::-1] if reverse else expected)
        now = [
            pair
            for pair in sorted(self.revisions[-1].items(), reverse=reverse)
            if is_inside(pair[0])
        ]
        assert list(keyspace.scan(first, last, reverse=reverse)) == now
        changed = any(is_inside(key) for keys in self.changed[revision + 1 :] for key in keys)
        assert keyspace.is_changed(first, last, revision) == changed
        transitions = [
            (at, key, after.get(key), before.get(key))
            for at, (before, after) in enumerate(pairwise(self.revisions), 1)
            for key in sorted(self.changed[at])
            if at > revision and is_inside(key) and (key in before or key in after)
        ]
        told = list(keyspace.transitions(first, last, revision))
        assert told == transitions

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
        self.place.cleanup()
        self.patch.undo()


AgainstDicts.TestCase.settings = settings(max_examples=60, stateful_step_count=40, deadline=None)
TestAgainstDicts = AgainstDicts.TestCase


def damage(state: StateStore, prefix: bytes, at: int) -> None:
    """Let one bit on disk be another, in the only row of its kind."""
    with state.disk.environment.begin(write=True) as txn:
        cursor = txn.cursor(state.slots[0][0])
        assert cursor.set_range(prefix)
        key, raw = cursor.item()
        assert key.startswith(prefix)
        at %= len(raw)
        txn.put(key, raw[:at] + bytes([raw[at] ^ 1]) + raw[at + 1 :], db=state.slots[0][0])


def opened_again(state: StateStore) -> StateStore:
    """The same keys, with nothing in memory."""
    state.close()
    return StateStore(state.disk.environment)


@pytest.mark.parametrize("at", range(40))
def test_a_damaged_record_is_not_served(at, state):
    """K8: one wrong bit anywhere in its value, its revisions or its checksum."""
    fill(state, 1, {b"a": b"12345678"})
    damage(state, RECORD, at)
    again = opened_again(state)

    for ask in (again.keyspaces[0].get, again.keyspaces[0].record, again.keyspaces[0].size):
        with pytest.raises(CorruptRecord, match="b'a'"):
            ask(b"a")
    with pytest.raises(CorruptRecord, match="b'a'"):
        pairs(again)
    again.close()


def test_a_record_in_another_ones_place_is_not_served(environment, state):
    """K8: a page that was written where another belongs is whole in itself."""
    fill(state, 1, {b"a": b"1", b"b": b"2"})
    with environment.begin(write=True) as txn:
        keys = state.slots[0][0]
        txn.put(RECORD + b"a", txn.get(RECORD + b"b", db=keys), db=keys)
        txn.put(RECORD + b"b", b"", db=keys)
    again = opened_again(state)

    for key in (b"a", b"b"):
        with pytest.raises(CorruptRecord):
            again.keyspaces[0].get(key)
    again.close()


@pytest.mark.parametrize("bit", range(8))
def test_a_flipped_bit_hides_no_key(bit, directory, state):
    """K8: in a key, or in what LMDB finds it by. Each read is right, or refused.

    LMDB reads the file through a map, so the damage is there at once, and can be taken back.
    """
    values = {b"%04d" % number: b"%d" % number * 20 for number in range(300)}
    fill(state, 1, values)
    keyspace, refused = state.keyspaces[0], 0
    with (directory / "state" / "data.mdb").open("r+b", buffering=0) as file:
        whole = file.read()
        for key in islice(values, 0, None, 60):
            for found in re.finditer(RECORD + key, whole):
                for at in range(*found.span()):
                    os.pwrite(file.fileno(), bytes([whole[at] ^ 1 << bit]), at)
                    low, high = b"%04d" % (int(key) - 2), b"%04d" % (int(key) + 2)
                    near = {other: values[other] for other in values if low <= other < high}
                    try:
                        assert keyspace.get(key) == values[key]
                        for reverse in (False, True):
                            scanned = keyspace.scan(low, high, reverse=reverse)
                            assert {other: record.value for other, record in scanned} == near
                    except CorruptRecord:
                        refused += 1
                    os.pwrite(file.fileno(), whole[at : at + 1], at)
    assert refused
    assert dict(pairs(state)) == values


def test_a_long_neighbour_is_checked_once(state, monkeypatch):
    """K6: no step counts it, and 4,096 reads of a missing key took seconds."""
    fill(state, 1, {b"a": bytes(2**20)})
    checked = []
    monkeypatch.setattr("kvorum.storage.mvcc.keyspace.check", lambda key, _: checked.append(key))

    assert [state.keyspaces[0].get(key) for key in (b"b", b"c")] == [None, None]
    assert checked == [RECORD + b"a"]


def test_a_damaged_state_is_sent_to_nobody(state):
    """K8: the digest of the stream would vouch for it, and the followers would have the damage."""
    fill(state, 1, {b"a": b"12345678"})
    damage(state, RECORD, -1)
    with pytest.raises(CorruptRecord, match="b'a'"):
        read(state)


def test_a_state_without_its_keys_is_refused(environment, state):
    """K8: a flipped bit in the name of a database lets LMDB find none."""
    fill(state, 1, {b"a": b"1"})
    with environment.begin(write=True) as txn:
        txn.drop(state.slots[0][0])
    with pytest.raises(StorageUnusable, match="is damaged"):
        opened_again(state)


def test_keys_without_their_place_are_refused(environment, state):
    """D10: to apply the log to them from its beginning would do much of it twice."""
    fill(state, 1, {b"a": b"1"})
    with environment.begin(write=True) as txn:
        txn.delete(b"saved")
    with pytest.raises(StorageUnusable, match="does not say where it stands"):
        opened_again(state)


@pytest.mark.parametrize("at", [*range(6), 20, -20, -1])
def test_damaged_history_is_not_served(at, state):
    """K8: neither as the past nor as the word that nothing has changed; the present is whole."""
    fill(state, 1, {b"a": b"12345678", b"b": b"12345678"})
    damage(state, HISTORY, at)
    again = opened_again(state)

    assert pairs(again) == [(b"a", b"12345678"), (b"b", b"12345678")]
    with pytest.raises(CorruptRecord, match="history of revision 1"):
        pairs(again, 0)
    with pytest.raises(CorruptRecord, match="history of revision 1"):
        again.keyspaces[0].is_changed(b"a", None, 0)
    again.close()


def test_a_flush_does_not_build_on_a_damaged_record(state):
    """K8: its new checksum would vouch for the damage. Nothing of that flush is written."""
    fill(state, 1, {b"b": b"1"})
    damage(state, RECORD, -1)
    for key in (b"a", b"b"):
        state.keyspaces[0].put(2, key, b"2")
    state.freeze(b"", position(2), 2, {0: 0})

    with pytest.raises(CorruptRecord):
        state.flush()

    again = opened_again(state)
    assert (again.applied_index, again.keyspaces[0].rows.get(RECORD + b"a")) == (1, None)
    again.close()


def test_a_scan_reads_little_more_than_is_taken(state, monkeypatch):
    """K6: whoever wants the first of many long values does not wait for all of them."""
    values = {b"%03d" % number: bytes(100_000) for number in range(100)}
    for revision in (1, 2, 3):
        fill(state, revision, values)
    rows = state.keyspaces[0].rows
    taken = []

    def between(*bounds: bytes, reverse: bool = False) -> Iterator[tuple[bytes, bytes]]:
        for key, value in type(rows).between(rows, *bounds, reverse=reverse):
            taken.append(len(value))
            yield key, value

    monkeypatch.setattr(rows, "between", between)
    for revision, reverse in product((1, 3), (False, True)):
        taken.clear()
        key, _ = next(state.keyspaces[0].scan(b"", None, revision, reverse=reverse))
        assert key == (b"099" if reverse else b"000")
        assert sum(taken) < 4 * (CHUNK_BYTES + 200_000)


def test_a_scan_of_the_past_reads_its_history_once(state, monkeypatch):
    """K6: a thousand keys of one flush lie among ten thousand that did not change."""
    fill(state, 1, {b"%05d" % number: b"1" for number in range(10_000)})
    for revision in range(2, 12):
        fill(state, revision, {b"%05d" % number: b"2" for number in range(revision, 10_000, 10)})
    decoded: list[bytes] = []

    def decode(raw: bytes, *bounds: bytes) -> list[KeyHistory]:
        decoded.append(raw)
        return decode_histories(raw, *bounds)

    monkeypatch.setattr(rows_file, "decode_histories", decode)

    assert {value for _, value in pairs(state, 1)} == {b"1"}

    rows = len(set(decoded))
    assert rows >= 10_000 / rows_file.BLOCK_KEYS
    assert len(decoded) < 2 * rows


@pytest.mark.parametrize("reverse", [False, True])
def test_a_queue_passes_its_deleted_keys_only_a_few_times(state, reverse):
    """K6: each read of its head passed all keys that were deleted since the last flush."""
    jobs = {b"%04d" % number: b"job" for number in range(1_000)}
    fill(state, 1, jobs)
    keyspace = state.keyspaces[0]

    with patch.object(keyspace, "record", wraps=keyspace.record) as looked_at:
        for revision, job in enumerate(sorted(jobs, reverse=reverse), 2):
            head, _ = next(keyspace.scan(b"", None, reverse=reverse))
            assert head == job
            keyspace.put(revision, job, None)

    assert looked_at.call_count < 10 * len(jobs)


@pytest.mark.parametrize("reverse", [False, True])
def test_keys_that_fill_a_gap_cost_no_search_each(state, reverse):
    """Each key splits the gap, and to skip all of its pieces made a scan 14 times slower."""
    keys, keyspace = [b"%03d" % number for number in range(100)], state.keyspaces[0]
    for key in keys:
        keyspace.put(1, key, None)
    assert not list(keyspace.scan(b"", None))
    for key in keys:
        keyspace.put(2, key, b"")
        keyspace.record(key)

    with patch.object(keyspace.rows, "around", wraps=keyspace.rows.around) as search:
        found = [key for key, _ in keyspace.scan(b"", None, reverse=reverse)]

    assert (found, search.call_count) == (sorted(keys, reverse=reverse), 1)


@pytest.mark.parametrize("keys", [1, 100])
def test_a_watch_decodes_busy_keys_once_for_all_pages(state, keys):
    """A key's row has all its changes of a flush, and each page decoded them again."""
    keyspace = state.keyspaces[0]
    for revision in range(1, 501):
        keyspace.put(revision, b"%d" % (revision % keys), b"")
    state.freeze(b"", position(1), 500, {0: 0})
    state.flush()
    state.release()
    list(islice(keyspace.transitions(b"", None, 0), 100))

    with patch.object(rows_file, "decode_histories", wraps=decode_histories) as decode:
        rest = [found.revision for found in keyspace.transitions(b"", None, 100)]

    assert (rest, decode.call_count) == (list(range(101, 501)), 0)


def flush_shuffled(state: StateStore) -> list[bytes]:
    """One flush of 5,000 keys, each with a revision of its own; returns them in that order."""
    keys = [b"%04d" % (number * 7 % 5_000) for number in range(5_000)]
    for revision, key in enumerate(keys, 1):
        state.keyspaces[0].put(revision, key, b"")
    state.freeze(b"", position(1), len(keys), {0: 0})
    state.flush()
    state.release()
    return keys


def test_a_watch_that_lags_reads_only_its_part_of_a_flush(state):
    """K6: two such watches made a node decode 100,000 keys for each of their pages."""
    keys = flush_shuffled(state)

    with patch.object(rows_file, "decode_histories", wraps=decode_histories) as decode:
        page = list(islice(state.keyspaces[0].transitions(b"", None, 2_995), 10))

    assert [found.key for found in page] == keys[2_995:3_005]
    assert decode.call_count < 20


@pytest.mark.parametrize("lost", [slice(None), slice(2, 3), slice(4, 5)])
def test_a_watch_misses_nothing_without_rows_of_the_order(environment, state, lost):
    """Earlier versions wrote none, and a flipped bit may hide one."""
    keys = flush_shuffled(state)
    rows = list(state.keyspaces[0].rows.keys(ORDER, HISTORY))
    assert len(rows) == 5
    with environment.begin(write=True) as txn:
        for row in rows[lost]:
            txn.delete(row, db=state.slots[0][0])
    again = opened_again(state)

    assert [found.key for found in again.keyspaces[0].transitions(b"", None, 0)] == keys
    again.close()
