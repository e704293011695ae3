"""The state: at every moment a dict, on disk always that dict as of one applied index."""

import os
from collections.abc import Mapping
from threading import Thread

import pytest

from kvorum.messages.peer import Membership, Snapshot
from kvorum.storage import state as state_file
from kvorum.storage.environment import StorageRefused
from kvorum.storage.mvcc.memtable import CHANGE_OVERHEAD_BYTES
from kvorum.storage.mvcc.rows import KEY_BYTES_MAX, flushed
from kvorum.storage.state import CHUNK_KEYS_MAX, StateStore
from tests.storage.fakes import fill, pairs, place


def test_a_new_state_is_empty(state):
    """Nothing was applied, and nothing is known of the state machine."""
    assert state.load() == (0, b"")
    assert state.last_included == Snapshot(0, 0, Membership())
    assert state.keyspaces[0].get(b"key") is None
    assert pairs(state) == []


def test_a_flush_keeps_keys_meta_and_place_together(environment, state):
    """D3: whoever opens the state finds all three as of the same applied index."""
    state.keyspaces[0].put(5, b"a", b"1")
    state.keyspaces[0].put(6, b"b", b"")
    state.freeze(b"sessions", place(7), 6, {0: 0})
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
    assert reopened.keyspaces[0].revision == 6
    assert reopened.last_included == place(7)
    assert not reopened.installed
    reopened.close()


def test_what_was_not_flushed_is_the_logs_to_bring_back(environment, state):
    """DESIGN 3: a crash takes the memtable; entries behind the applied index are applied again."""
    fill(state, 1, {b"a": b"1"})
    state.keyspaces[0].put(2, b"a", b"2")
    state.keyspaces[0].put(2, b"b", None)
    state.close()

    reopened = StateStore(environment)

    assert (reopened.applied_index, reopened.keyspaces[0].get(b"a")) == (1, b"1")
    reopened.close()


def test_each_layer_hides_the_ones_below(state):
    """Memtable over frozen over disk, deletions as well as values."""
    fill(state, 1, {b"a": b"disk", b"b": b"disk", b"c": b"disk", b"d": b"disk"})
    put(state, 2, {b"b": b"frozen", b"c": None, b"d": b"frozen"})
    state.freeze(b"", place(2), 2, {0: 0})
    put(state, 3, {b"d": b"memory", b"c": b"memory", b"a": None})

    found = [state.keyspaces[0].get(key) for key in (b"a", b"b", b"c", b"d")]
    assert found == [None, b"frozen", b"memory", b"memory"]
    assert pairs(state) == [(b"b", b"frozen"), (b"c", b"memory"), (b"d", b"memory")]


def test_a_scan_ends_before_last(state):
    """The first key asked for is in it, the last one is not; None is the end of all keys."""
    fill(state, 1, {b"a": b"1", b"c": b"3", b"e": b"5"})
    put(state, 2, {b"b": b"2", b"d": b"4"})

    def keys(first: bytes, last: bytes | None) -> list[bytes]:
        forward = [key for key, _ in state.keyspaces[0].scan(first, last)]
        backward = [key for key, _ in state.keyspaces[0].scan(first, last, reverse=True)]
        assert backward == forward[::-1]
        return forward

    assert keys(b"b", b"d") == [b"b", b"c"]
    assert keys(b"b", None) == [b"b", b"c", b"d", b"e"]
    assert keys(b"f", None) == []
    assert keys(b"d", b"b") == []


def test_a_scan_sees_keys_put_after_the_one_before(state):
    """The memtable's order is kept up lazily, never wrongly."""
    put(state, 1, {b"m": b"1"})
    assert pairs(state) == [(b"m", b"1")]

    put(state, 2, {b"z": b"2", b"a": b"0", b"m": b"9"})

    assert pairs(state) == [(b"a", b"0"), (b"m", b"9"), (b"z", b"2")]


def test_the_memtable_says_how_much_it_holds(state):
    """O3: its owner flushes by size; each change counts, and none is free."""
    put(state, 1, {b"key": bytes(1000)})
    put(state, 2, {b"key": bytes(10), b"gone": None})

    assert state.memtable_keys == 2
    assert state.memtable_bytes == 3 * CHANGE_OVERHEAD_BYTES + 2 * len(b"key") + 1010 + len(b"gone")

    state.freeze(b"", place(1), 2, {0: 0})
    assert (state.memtable_keys, state.memtable_bytes) == (0, 0)


def test_a_flush_weighs_what_it_rewrites(state):
    """O3: LMDB holds a page for each key it changes, but none twice, and keeps that memory."""
    fill(state, 1, {b"%05d" % number: bytes(950) for number in range(1_000)})
    own = CHANGE_OVERHEAD_BYTES + 5
    page = os.sysconf("SC_PAGE_SIZE")

    put(state, 2, {b"00007": b""})
    assert state.memtable_bytes == own + page
    put(state, 3, {b"%05d" % number: b"" for number in range(1_000)})

    pages = (state.memtable_bytes - 1_001 * own) / page
    assert 1_000 / 4 <= pages < 1_000 / 2, "three or so of these keys fit into a page"


