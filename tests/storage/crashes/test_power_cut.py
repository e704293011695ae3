"""After a power failure, the log has every acknowledged write, whichever other pages survived."""

import os
from collections.abc import Callable
from pathlib import Path
from random import Random
from typing import Any

import lmdb
import pytest

from kvorum.messages.peer import HardState
from kvorum.storage import lmdb_env, tail
from kvorum.storage.directory import open_node
from kvorum.storage.errors import OutOfSpace, StorageUnusable
from kvorum.storage.lmdb_env import RESERVE, open_log
from kvorum.storage.log import LogStore
from kvorum.storage.tail import REPLAY_FILE, TAIL_BYTES_MAX
from tests.storage.crashes.test_disk_full import fill_disk
from tests.storage.fakes import IDENTITY, MemoryLog, commands, next_write, position

PAGE_BYTES = 4096
META_PAGES_BYTES = 2 * PAGE_BYTES
REGIONS = (0, 7)
HARD_STATE = HardState(1, 2, 0)


class SyncCounter:
    """Wraps an environment and counts explicit syncs of its meta page."""

    def __init__(self, environment: lmdb.Environment) -> None:
        self.environment = environment
        self.syncs = 0

    def sync(self, force: bool) -> None:
        assert force
        self.environment.sync(True)
        self.syncs += 1

    def __getattr__(self, name: str) -> Any:  # noqa: ANN401 - of any kind
        return getattr(self.environment, name)


class Host:
    """A log on a simulated disk, where a power failure may lose anything that was not synced."""

    environment: SyncCounter

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self._starts = 0
        self.start(b"")

    def start(self, disk: bytes, replay: bytes = b"") -> None:
        """Restart from this disk image and replay file."""
        if self._starts:
            self.environment.close()
        self._starts += 1
        self.path = self.directory / str(self._starts)
        self.path.mkdir()
        if disk:
            (self.path / "data.mdb").write_bytes(disk)
        if replay:
            (self.path / REPLAY_FILE).write_bytes(replay)
        self.environment = SyncCounter(open_log(self.path, IDENTITY, must_exist=bool(disk)))
        assert not self.environment.flags()["metasync"]
        self.log = LogStore(self.environment)  # type: ignore[arg-type]
        self.environment.sync(True)
        self.meta_pages = [self.disk()[:META_PAGES_BYTES]]

    def disk(self) -> bytes:
        """Return the file's contents as seen through the page cache."""
        return (self.path / "data.mdb").read_bytes()

    def do(self, action: Callable[[LogStore], None]) -> tuple[bytes, bytes, list[bytes]]:
        """Run an action on the log.

        Returns:
            The file's contents before and after the action, and each version of LMDB's meta pages
            that a power failure during the action could leave on disk.
        """
        before, meta_pages, syncs = self.disk(), self.meta_pages, self.environment.syncs
        action(self.log)
        after = self.disk()
        # LMDB syncs before it writes the new meta page, which persists the previous one.
        self.meta_pages = [after[:META_PAGES_BYTES]]
        if self.environment.syncs == syncs:
            self.meta_pages.append(before[:META_PAGES_BYTES])
        return before, after, meta_pages


def torn(before: bytes, after: bytes, random: Random) -> bytes:
    """Return a disk image with a random subset of the changed data pages."""
    size = random.choice((len(before), len(after)))
    mixed = bytearray(before[:size].ljust(size, b"\0"))
    share = random.choice((0.1, 0.5, 0.9, 1.0))
    for start in range(META_PAGES_BYTES, size, PAGE_BYTES):
        if random.random() < share:
            mixed[start : start + PAGE_BYTES] = after[start : start + PAGE_BYTES]
    return bytes(mixed)


