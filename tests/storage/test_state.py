"""The state behaves like a dict, and the disk always holds it as of one applied index."""

from threading import Thread

import pytest

from kvorum.messages.client import KEY_BYTES_LIMIT
from kvorum.messages.history import position_of
from kvorum.messages.peer import Membership, Snapshot
from kvorum.storage import lmdb_env
from kvorum.storage.errors import StorageUnusable
from kvorum.storage.mvcc import tables
from kvorum.storage.mvcc.memtable import VERSION_OVERHEAD_BYTES
from kvorum.storage.mvcc.table import Table
from kvorum.storage.state import LAYOUT, StateStore
from tests.storage.fakes import fill, pairs, position, put, scan
from tests.storage.pages import PAGE_BYTES


def test_a_new_state_is_empty(state):
    assert state.load() == (0, b"")
    assert state.last_included == Snapshot(0, 0, Membership())
    assert state.keyspaces[0].get(b"key") is None
    assert pairs(state) == []


def test_a_flush_writes_keys_meta_and_position_atomically(environment, state):
    state.keyspaces[0].put(5, b"a", b"1")
    state.keyspaces[0].put(6, b"b", b"")
    state.freeze(b"sessions", position(7), {0: 0})
    state.keyspaces[0].put(7, b"a", b"2")
    state.flush()
    state.release()
    state.close()

    reopened = StateStore(environment)

    assert (
        reopened.keyspaces[0].get(b"a"),
        reopened.keyspaces[0].get(b"b"),
        reopened.keyspaces[0].get(b"c"),
    ) == (b"1", b"", None)
    assert reopened.load() == (7, b"sessions")
    assert reopened.keyspaces[0].last == position_of(6, 0)
    assert reopened.last_included == position(7)
    assert not reopened.installed
    reopened.close()


def test_unflushed_changes_are_lost_on_close(environment, state):
    fill(state, 1, {b"a": b"1"})
    state.keyspaces[0].put(2, b"a", b"2")
    state.keyspaces[0].delete(2, b"a")
    state.close()

    reopened = StateStore(environment)

    assert (reopened.applied_index, reopened.keyspaces[0].get(b"a")) == (1, b"1")
    reopened.close()


def test_newer_layers_hide_older_ones(state):
    """The memtable hides the frozen memtable, which hides the disk, even with deletions."""
    fill(state, 1, {b"a": b"disk", b"b": b"disk", b"c": b"disk", b"d": b"disk"})
    put(state, 2, {b"b": b"frozen", b"c": None, b"d": b"frozen"})
    state.freeze(b"", position(2), {0: 0})
    put(state, 3, {b"d": b"memory", b"c": b"memory", b"a": None})

    result = [state.keyspaces[0].get(key) for key in (b"a", b"b", b"c", b"d")]
    assert result == [None, b"frozen", b"memory", b"memory"]
    assert pairs(state) == [(b"b", b"frozen"), (b"c", b"memory"), (b"d", b"memory")]


def test_a_scan_includes_start_and_excludes_end(state):
    fill(state, 1, {b"a": b"1", b"c": b"3", b"e": b"5"})
    put(state, 2, {b"b": b"2", b"d": b"4"})

    def keys(start: bytes, end: bytes) -> list[bytes]:
        forward = [key for key, *_ in scan(state.keyspaces[0], start, end)]
        backward = [key for key, *_ in scan(state.keyspaces[0], start, end, reverse=True)]
        assert backward == forward[::-1]
        return forward

    assert keys(b"b", b"d") == [b"b", b"c"]
    assert keys(b"b", b"") == [b"b", b"c", b"d", b"e"]
    assert keys(b"f", b"") == []
    assert keys(b"d", b"b") == []


def test_a_scan_sees_keys_added_since_the_last_scan(state):
    """The memtable sorts its keys lazily."""
    put(state, 1, {b"m": b"1"})
    assert pairs(state) == [(b"m", b"1")]

    put(state, 2, {b"z": b"2", b"a": b"0", b"m": b"9"})

    assert pairs(state) == [(b"a", b"0"), (b"m", b"9"), (b"z", b"2")]


def test_the_memtable_reports_its_size(state):
    put(state, 1, {b"key": bytes(1000), b"gone": b""})
    put(state, 2, {b"key": bytes(10), b"gone": None})

    assert state.memtable_keys == 2
    assert state.memtable_bytes == 4 * VERSION_OVERHEAD_BYTES + 2 * len(b"key" + b"gone") + 1010

    state.freeze(b"", position(1), {0: 0})
    assert (state.memtable_keys, state.memtable_bytes) == (0, 0)


def test_the_flush_size_includes_rewritten_pages(state):
    fill(state, 1, {b"%05d" % number: bytes(950) for number in range(1_000)})
    keys_per_page = PAGE_BYTES / 1_024
    change_bytes = VERSION_OVERHEAD_BYTES + 5
    page = PAGE_BYTES

    put(state, 2, {b"00007": b""})
    assert state.memtable_bytes == change_bytes + page
    put(state, 3, {b"%05d" % number: b"" for number in range(1_000)})

    pages = (state.memtable_bytes - 1_001 * change_bytes) / page
    assert 1_000 / keys_per_page <= pages < 2_000 / keys_per_page


