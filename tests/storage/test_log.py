"""The log loads what was written, refuses damage, and allows one write at a time."""

import tracemalloc
from collections.abc import Callable, Iterator
from pathlib import Path
from random import Random

import lmdb
import pytest

from kvorum.messages.codec import encode_membership
from kvorum.messages.peer import MEMBERSHIP, NOOP, Entry, HardState, Snapshot
from kvorum.storage import log as log_module
from kvorum.storage.errors import StorageUnusable
from kvorum.storage.lmdb_env import open_environment
from kvorum.storage.log import LoadedLog, LogStore, LogWrite
from tests.storage.fakes import (
    EMPTY_LOG,
    HARD_STATE,
    IDENTITY,
    MEMBERS,
    MemoryLog,
    commands,
    next_write,
    position,
)


@pytest.fixture
def environment(directory: Path) -> Iterator[lmdb.Environment]:
    opened = open_environment(directory / "log", IDENTITY, metasync=False)
    yield opened
    opened.close()


@pytest.fixture(params=["memory", "lmdb"])
def log(request: pytest.FixtureRequest) -> LogStore | MemoryLog:
    """The real store and its in-memory model, which must behave alike."""
    if request.param == "memory":
        return MemoryLog()
    return LogStore(request.getfixturevalue("environment"))


def test_a_new_log_is_empty(log):
    assert log.load(0) == EMPTY_LOG


def test_load_returns_what_was_written(log):
    entries = [Entry(1, NOOP, b""), Entry(1, MEMBERSHIP, encode_membership(MEMBERS))]
    entries += commands(2, b"", b"put", b"\x00" * 5000)

    log.write(0, HardState(2, 3, 4), position(0, 0), 1, entries)

    assert log.load(0) == LoadedLog(HardState(2, 3, 4), position(0, 0), tuple(entries))


def test_loading_keeps_one_copy_of_each_entry_in_memory(environment):
    log = LogStore(environment)
    entries = tuple(commands(1, *[bytes(10_000)] * 100))
    log.write_all([LogWrite(region, HARD_STATE, None, 1, entries) for region in (0, 7)])

    tracemalloc.start()
    try:
        logs = log.load_all()
        retained_bytes, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()

    assert logs[0].entries == logs[7].entries == entries
    assert peak_bytes < 1.1 * retained_bytes


def test_a_conflict_replaces_all_later_entries(log):
    """§5.3: a conflicting entry is deleted along with all that follow it."""
    log.write(0, HARD_STATE, None, 1, commands(1, b"a", b"b", b"c", b"d"))

    log.write(0, HardState(2, 0, 1), None, 2, commands(2, b"B"))

    assert log.load(0).entries == (*commands(1, b"a"), *commands(2, b"B"))


def test_a_base_compacts_earlier_entries(log):
    log.write(0, HARD_STATE, None, 1, commands(1, b"a", b"b", b"c"))

    log.write(0, HARD_STATE, position(2), 4, commands(1, b"d"))

    assert log.load(0) == LoadedLog(HARD_STATE, position(2), tuple(commands(1, b"c", b"d")))


def test_a_reset_leaves_only_the_snapshot(log):
    """Figure 13, step 7: the entire log is discarded."""
    log.write(0, HARD_STATE, None, 1, commands(1, b"a", b"b"))

    log.reset(0, HardState(7, 0, 50), position(50, 6))
    log.write(0, HardState(7, 0, 50), None, 51, commands(7, b"c"))

    expected = LoadedLog(HardState(7, 0, 50), position(50, 6), tuple(commands(7, b"c")))
    assert log.load(0) == expected


def test_regions_share_a_transaction_but_no_entries(log):
    log.write_all(
        [
            LogWrite(1, HARD_STATE, None, 1, commands(1, b"a", b"b")),
            LogWrite(0, HARD_STATE, None, 1, commands(1, b"c")),
            LogWrite(2, HARD_STATE, None, 1, commands(1, b"d")),
        ]
    )

    log.write(1, HARD_STATE, position(1), 2, commands(1, b"B"))
    log.reset(0, HARD_STATE, position(9))

    assert log.load(0).entries == ()
    assert log.load(1).entries == tuple(commands(1, b"B"))
    assert log.load(2).entries == tuple(commands(1, b"d"))


