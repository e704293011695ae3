"""The LogWriter commits all regions' writes together, and holds those that do not fit on disk."""

from itertools import count

import pytest

from kvorum.messages.local import DiskSpace, LogWritten, WriteLog
from kvorum.messages.peer import HardState
from kvorum.storage import lmdb_env, reserve
from kvorum.storage.log import LogStore
from kvorum.storage.log_writer import LogWriter
from tests.storage.fakes import commands, position

RESERVE_BYTES = 1 << 20
FULL = DiskSpace(has_space=False, has_space_for_deletions=False)
VOTED = HardState(2, 3, 0)


class Disk:
    """A LogWriter over a real log, on a disk whose free space the test sets."""

    def __init__(self, environment, directory, monkeypatch) -> None:
        self.free_bytes = 8 * RESERVE_BYTES
        monkeypatch.setattr(lmdb_env, "free_bytes", lambda _: self.free_bytes)
        monkeypatch.setattr(reserve, "free_bytes", lambda _: self.free_bytes)
        self.log = LogStore(environment, RESERVE_BYTES)
        self.reserve = reserve.Reserve(directory / "reserve", RESERVE_BYTES)
        self.writer = LogWriter(self.log, self.reserve, lambda: 0.0, lambda *_, **__: None)


@pytest.fixture
def disk(environment, directory, monkeypatch):
    """A disk with plenty of space."""
    return Disk(environment, directory, monkeypatch)


def append(region, payload=b"x"):
    """Build write 1 of a region, which appends one command."""
    return WriteLog(region, 1, HardState(1, 0, 0), None, None, 1, tuple(commands(1, payload)))


def vote(region):
    """Build write 1 of a region, which stores only a vote."""
    return WriteLog(region, 1, VOTED, None, None, 1, ())


def test_a_batch_of_several_regions_is_one_transaction(disk, environment):
    before = environment.info()["last_txnid"]

    responses = disk.writer.write([append(7, b"seven"), append(0, b"zero")])

    assert responses == [LogWritten(7, 1), LogWritten(0, 1)]
    assert environment.info()["last_txnid"] == before + 1
    assert [disk.log.load(region).entries[0].payload for region in (0, 7)] == [b"zero", b"seven"]


def test_a_snapshot_resets_only_its_region(disk):
    reset = WriteLog(7, 1, HardState(1, 0, 9), position(9), None, 10, ())

    assert set(disk.writer.write([append(0), reset])) == {LogWritten(0, 1), LogWritten(7, 1)}
    assert (len(disk.log.load(0).entries), disk.log.load(7).base) == (1, position(9))


@pytest.mark.parametrize("same_batch", [True, False])
def test_a_held_write_does_not_block_a_vote_in_another_region(disk, same_batch):
    disk.free_bytes = 0

    if same_batch:
        responses = disk.writer.write([append(0), vote(7)])
    else:
        responses = disk.writer.write([append(0)]) + disk.writer.write([vote(7)])

    assert responses == [FULL, LogWritten(7, 1)]
    assert (disk.log.load(0).entries, disk.log.load(7).hard_state) == ((), VOTED)


def test_held_writes_are_retried_until_there_is_space(disk):
    disk.free_bytes = 0
    assert disk.writer.write([append(0), append(7)]) == [FULL]
    assert disk.writer.tick() == []

    disk.free_bytes = 8 * RESERVE_BYTES

    assert disk.writer.tick() == [DiskSpace(has_space=True), LogWritten(0, 1), LogWritten(7, 1)]
    assert disk.writer.tick() == []


def test_the_writer_is_out_of_space_only_while_a_retry_fails(disk):
    disk.free_bytes = 0
    disk.writer.write([append(0)])
    assert not disk.writer.is_out_of_space

    disk.writer.tick()
    disk.writer.write([vote(7)])
    assert disk.writer.is_out_of_space

    disk.free_bytes = RESERVE_BYTES
    assert LogWritten(0, 1) in disk.writer.tick()
    assert not disk.writer.is_out_of_space


def test_a_write_that_does_not_fit_uses_the_reserve(disk, monkeypatch):
    def release() -> bool:
        disk.free_bytes = RESERVE_BYTES
        return True

    disk.free_bytes = 0
    monkeypatch.setattr(disk.reserve, "release", release)

    assert disk.writer.write([append(0)]) == [DiskSpace(has_space=False), LogWritten(0, 1)]


def test_a_slow_write_is_timed_and_logged(disk):
    events = []
    seconds = count()
    writer = LogWriter(
        disk.log,
        disk.reserve,
        lambda: next(seconds),
        lambda name, _, **fields: events.append((name, fields)),
    )

    assert writer.write([append(0)]) == [LogWritten(0, 1, 10**9)]
    assert events == [("slow_disk", {"write_ms": 1000})]