def test_an_append_weighs_what_it_rewrites(state):
    """O3: a flush writes the whole value again, once, however many appends there were."""
    fill(state, 1, {b"log": bytes(100_000)})
    for revision in (2, 3):
        state.keyspaces[0].append(revision, b"log", b"12345")

    changes = 2 * (CHANGE_OVERHEAD_BYTES + len(b"log"))
    assert state.keyspaces[0].memtable.bytes == changes + 100_005 + 5
    state.keyspaces[0].undo(2)
    assert state.keyspaces[0].memtable.bytes == 0


def test_a_flush_holds_few_long_values(state, monkeypatch):
    """O3: small changes to long values weigh little, but their history has the whole values."""
    monkeypatch.setattr(state_file, "CHUNK_BYTES", 1_000_000)
    long = {b"%03d" % number: bytes(100_000) for number in range(300)}
    fill(state, 1, long)
    sizes = []

    def watched(memtable, revision, compacted, rows, part):
        found = flushed(memtable, revision, compacted, rows, part)
        sizes.append(sum(len(value) for _, value in found.histories))
        return found

    monkeypatch.setattr(state_file, "flushed", watched)
    fill(state, 2, dict.fromkeys(long, b""))

    assert sum(sizes) > 30_000_000
    assert max(sizes) < 2_000_000


def test_a_flush_lets_go_what_it_has_read_as_it_goes_on(state, monkeypatch):
    """Keys lie all over the file: at its end a flush would have mapped all of it."""
    let_go = []
    monkeypatch.setattr(state.disk, "let_pages_go", lambda: let_go.append(True))
    put(state, 1, {b"%d" % number: b"v" for number in range(5 * CHUNK_KEYS_MAX)})
    state.freeze(b"", place(1), 1, {0: 0})

    state.flush()

    assert len(let_go) >= 5


def test_keys_are_bounded_by_what_lmdb_takes(state):
    """The longest key can be kept; a longer or empty one should have been refused before."""
    longest = bytes([255]) * KEY_BYTES_MAX
    fill(state, 1, {longest: b"value"})
    assert state.keyspaces[0].get(longest) == b"value"

    for key in (b"", longest + b"x"):
        with pytest.raises(AssertionError):
            state.keyspaces[0].put(2, key, b"value")


def test_two_frozen_memtables_are_a_bug(state):
    """The owner waits for a flush to be over; else the later could become durable first."""
    state.freeze(b"", place(1), 1, {0: 0})

    with pytest.raises(AssertionError, match="not released"):
        state.freeze(b"", place(2), 2, {0: 0})


def test_what_is_not_durable_is_not_forgotten(state):
    """A release() before its flush() changes nothing: the word of an earlier one may come late."""
    put(state, 1, {b"a": b"1"})
    state.freeze(b"", place(1), 1, {0: 0})

    state.release()

    assert (state.keyspaces[0].get(b"a"), state.applied_index, state.is_flushing) == (b"1", 0, True)
    state.flush()
    state.release()
    assert (state.keyspaces[0].get(b"a"), state.applied_index, state.is_flushing) == (
        b"1",
        1,
        False,
    )


def test_a_flush_of_nothing_is_nothing(state):
    """Its memtable was dropped for a snapshot before the thread came to it."""
    put(state, 1, {b"a": b"1"})
    state.freeze(b"", place(1), 1, {0: 0})
    state.adopt()

    state.flush()
    state.release()

    assert (state.keyspaces[0].get(b"a"), state.applied_index) == (None, 0)


def test_reads_go_on_while_a_thread_flushes(state):
    """O6: no key is missing or old, before, during and after the flush; nobody takes a lock."""
    old = {b"%d" % number: b"old" for number in range(20_000)}
    fill(state, 1, old)
    put(state, 2, dict.fromkeys(old, b"new"))
    state.freeze(b"", place(2), 2, {0: 0})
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


def test_an_old_read_transaction_does_not_outlive_a_flush(environment, state):
    """O2: flushes over the same keys reuse pages, so the file stops growing.

    Where history is kept it grows, so all but the latest is forgotten here.
    """
    sizes = []
    for index in range(1, 41):
        fill(state, index, {b"%d" % number: bytes(200) for number in range(1000)}, compacted=index)
        sizes.append(environment.info()["last_pgno"])

    assert sizes[-1] <= 2 * sizes[4]


def test_a_damaged_record_of_the_state_is_refused(environment, state):
    """D6: a state that does not know where it stands must not be replayed onto."""
    fill(state, 1, {b"a": b"1"})
    state.close()
    with environment.begin(write=True) as txn:
        raw = txn.get(b"saved")
        txn.put(b"saved", raw[:9] + b"!" + raw[10:])

    with pytest.raises(StorageRefused, match="damaged"):
        StateStore(environment)


def put(state: StateStore, revision: int, values: Mapping[bytes, bytes | None]) -> None:
    """Let these changes make a revision."""
    for key, value in values.items():
        state.keyspaces[0].put(revision, key, value)