def test_a_gap_fails_an_assertion(log):
    log.write(0, HARD_STATE, None, 1, commands(1, b"a"))

    with pytest.raises(AssertionError, match="gap"):
        log.write(0, HARD_STATE, None, 3, commands(1, b"c"))


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(20))
def test_random_writes_match_the_model(seed, environment):
    random = Random(seed)
    model, log = MemoryLog(), LogStore(environment)
    for _ in range(60):
        region = random.choice((0, 1, 7))
        write = next_write(model, random, region)
        model.write_all([write])
        log.write_all([write])
        assert LogStore(environment).load(region) == model.load(region)


def test_a_large_compaction_is_spread_over_later_writes(environment, monkeypatch):
    monkeypatch.setattr(log_module, "DELETIONS_MIN", 3)
    log = LogStore(environment)
    log.write(0, HARD_STATE, None, 1, commands(1, *[b"x"] * 10))

    log.write(0, HARD_STATE, position(10), 11, ())
    after_one = entries_on_disk(environment)
    loaded = log.load(0)
    for _ in range(3):
        log.write(0, HARD_STATE, None, 11, ())

    assert (after_one, entries_on_disk(environment)) == (7, 0)
    assert loaded == LoadedLog(HARD_STATE, position(10), ())


def test_overwritten_entries_are_deleted_at_once(environment):
    log = LogStore(environment)
    log.write(0, HARD_STATE, None, 1, commands(1, *[b"x"] * 3000))

    log.write(0, HardState(2, 0, 0), None, 1, commands(2, b"y"))

    assert entries_on_disk(environment) == 1


DAMAGE: dict[str, Callable[[bytes, bytes], tuple[bytes, bytes | None]]] = {
    "a flipped bit of the payload": lambda key, value: (key, value[:12] + b"!" + value[13:]),
    "a flipped bit of the term": lambda key, value: (key, b"\x01" + value[1:]),
    "a truncated value": lambda key, value: (key, value[:3]),
    "an entry lost": lambda key, _: (key, None),
    "a misplaced entry": lambda key, value: (key[:-1] + b"\x04", value),
}


@pytest.mark.parametrize("damage", DAMAGE.values(), ids=DAMAGE.keys())
def test_a_damaged_entry_is_refused(damage, environment):
    """LMDB writes are atomic, so a damaged entry is corruption, not a torn write to truncate."""
    log = LogStore(environment)
    log.write(0, HARD_STATE, None, 1, commands(1, b"one", b"two", b"three", b"four"))
    key = bytes(15) + b"\x02"

    with environment.begin(write=True) as txn:
        entries = environment.open_db(b"entries", txn)
        changed, value = damage(key, txn.get(key, db=entries))
        if value is None:
            txn.delete(changed, db=entries)
        else:
            txn.put(changed, value, db=entries)

    with pytest.raises(StorageUnusable, match=r"the log is damaged: (the row|entry 2)"):
        log.load(0)


@pytest.mark.parametrize("name", [b"hard_state", b"base"])
def test_a_damaged_hard_state_or_base_is_refused(name, environment):
    log = LogStore(environment)
    log.write(0, HARD_STATE, position(0, 0), 1, commands(1, b"one"))

    with environment.begin(write=True) as txn:
        raw = txn.get(name + bytes(8))
        txn.put(name + bytes(8), b"\x01" + raw[1:])

    with pytest.raises(StorageUnusable, match="damaged"):
        log.load(0)


def test_entries_without_their_hard_state_are_refused(environment):
    """Without its term and vote, the server might vote twice."""
    log = LogStore(environment)
    log.write(0, HARD_STATE, None, 1, commands(1, b"one"))

    with environment.begin(write=True) as txn:
        txn.delete(b"hard_state" + bytes(8))

    with pytest.raises(StorageUnusable, match="impossible term"):
        log.load(0)


def test_concurrent_writes_fail_an_assertion(environment, monkeypatch):
    """In one thread, LMDB would deadlock on the second write."""
    log = LogStore(environment)
    monkeypatch.setattr(
        log_module, "_hard_state_row", lambda *_: log.write(0, HARD_STATE, None, 1, ())
    )

    with pytest.raises(AssertionError, match="two threads"):
        log.write(0, HARD_STATE, None, 1, ())


def test_the_base_keeps_its_membership(environment):
    base = Snapshot(0, 0, MEMBERS._replace(learners=(4,), removed=(9,)))

    LogStore(environment).write(0, HARD_STATE, base, 1, ())

    assert LogStore(environment).load(0).base == base


def entries_on_disk(environment: lmdb.Environment) -> int:
    with environment.begin() as txn:
        return txn.stat(environment.open_db(b"entries", txn, create=False))["entries"]