@pytest.mark.parametrize("seed", range(60))
def test_a_power_failure_loses_nothing_that_was_acknowledged(seed, directory):
    """The power fails during writes, after writes, and during recovery."""
    random = Random(seed)
    host, model = Host(directory), MemoryLog()
    for _ in range(40):
        old = summary(model)
        writes = [next_write(model, random, region) for region in random.choice(CHOICES)]
        before, after, meta_pages = host.do(lambda log: log.write_all(writes))  # noqa: B023
        model.write_all(writes)
        new = summary(model)
        assert summary(host.log) == new
        roll = random.random()
        if roll < 0.2:  # after the acknowledgement
            restart(host, random.choice(host.meta_pages) + after[META_PAGES_BYTES:], random)
            assert summary(host.log) == new
        elif roll < 0.4:  # before it
            disk = torn(before, after, random)
            restart(host, random.choice(meta_pages) + disk[META_PAGES_BYTES:], random)
            assert summary(host.log) in (old, new)
            model.regions = {region: host.log.load(region) for region in REGIONS}


CHOICES = ((0,), (0,), (7,), REGIONS)


def restart(host: Host, disk: bytes, random: Random) -> None:
    """Restart, sometimes with a second power failure during the replay."""
    replay = []

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(tail, "_write_replay_file", lambda _, raw: replay.append(raw))
        host.start(disk)
    loaded = summary(host.log)
    if replay and random.random() < 0.5:
        half = disk[:META_PAGES_BYTES] + torn(disk, host.disk(), random)[META_PAGES_BYTES:]
        host.start(half, replay[0])
        assert summary(host.log) == loaded
        assert not (host.path / REPLAY_FILE).exists()


def summary(log: LogStore | MemoryLog) -> list[object]:
    """Summarize the log, because pytest takes minutes to diff thousands of entries."""
    loaded = [log.load(region) for region in REGIONS]
    return [(hard_state, base, len(entries), hash(entries)) for hard_state, base, entries in loaded]


@pytest.mark.parametrize("size", [1, 300, 20_000, TAIL_BYTES_MAX - 200])
def test_a_small_append_is_recovered_without_its_meta_page(size, directory):
    """Recovery finds its copy of the append, whether stored inline or on LMDB overflow pages."""
    host = Host(directory)
    host.log.write(0, HARD_STATE, None, 1, commands(1, b"a"))
    _, after, _ = host.do(lambda log: log.write(0, HARD_STATE, None, 2, commands(1, b"b" * size)))

    assert len(host.meta_pages) == 2, "the meta page must not have been synced"
    host.start(host.meta_pages[1] + after[META_PAGES_BYTES:])

    assert host.log.load(0).entries == tuple(commands(1, b"a", b"b" * size))


NO_TAIL: dict[str, Callable[[LogStore], None]] = {
    "long": lambda log: log.write(0, HARD_STATE, None, 3, commands(1, b"c" * TAIL_BYTES_MAX)),
    "a conflict": lambda log: log.write(0, HardState(2, 0, 0), None, 2, commands(2, b"B")),
    "a compaction": lambda log: log.write(0, HARD_STATE, position(1), 3, ()),
    "an installed snapshot": lambda log: log.reset(0, HARD_STATE, position(9)),
}


@pytest.mark.parametrize("action", NO_TAIL.values(), ids=NO_TAIL.keys())
def test_writes_without_a_tail_are_synced_twice(action, directory):
    host = Host(directory)
    host.log.write(0, HARD_STATE, None, 1, commands(1, b"a", b"b"))

    host.do(action)

    assert len(host.meta_pages) == 1


def test_the_last_attempt_of_a_retried_write_is_replayed(directory):
    """A write aborted by a full disk may leave a valid recovery record, which must be ignored."""
    host = Host(directory)
    host.log.write(0, HARD_STATE, None, 1, commands(1, b"a"))
    txn = host.environment.begin(write=True)
    host.log._tails.put(txn, [tail.Row(b"hard_state", b"of the first attempt", True)])
    attempt = txn.get(tail.KEY)
    txn.abort()
    _, after, _ = host.do(lambda log: log.write(0, HARD_STATE, None, 2, commands(1, b"b")))

    host.start(host.meta_pages[1] + after[META_PAGES_BYTES:], attempt)

    assert host.log.load(0).entries == tuple(commands(1, b"a", b"b"))
    with host.environment.begin() as txn:
        assert txn.get(b"hard_state") is None


