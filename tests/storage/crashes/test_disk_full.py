"""On a full disk writes are refused and reads continue. Writes resume once there is space."""

import pytest

from kvorum.messages.peer import MEMBERSHIP, NOOP, Entry, HardState
from kvorum.storage import lmdb_env
from kvorum.storage.directory import open_node
from kvorum.storage.errors import OutOfSpace
from kvorum.storage.lmdb_env import free_bytes
from kvorum.storage.log import LogStore
from kvorum.storage.snapshot import SnapshotWriter
from kvorum.storage.state import StateStore
from tests.storage.chunks import read, stage
from tests.storage.fakes import (
    DISK_BYTES,
    HARD_STATE,
    IDENTITY,
    NO_RESERVE,
    commands,
    fill,
    pairs,
    position,
)
from tests.support.smalldisk import fill_disk

pytestmark = pytest.mark.exhaustive


def test_a_log_survives_a_full_disk(opened, small_disk):
    log = LogStore(opened.log, NO_RESERVE)
    last = write_until_full(log)
    assert 0 < last == len(log.load(0).entries)

    log.write(0, HARD_STATE, position(last), last + 1, ())
    for _ in range(2 * last):  # compaction freed pages, so the file need not grow
        log.write(0, HARD_STATE, None, last + 1, commands(1, bytes(10_000)))

    assert log.load(0).entries == tuple(commands(1, bytes(10_000)))
    assert free_bytes(small_disk) < DISK_BYTES // 4