def test_new_versions_fill_their_pages(state):
    fill(state, 1, {b"%d" % number: bytes(1_000) for number in range(3_000)})

    assert state.data_bytes < 3_000 * 1_600


def test_the_flush_size_counts_an_appended_value_once(state):
    fill(state, 1, {b"log": bytes(100_000)})
    for revision in (2, 3):
        state.keyspaces[0].append(revision, b"log", b"12345")

    changes = 2 * (VERSION_OVERHEAD_BYTES + len(b"log"))
    assert state.keyspaces[0].memtable.memory_bytes == changes + 100_010


def test_a_flush_copies_few_large_values_at_once(state, monkeypatch):
    monkeypatch.setattr(tables, "BATCH_BYTES", 1_000_000)
    sizes, write = [], Table.append

    def record_size(table, keys, bodies):
        sizes.append(sum(map(len, bodies)))
        write(table, keys, bodies)

    monkeypatch.setattr(Table, "append", record_size)
    fill(state, 1, {b"%03d" % number: bytes(100_000) for number in range(300)})

    assert sum(sizes) > 30_000_000
    assert max(sizes) < 2_000_000


def test_a_flush_unmaps_pages_as_it_proceeds(state, monkeypatch):
    unmapped = []
    monkeypatch.setattr(lmdb_env, "UNMAP_INTERVAL_S", 0)
    monkeypatch.setattr(state.disk, "unmap_pages", lambda: unmapped.append(True))
    put(state, 1, {b"%d" % number: b"v" for number in range(5 * LAYOUT.batch)})
    state.freeze(b"", position(1), {0: 0})

    state.flush()

    assert len(unmapped) >= 5


def test_a_key_may_be_much_longer_than_lmdb_allows(state):
    longest = bytes([255]) * KEY_BYTES_LIMIT
    fill(state, 1, {longest: b"value", longest[1:]: b"shorter"})

    assert state.keyspaces[0].get(longest) == b"value"
    assert pairs(state) == [(longest[1:], b"shorter"), (longest, b"value")]


def test_freezing_twice_fails_an_assertion(state):
    """Otherwise the later memtable could become durable first."""
    state.freeze(b"", position(1), {0: 0})

    with pytest.raises(AssertionError, match="not released"):
        state.freeze(b"", position(2), {0: 0})


def test_release_before_flush_changes_nothing(state):
    """The response to an earlier flush may arrive late."""
    put(state, 1, {b"a": b"1"})
    state.freeze(b"", position(1), {0: 0})

    state.release()

    assert (state.keyspaces[0].get(b"a"), state.applied_index, state.is_flushing) == (b"1", 0, True)
    state.flush()
    state.release()
    assert (state.keyspaces[0].get(b"a"), state.applied_index, state.is_flushing) == (
        b"1",
        1,
        False,
    )


def test_a_flush_after_adopt_is_a_no_op(state):
    put(state, 1, {b"a": b"1"})
    state.freeze(b"", position(1), {0: 0})
    state.adopt()

    state.flush()
    state.release()

    assert (state.keyspaces[0].get(b"a"), state.applied_index) == (None, 0)


@pytest.mark.slow
def test_reads_continue_during_a_background_flush(state):
    old = {b"%d" % number: b"old" for number in range(20_000)}
    fill(state, 1, old)
    put(state, 2, dict.fromkeys(old, b"new"))
    state.freeze(b"", position(2), {0: 0})
    thread = Thread(target=state.flush)
    thread.start()

    reads = 0
    while thread.is_alive():
        assert state.keyspaces[0].get(b"%d" % (reads % 20_000)) == b"new"
        state.keyspaces[0].put(3 + reads, b"other", b"%d" % reads)
        reads += 1
    thread.join()
    state.release()

    assert reads
    assert {state.keyspaces[0].get(key) for key in old} == {b"new"}
    assert state.keyspaces[0].get(b"other") == b"%d" % (reads - 1)


@pytest.mark.slow
def test_an_old_read_transaction_does_not_outlive_a_flush(environment, state):
    """Flushing the same keys repeatedly reuses pages, so the file stops growing."""
    sizes = []
    for index in range(1, 41):
        fill(state, index, {b"%d" % number: bytes(200) for number in range(1000)}, compacted=index)
        sizes.append(environment.info()["last_pgno"])

    assert sizes[-1] <= 2 * sizes[4]


def test_a_damaged_header_is_refused(environment, state):
    fill(state, 1, {b"a": b"1"})
    state.close()
    with environment.begin(write=True) as txn:
        raw = txn.get(b"saved")
        txn.put(b"saved", raw[:9] + b"!" + raw[10:])

    with pytest.raises(StorageUnusable, match="damaged"):
        StateStore(environment)
