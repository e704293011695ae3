"""After a power failure, the log has every acknowledged write, whichever other pages survived."""

import os
from pathlib import Path
from random import Random

import lmdb
import pytest

from kvorum.messages.peer import HardState
from kvorum.storage.lmdb_env import open_log
from kvorum.storage.log import LogStore
from tests.storage.fakes import IDENTITY, MemoryLog, commands, next_write

PAGE_BYTES = 4096
META_PAGES_BYTES = 2 * PAGE_BYTES
REGIONS = (0, 7)
HARD_STATE = HardState(1, 2, 0)


class Host:
    """A log on a simulated disk, where a power failure may lose anything that was not synced."""

    environment: lmdb.Environment

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self._starts = 0
        self.start(b"")

    def start(self, disk: bytes) -> None:
        """Restart from this disk image."""
        if self._starts:
            self.environment.close()
        self._starts += 1
        self.path = self.directory / str(self._starts)
        self.path.mkdir()
        if disk:
            (self.path / "data.mdb").write_bytes(disk)
        self.environment = open_log(self.path, IDENTITY, must_exist=bool(disk))
        assert self.environment.flags()["sync"] and self.environment.flags()["metasync"]
        self.log = LogStore(self.environment)

    def disk(self) -> bytes:
        """Return the file's contents as seen through the page cache."""
        return (self.path / "data.mdb").read_bytes()


def torn(before: bytes, after: bytes, random: Random) -> bytes:
    """Return a disk image with a random subset of the changed data pages."""
    size = random.choice((len(before), len(after)))
    mixed = bytearray(before[:size].ljust(size, b"\0"))
    share = random.choice((0.1, 0.5, 0.9, 1.0))
    for start in range(META_PAGES_BYTES, size, PAGE_BYTES):
        if random.random() < share:
            mixed[start : start + PAGE_BYTES] = after[start : start + PAGE_BYTES]
    return bytes(mixed)


@pytest.mark.parametrize("seed", range(10))
def test_a_power_failure_loses_nothing_that_was_acknowledged(seed, directory):
    """The power fails during writes and after them."""
    random = Random(seed)
    host, model = Host(directory), MemoryLog()
    for _ in range(40):
        old = summary(model)
        writes = [next_write(model, random, region) for region in random.choice(CHOICES)]
        before = host.disk()
        host.log.write_all(writes)
        after = host.disk()
        model.write_all(writes)
        new = summary(model)
        assert summary(host.log) == new
        roll = random.random()
        if roll < 0.2:  # after the acknowledgement
            host.start(after)
            assert summary(host.log) == new
        elif roll < 0.4:  # before it
            host.start(torn(before, after, random))
            assert summary(host.log) == old
            model.regions = {region: host.log.load(region) for region in REGIONS}


CHOICES = ((0,), (0,), (7,), REGIONS)


def summary(log: LogStore | MemoryLog) -> list[object]:
    """Summarize the log, because pytest takes minutes to diff thousands of entries."""
    loaded = [log.load(region) for region in REGIONS]
    return [(hard_state, base, len(entries), hash(entries)) for hard_state, base, entries in loaded]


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
