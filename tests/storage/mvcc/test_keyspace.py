"""The cost of a keyspace read depends on what it returns, not on how much is stored."""

from itertools import pairwise
from unittest.mock import patch

import pytest

from kvorum.messages.history import LATEST, position_of
from kvorum.storage.mvcc.keyspace import CHUNK_BYTES
from kvorum.storage.mvcc.tables import Tables
from kvorum.storage.state import LAYOUT, StateStore
from tests.storage.fakes import fill, position, put


def flush_one_per_revision(state: StateStore, keys: list[bytes]) -> None:
    for revision, key in enumerate(keys, 1):
        state.keyspaces[0].put(revision, key, b"%d" % revision)
    state.freeze(b"", position(1), {0: 0})
    state.flush()
    state.release()


@pytest.mark.parametrize("reverse", [False, True])
@pytest.mark.parametrize("before", [LATEST, position_of(2, 0)])
def test_a_scan_loads_only_the_values_of_its_chunk(state, before, reverse):
    for revision in (1, 2):
        fill(state, revision, {b"%03d" % number: bytes(100_000) for number in range(50)})

    with patch.object(Tables, "blobs", autospec=True, side_effect=Tables.blobs) as load:
        rows = state.keyspaces[0].scan(b"", b"", before, reverse=reverse).rows

    assert rows[0][0] == (b"049" if reverse else b"000")
    loaded = sum(len(versions) for (_, versions), _ in load.call_args_list)
    assert loaded == len(rows) <= CHUNK_BYTES // 100_000 + 1


def test_a_historical_read_skips_most_versions_of_a_hot_key(state):
    flush_one_per_revision(state, [b"hot"] * 2_000)

    with patch.object(Tables, "version", autospec=True, side_effect=Tables.version) as load:
        assert state.keyspaces[0].get(b"hot", position_of(8, 0)) == b"7"

    assert load.call_count <= 2 * LAYOUT.checkpoint_interval + 2


@pytest.mark.parametrize("reverse", [False, True])
def test_reading_a_queue_head_skips_tombstones(state, reverse):
    """Regression: each read stepped over all keys deleted since the last flush."""
    jobs = {b"%04d" % number: b"job" for number in range(1_000)}
    fill(state, 1, jobs)
    keyspace, chunks = state.keyspaces[0], 0

    for revision, job in enumerate(sorted(jobs, reverse=reverse), 2):
        rows, rest, _ = keyspace.scan(b"", b"", reverse=reverse, limit=1)
        chunks += 1
        while not rows:
            rows, rest, _ = keyspace.scan(*rest, reverse=reverse, limit=1)
            chunks += 1
        assert rows[0][0] == job
        keyspace.delete(revision, job)

    assert chunks < 1.1 * len(jobs)


@pytest.mark.parametrize("reverse", [False, True])
def test_a_refilled_gap_does_not_cost_a_chunk_per_key(state, reverse):
    """Scans skip ranges of deleted keys. They must stay fast after those keys are recreated."""
    keys, keyspace = [b"%03d" % number for number in range(100)], state.keyspaces[0]
    put(state, 1, dict.fromkeys(keys, b""))
    put(state, 2, dict.fromkeys(keys))
    assert not keyspace.scan(b"", b"").rows
    put(state, 3, dict.fromkeys(keys, b""))

    rows = keyspace.scan(b"", b"", reverse=reverse).rows

    assert [row[0] for row in rows] == sorted(keys, reverse=reverse)


def test_a_scan_skips_a_deleted_range_that_has_not_been_flushed(state):
    """The scrub's limit counts only live rows, so it would otherwise visit every tombstone."""
    keys, keyspace = [b"%04d" % number for number in range(5_000)], state.keyspaces[0]
    put(state, 1, dict.fromkeys([*keys, b"kept"], b""))
    rest = b"", b"9"
    while rest:
        rest = keyspace.delete_chunk(2, *rest).rest

    assert [row[0] for row in keyspace.scan(b"", b"").rows] == [b"kept"]
    while keyspace.undo(2):
        pass
    assert keyspace.scan(b"", b"").rows[0][0] == keys[0]


def test_a_lagging_watch_decodes_only_its_part_of_a_flush(state):
    """Regression: two lagging watches made a node decode 100,000 keys per page."""
    keys = [b"%04d" % (number * 7 % 5_000) for number in range(5_000)]
    flush_one_per_revision(state, keys)

    chunk = state.keyspaces[0].events(b"", b"", position_of(2_996, 0), LATEST)

    assert chunk.rows
    assert [row[0] for row in chunk.rows] == keys[2_995:][: len(chunk.rows)]
    assert chunk.work < 3 * LAYOUT.segment.rows


def test_a_watch_of_one_key_skips_the_changes_of_other_keys(state):
    flush_one_per_revision(state, [b"%04d" % number for number in range(5_000)])

    chunk = state.keyspaces[0].events(b"4999", b"4999\0", position_of(1, 0), LATEST)

    assert chunk.resume == position_of(5_000, 0)


@pytest.mark.parametrize("is_flushed", [False, True], ids=["in the memtable", "on disk"])
def test_a_flush_compacts_a_bounded_number_of_bytes(is_flushed, state, monkeypatch):
    """Deleting a value reads it, while all other flushes and snapshots wait."""
    limit = 2_000_000
    monkeypatch.setattr("kvorum.storage.state.LAYOUT", LAYOUT._replace(compacted_bytes_min=limit))
    keys = [b"%03d" % number for number in range(200)]
    fill(state, 1, dict.fromkeys(keys, bytes(50_000)))
    (fill if is_flushed else put)(state, 2, dict.fromkeys(keys))

    sizes = [state.data_bytes]
    while len(sizes) == 1 or state.has_garbage:
        fill(state, 2, {}, compacted=2)
        sizes.append(state.data_bytes)

    assert max(before - after for before, after in pairwise(sizes)) < 2 * limit
    assert sizes[-1] < limit // 10


def test_a_new_keyspace_is_complete_although_another_has_used_up_the_budget(state, monkeypatch):
    monkeypatch.setattr("kvorum.storage.state.LAYOUT", LAYOUT._replace(compacted_bytes_min=1))
    fill(state, 1, {b"key": bytes(50_000)})
    put(state, 2, {b"key": None})
    state.freeze(b"", position(2), {0: 2, 1: 0})

    state.flush()

    state.release()
    assert state.keyspaces[1].get(b"key") is None
