"""After a power failure, the log has every acknowledged write, whichever other sectors survived."""

import errno
import os
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from random import Random
from typing import Any, NamedTuple

import lmdb
import pytest

from kvorum.messages.peer import HardState
from kvorum.storage.directory import open_node
from kvorum.storage.errors import LOG, Damaged, DiskFailed, OutOfSpace
from kvorum.storage.lmdb_env import copy_environment, open_log
from kvorum.storage.log import LogStore
from kvorum.storage.redo import DATA_BYTES_MAX
from tests.storage.fakes import IDENTITY, MemoryLog, commands, next_write, position
from tests.storage.pages import PAGE_BYTES, needs_known_layout
from tests.support.smalldisk import fill_disk

pytestmark = [pytest.mark.exhaustive, needs_known_layout]

SECTOR_BYTES = 512
META_PAGES_BYTES = 2 * PAGE_BYTES
REGIONS = (0, 7)
HARD_STATE = HardState(1, 2, 0)


class Sync(NamedTuple):
    """What the disk holds before and after one sync of the file."""

    before: bytes
    after: bytes

    def interrupt(self, random: Random) -> bytes:
        """Return a disk image with a random subset of the changed sectors."""
        size = random.choice((len(self.before), len(self.after)))
        image = bytearray(self.before.ljust(size, b"\0"))
        share = random.choice((0, 0.5, 0.95, 1))
        for start in range(0, size, SECTOR_BYTES):
            if random.random() < share:
                image[start : start + SECTOR_BYTES] = self.after[start : start + SECTOR_BYTES]
        if random.random() < 0.5:  # the hardest case, because it undoes the previous commit
            image[:META_PAGES_BYTES] = self.before[:META_PAGES_BYTES]
        return bytes(image)


class RecordedEnvironment:
    """Wraps an LMDB environment, and records what each of its syncs makes durable."""

    def __init__(self, environment: lmdb.Environment) -> None:
        assert environment.flags()["sync"] and not environment.flags()["metasync"]
        self.real = environment
        self.durable = self.cached()
        self.syncs: list[Sync] = []

    def cached(self) -> bytes:
        """Return the file's contents as seen through the page cache."""
        return Path(self.real.path(), "data.mdb").read_bytes()

    @contextmanager
    def begin(self, *, write: bool = False) -> Iterator[Any]:
        last_commit = self.real.info()["last_txnid"]
        meta_pages = self.cached()[:META_PAGES_BYTES]
        with self.real.begin(write=write) as txn:
            yield txn
        if self.real.info()["last_txnid"] > last_commit:
            # LMDB syncs the whole file, and then writes the new meta page.
            self._record(meta_pages + self.cached()[META_PAGES_BYTES:])

    def sync(self, force: bool) -> None:
        self.real.sync(force)
        self._record(self.cached())

    def _record(self, image: bytes) -> None:
        self.syncs.append(Sync(self.durable, image))
        self.durable = image

    def __getattr__(self, name: str) -> Any:  # noqa: ANN401 - of any kind
        return getattr(self.real, name)


class Node:
    """A log on a simulated disk, where a power failure may lose anything that was not synced."""

    def __init__(self, directory: Path) -> None:
        self._path = directory / LOG
        self._open()

    def _open(self) -> None:
        self.disk = RecordedEnvironment(open_log(self._path, IDENTITY))
        self.log = LogStore(self.disk)  # type: ignore[arg-type]

    def restart(self, image: bytes) -> list[Sync]:
        """Restart from a disk image, and return the syncs of the recovery."""
        self.disk.close()
        (self._path / "data.mdb").write_bytes(image)
        self._open()
        return self.disk.syncs

    def syncs_of(self, action: Callable[..., None], *arguments: object) -> list[Sync]:
        self.disk.syncs = []
        action(*arguments)
        return self.disk.syncs

    def append(self, index: int, payload: bytes) -> list[Sync]:
        return self.syncs_of(self.log.write, 0, HARD_STATE, None, index, commands(1, payload))

    def payloads(self) -> list[bytes]:
        return [entry.payload for entry in self.log.load(0).entries]


def summary(log: LogStore | MemoryLog) -> list[object]:
    """Summarize the log, because pytest takes minutes to diff thousands of entries."""
    loaded = [log.load(region) for region in REGIONS]
    return [(hard_state, base, len(entries), hash(entries)) for hard_state, base, entries in loaded]


@pytest.mark.parametrize("seed", range(10))
def test_a_power_failure_loses_nothing_that_was_acknowledged(seed, directory):
    """The power fails at each step of a write, after it, and at each step of the recovery."""
    random = Random(seed)
    node, model = Node(directory), MemoryLog()
    for _ in range(30):
        old = summary(model)
        regions = random.choice([(0,), (0,), (7,), REGIONS])
        writes = [next_write(model, random, region) for region in regions]
        syncs = node.syncs_of(node.log.write_all, writes)
        model.write_all(writes)
        new = summary(model)
        if random.random() < 0.6:
            continue
        assert recover(node, node.disk.durable, random) == new
        for sync in reversed(syncs):
            assert recover(node, sync.interrupt(random), random) in (old, new)
        model.regions = node.log.load_all()