def test_deleting_compacted_entries_makes_space_for_a_blocked_write(opened):
    """Later writes normally delete compacted entries, but they queue behind the blocked write."""
    log = LogStore(opened.log, NO_RESERVE)
    last = write_until_full(log)
    log.write(0, HARD_STATE, position(last), last + 1, ())
    entries = commands(1, *[bytes(10_000)] * (last // 2))
    with pytest.raises(OutOfSpace):
        log.write(0, HARD_STATE, None, last + 1, entries)

    log.delete_compacted()
    log.write(0, HARD_STATE, None, last + 1, entries)
    assert log.load(0).entries == tuple(entries)


def test_a_refused_write_succeeds_once_space_is_freed(opened, small_disk):
    log = LogStore(opened.log, NO_RESERVE)
    fill_disk(small_disk)
    entries = commands(1, *[bytes(1000)] * 1000)
    for _ in range(3):
        with pytest.raises(OutOfSpace):
            log.write(0, HARD_STATE, None, 1, entries)

    (small_disk / "ballast").unlink()
    log.write(0, HARD_STATE, None, 1, entries)

    assert log.load(0).entries == tuple(entries)


def test_a_flush_survives_a_full_disk(opened, small_disk):
    """The frozen memtable stays readable until a later flush succeeds."""
    state = StateStore(opened.state, NO_RESERVE)
    fill(state, 1, {b"a": b"old"})
    fill_disk(small_disk)
    for number in range(1000):
        state.keyspaces[0].put(2, b"%d" % number, bytes(1000))
    state.freeze(b"new", position(2), {0: 0})
    with pytest.raises(OutOfSpace):
        state.flush()
    assert (state.keyspaces[0].get(b"a"), state.keyspaces[0].get(b"7"), state.applied_index) == (
        b"old",
        bytes(1000),
        1,
    )

    (small_disk / "ballast").unlink()
    state.flush()
    state.release()

    assert (state.keyspaces[0].get(b"7"), state.load()) == (bytes(1000), (2, b"new"))
    state.close()


def test_deletions_free_space_on_a_full_disk(opened, small_disk):
    """LMDB reuses the pages of deleted values, once their history is compacted."""
    state = StateStore(opened.state, DISK_BYTES // 16)
    last = 0
    while state.has_space():
        last += 1
        fill(state, last, {b"%04d" % (10 * last + offset): bytes(10_000) for offset in range(10)})
    free = free_bytes(small_disk)

    for number in range(10, 10 * last):
        state.keyspaces[0].delete(last + 1, b"%04d" % number)
    state.freeze(b"", position(last + 1), {0: 0})
    state.flush()
    state.release()
    assert state.keyspaces[0].get(b"0010") is None
    assert not state.has_space(), "the history still holds the values"
    state.keyspaces[0].put(last + 2, b"later", b"value")
    state.freeze(b"", position(last + 2), {0: last + 1})
    state.flush()
    state.release()

    assert [key for key, _ in pairs(state)][-1:] == [b"later"]
    assert len(pairs(state)) == 11, "ten old keys and the new one remain"
    assert state.has_space()
    for offset in range(1, last // 2):
        fill(
            state,
            last + 2 + offset,
            {b"%04d" % (10 * offset + offset): bytes(10_000) for offset in range(10)},
        )
    assert free_bytes(small_disk) <= free
    state.close()


def test_staging_survives_a_full_disk(opened, small_disk, directory):
    other_node = open_node(directory / "n2", IDENTITY)
    source = StateStore(other_node.state)
    fill(source, 9, {b"%04d" % number: bytes(1000) for number in range(1000)})
    chunks = read(source, 100_000)
    state = StateStore(opened.state, NO_RESERVE)
    fill(state, 1, {b"a": b"old"})
    writer = SnapshotWriter(state, position(9))
    stage(writer, chunks[:2])
    fill_disk(small_disk)

    with pytest.raises(OutOfSpace):
        stage(writer, chunks[2:])
    assert not writer.is_complete
    assert state.keyspaces[0].get(b"a") == b"old"

    (small_disk / "ballast").unlink()
    stage(writer, chunks)
    writer.install()
    state.adopt()
    assert pairs(state) == pairs(source)
    state.close()
    source.close()
    other_node.close()


def test_a_node_starts_on_a_full_disk(small_disk):
    node = open_node(small_disk / "n1", IDENTITY)
    LogStore(node.log, NO_RESERVE).write(0, HARD_STATE, None, 1, commands(1, b"a"))
    state = StateStore(node.state, NO_RESERVE)
    fill(state, 1, {b"a": b"1"})
    state.close()
    node.close()
    fill_disk(small_disk)

    node = open_node(small_disk / "n1", IDENTITY)
    state = StateStore(node.state)

    assert (state.keyspaces[0].get(b"a"), len(LogStore(node.log).load(0).entries)) == (b"1", 1)
    state.close()
    node.close()


def test_commands_are_refused_before_the_disk_is_full(directory, monkeypatch):
    """The reserve is for terms, votes, no-ops, membership changes, compactions and flushes."""
    node = open_node(directory / "n1", IDENTITY)
    log, state = LogStore(node.log, DISK_BYTES), StateStore(node.state, DISK_BYTES)
    monkeypatch.setattr(lmdb_env, "free_bytes", lambda _: DISK_BYTES // 2)

    with pytest.raises(OutOfSpace):
        log.write(0, HARD_STATE, None, 1, commands(1, b"a"))
    assert not state.has_space()
    fill(state, 1, {b"a": b"1"})
    log.write(0, HardState(5, 3, 0), position(0, 0), 1, [Entry(5, NOOP, b"")])
    log.write(0, HardState(5, 3, 0), None, 2, [Entry(5, MEMBERSHIP, b"")])
    assert log.load(0).hard_state == HardState(5, 3, 0)

    monkeypatch.undo()
    log.write(0, HardState(5, 3, 0), None, 3, commands(5, b"a"))
    assert (len(log.load(0).entries), state.applied_index) == (3, 1)
    assert state.has_space()
    state.close()
    node.close()


def write_until_full(log: LogStore) -> int:
    """Append until the disk is full, and return the last index written."""
    last = 0
    while True:
        try:
            log.write(0, HARD_STATE, None, last + 1, commands(1, *[bytes(10_000)] * 20))
        except OutOfSpace:
            return last
        last += 20