@pytest.mark.parametrize("size", [300, 20_000])
def test_a_tail_is_not_replayed_over_a_later_transaction_without_one(size, directory):
    host = Host(directory)
    host.log.write(0, HARD_STATE, None, 1, commands(1, b"a"))
    _, after, _ = host.do(lambda log: log.write(0, HARD_STATE, None, 2, commands(1, b"b" * size)))
    disk = host.meta_pages[1] + after[META_PAGES_BYTES:]
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(lmdb_env, "replay_lost_appends", lambda _: None)
        patch.setattr(tail.Tails, "put", lambda *_: None)
        host.start(disk)
        host.log.write(0, HardState(3, 1, 0), None, 2, ())

    host.start(host.disk())
    assert host.log.load(0).hard_state == HardState(3, 1, 0)
    assert host.log.load(0).entries == tuple(commands(1, b"a"))

    host.log.write(0, HardState(3, 1, 0), None, 2, commands(3, b"c"))
    _, after, _ = host.do(lambda log: log.write(0, HardState(3, 1, 0), None, 3, commands(3, b"d")))
    host.start(host.meta_pages[1] + after[META_PAGES_BYTES:])
    assert host.log.load(0).entries[1:] == tuple(commands(3, b"c", b"d"))


def test_startup_rewrites_and_syncs_the_meta_pages(directory, monkeypatch):
    """After a failed fsync, the page cache can hold data that will never reach the disk."""
    host = Host(directory)
    host.log.write(0, HARD_STATE, None, 1, commands(1, b"a"))
    disk = host.disk()
    calls: list[object] = []
    monkeypatch.setattr(os, "pwrite", lambda _, data, offset: calls.append((data, offset)))
    monkeypatch.setattr(os, "fsync", lambda _: calls.append("synced"))

    host.start(disk)

    assert calls == [(disk[:META_PAGES_BYTES], 0), "synced"]


def test_replay_on_a_full_disk_uses_the_reserve(small_disk):
    node = open_node(small_disk / "n1", IDENTITY)
    log, log_path = LogStore(node.log, 0), small_disk / "n1" / "log"
    entries = commands(1, *[bytes(3000)] * 30)
    for index, entry in enumerate(entries[:-1], 1):
        log.write(0, HARD_STATE, None, index, [entry])
    (log_path / RESERVE).write_bytes(bytes(1 << 20))
    data = log_path / "data.mdb"
    meta_pages = data.read_bytes()[:META_PAGES_BYTES]
    log.write(0, HARD_STATE, None, len(entries), entries[-1:])
    node.close()
    with data.open("r+b") as file:
        file.write(meta_pages)
    fill_disk(small_disk)

    held = (log_path / RESERVE).read_bytes()
    (log_path / RESERVE).unlink()
    (small_disk / "more").write_bytes(held)
    with pytest.raises(OutOfSpace):
        open_node(small_disk / "n1", IDENTITY)
    (small_disk / "more").rename(log_path / RESERVE)
    node = open_node(small_disk / "n1", IDENTITY)

    assert LogStore(node.log, 0).load(0).entries == tuple(entries)
    node.close()


def test_a_value_that_looks_like_a_tail_is_not_replayed(directory):
    host = Host(directory)
    host.log.write(0, HARD_STATE, None, 1, commands(1, b"a"))
    host.log.write(0, HARD_STATE, None, 2, commands(1, b"b"))
    with host.environment.begin() as txn:
        own = txn.get(tail.KEY)
    other = own[:8] + bytes(16) + own[24:]

    _, after, _ = host.do(lambda log: log.write(0, HARD_STATE, None, 3, commands(1, own, other)))
    host.start(host.meta_pages[0] + after[META_PAGES_BYTES:])

    assert len(host.log.load(0).entries) == 4


def test_a_damaged_tail_is_refused(directory):
    host = Host(directory)
    host.log.write(0, HARD_STATE, None, 1, commands(1, b"a"))
    with host.environment.begin(write=True) as txn:
        raw = txn.get(tail.KEY)
        txn.put(tail.KEY, raw[:-1] + bytes([raw[-1] ^ 1]))

    with pytest.raises(StorageUnusable, match="last Raft log write does not match"):
        host.start(host.disk())