def recover(node: Node, image: bytes, random: Random) -> list[object]:
    """Return the recovered log, which must be the same if the recovery is interrupted."""
    syncs = node.restart(image)
    recovered = summary(node.log)
    for sync in syncs:
        node.restart(sync.interrupt(random))
        assert summary(node.log) == recovered
    return recovered


def test_the_power_may_fail_while_the_log_is_created(directory):
    random = Random(0)
    node = Node(directory)

    for sync in 5 * node.disk.syncs:
        node.restart(sync.interrupt(random))
        node.append(1, b"a")
        node.restart(node.disk.durable)
        assert node.payloads() == [b"a"]


@pytest.mark.parametrize(
    ("size", "syncs"), [(1, 1), (DATA_BYTES_MAX - 20, 1), (DATA_BYTES_MAX, 2), (1_000_000, 2)]
)
def test_only_a_large_append_syncs_twice(size, syncs, directory):
    node = Node(directory)

    for index in 1, 2:
        assert len(node.append(index, b"v" * size)) == syncs

    node.restart(node.disk.durable)
    assert node.payloads() == [b"v" * size] * 2


@pytest.mark.slow
def test_a_record_keeps_its_format(directory):
    node = Node(directory)
    node.append(1, b"a")
    node.log.write(0, HardState(3, 2, 1), position(1), 2, commands(3, b"b"))

    with node.disk.begin() as txn:
        area = txn.get(b"redo_area")

    assert area[4_080:69_616].rstrip(b"\0").hex() == (
        "ec453cb100000000000000020000001b919500930302019301019593010203909090900291930300c40162"
    )


def test_a_record_is_not_repeated_after_a_snapshot_has_replaced_the_log(directory):
    node = Node(directory)
    node.append(1, b"a")
    node.log.reset(0, HardState(2, 0, 9), position(9))

    node.restart(node.disk.durable)

    assert node.log.load(0) == (HardState(2, 0, 9), position(9), ())


@pytest.mark.slow
def test_a_compact_copy_keeps_its_records(directory):
    node = Node(directory)
    node.append(1, b"a")
    node.disk.close()
    (directory / LOG / "data.mdb").write_bytes(node.disk.durable)
    (directory / "copy").mkdir()
    with closing(open_log(directory / LOG, IDENTITY)) as unrecovered:
        copy_environment(unrecovered, directory / "copy", IDENTITY)

    node.restart((directory / "copy" / "data.mdb").read_bytes())
    node.append(2, b"b")
    node.restart(node.disk.durable)

    assert node.payloads() == [b"a", b"b"]


def test_the_power_may_fail_after_the_first_write_to_a_defragmented_log(directory):
    node = Node(directory)
    node.append(1, b"a")
    node.log.disk.write_copy()
    node.log.switch_to_copy()
    node.disk = node.log.disk.environment = RecordedEnvironment(node.log.disk.environment)  # type: ignore[assignment]

    (sync,) = node.append(2, b"b")
    node.restart(sync.after)

    assert node.payloads() == [b"a", b"b"]


def test_a_record_whose_predecessor_is_damaged_is_refused(directory):
    node = Node(directory)
    node.append(1, b"first")
    (sync,) = node.append(2, b"second")
    image = sync.before[:META_PAGES_BYTES] + sync.after[META_PAGES_BYTES:]

    with pytest.raises(Damaged, match="has write 2, but 1 is missing"):
        node.restart(image.replace(b"first", b"burst"))


def test_a_failed_write_of_a_record_stops_the_log(directory, monkeypatch):
    def fail(*_: object) -> None:
        raise OSError(errno.EIO, os.strerror(errno.EIO))

    node = Node(directory)
    with monkeypatch.context() as patch:
        patch.setattr(os, "pwrite", fail)
        with pytest.raises(DiskFailed):
            node.append(1, b"a")

    with pytest.raises(DiskFailed, match="an earlier write"):
        node.append(1, b"a")


@pytest.mark.parametrize("is_last_commit_undone", [False, True])
def test_a_log_recovers_on_a_full_disk(small_disk, is_last_commit_undone):
    """The undone write fits in the pages that it had, and the refused one is not repeated."""
    file = small_disk / "n1" / LOG / "data.mdb"
    entries = commands(1, bytes(50_000))
    with closing(open_node(small_disk / "n1", IDENTITY)) as node:
        log = LogStore(node.log, 0)
        meta_pages = file.read_bytes()[:META_PAGES_BYTES]
        log.write(0, HARD_STATE, None, 1, entries)
        fill_disk(small_disk)
        with pytest.raises(OutOfSpace):
            log.write(0, HARD_STATE, None, 2, entries)
    if is_last_commit_undone:
        with file.open("r+b") as stream:
            stream.write(meta_pages)

    with closing(open_node(small_disk / "n1", IDENTITY)) as node:
        assert LogStore(node.log, 0).load(0).entries == tuple(entries)


def test_startup_rewrites_and_syncs_the_meta_pages(directory, monkeypatch):
    """After a failed fsync, the page cache can hold data that will never reach the disk."""
    node = Node(directory)
    node.append(1, b"a")
    image = node.disk.cached()
    calls: list[object] = []
    monkeypatch.setattr(os, "pwrite", lambda _, data, offset: calls.append((data, offset)))
    monkeypatch.setattr(os, "fsync", lambda _: calls.append("synced"))

    node.restart(image)

    assert calls == [(image[:META_PAGES_BYTES], 0), "synced"]
