"""When a file is replaced with a compact copy, and that its users notice nothing."""

import errno
import os
from collections.abc import Iterable
from contextlib import closing
from itertools import pairwise
from unittest.mock import Mock

import pytest

from kvorum.messages.local import (
    Defragmented,
    InstallState,
    ReopenState,
    SnapshotEnded,
    StageChunk,
    StateCopied,
)
from kvorum.messages.peer import HardState
from kvorum.platforms.memory import allocated_bytes
from kvorum.storage import defragmentation, disk_watchdog, lmdb_env
from kvorum.storage.defragmentation import (
    FREE_BYTES_MIN,
    FileDefragmenter,
    LogDefragmenter,
    Schedule,
    Setup,
    StateDefragmenter,
)
from kvorum.storage.errors import DiskFailed
from kvorum.storage.lmdb_env import COPY, Usage, open_environment, open_log
from kvorum.storage.log import LogStore
from tests.storage.fakes import IDENTITY, commands, fill, pairs, position, put
from tests.storage.writer_node import Node
from tests.support.needs import needs_heap_size

MB = 1_000_000
DELAY_S = 60


def copy_times(load: Iterable[tuple[int, int]], step_s: int = 1) -> list[int]:
    """Return when a file is copied, given the megabytes in use and needed at each step."""
    schedule = Schedule(DELAY_S)
    file = 0
    times = []
    for step, (used, needed) in enumerate(load):
        file = max(file, needed)
        usage = Usage(used * MB, file * MB)
        if schedule.is_due(usage, step * step_s):
            schedule.on_copied(usage, step * step_s)
            times.append(step * step_s)
            file = used
    return times


@pytest.mark.parametrize(
    ("load", "times"),
    [
        pytest.param(([(900, 900)] + [(100, 100)] * 199) * 2, [60, 260], id="two bursts"),
        pytest.param(([(90, 90)] + [(1, 1)] * 50) * 9, [], id="briefly free"),
        pytest.param([(190, 190)] + [(100, 100)] * 200, [], id="mostly in use"),
        pytest.param([(15, 15)] + [(1, 1)] * 200, [], id="little to gain"),
        pytest.param([(900, 900)] + [(200, 200)] * 200, [], id="too much to copy"),
        pytest.param([(200, 900)], [0], id="any size at startup"),
        pytest.param([(30, 30)] + [(30, 100)] * 3_600, [60], id="the load needs the free pages"),
    ],
)
def test_a_file_is_copied_once_it_has_been_mostly_free_for_a_while(load, times):
    assert copy_times(load) == times


def test_a_file_that_has_grown_back_is_copied_a_day_later():
    assert copy_times([(30, 100)] * 2 + [(30, 30)] * 99, step_s=3_600) == [0, 86_400]


def after_a_burst(monkeypatch, used: int, free: int, node: int = 1) -> tuple[int | None, int]:
    """Return when a file of 1,000 MB is due, and how many of its megabytes stay unreturned."""
    monkeypatch.setattr(defragmentation, "free_bytes", lambda _: free * MB)
    disk = Mock()
    clock = Mock()
    file = FileDefragmenter(disk, Setup(DELAY_S, 64 * MB, clock, Mock(), node), 8 * MB)
    for now in range(2 * DELAY_S):
        clock.return_value = now
        disk.usage.return_value = Usage((used if now else 1_000) * MB, 1_000 * MB)
        if file.is_due():
            return now, file.unreturned_bytes // MB
    return None, file.unreturned_bytes // MB


def test_nodes_with_the_same_load_copy_at_different_times(monkeypatch):
    times = sorted(after_a_burst(monkeypatch, 30, 9_000, node)[0] or 0 for node in range(1, 6))

    assert all(later - earlier >= 4 for earlier, later in pairwise(times))


@pytest.mark.parametrize(
    ("used", "free", "outcome"),
    [
        pytest.param(94, 125, (None, 906), id="it would fill the disk"),
        pytest.param(200, 9_000, (None, 800), id="too much to copy"),
        pytest.param(94, 250, (DELAY_S, 0), id="it fits"),
        pytest.param(30, 45, (DELAY_S, 0), id="the disk is full already"),
        pytest.param(1, 70, (DELAY_S, 0), id="next to nothing to copy"),
    ],
)
def test_a_harmful_copy_is_skipped_and_its_space_reported(monkeypatch, used, free, outcome):
    assert after_a_burst(monkeypatch, used, free) == outcome


@pytest.mark.parametrize(
    ("used", "free", "awaited"),
    [
        pytest.param(20, 0, 28, id="no room"),
        pytest.param(20, 9_000, 0, id="it fits"),
        pytest.param(200, 0, 0, id="too much to copy"),
        pytest.param(900, 0, 0, id="still full"),
    ],
)
def test_a_copy_awaits_room_only_once_it_is_due(monkeypatch, used, free, awaited):
    monkeypatch.setattr(defragmentation, "free_bytes", lambda _: free * MB)
    disk, clock = Mock(), Mock(return_value=0)
    disk.usage.return_value = Usage(used * MB, 1_000 * MB)
    setup = Setup(DELAY_S, 64 * MB, clock, Mock(), node=2)
    file = FileDefragmenter(disk, setup, 8 * MB, is_new=True)
    for now in 0, DELAY_S:
        clock.return_value = now
        file.is_due()
        assert file.awaited_bytes == 0

    clock.return_value = DELAY_S + setup.stagger_s + 1
    file.is_due()

    assert file.awaited_bytes == awaited * MB


def test_a_new_regions_file_is_not_copied_at_once_on_all_of_its_nodes():
    assert not Schedule(DELAY_S, is_new=True).is_due(Usage(200 * MB, 900 * MB), 0)


def test_a_long_flush_is_a_hung_disk_only_once_it_stops_advancing(node, monkeypatch):
    watchdog = disk_watchdog.DiskWatchdog(limit_s=2)
    verdicts = []

    def take_a_second_per_batch() -> None:
        node.now += 1
        verdicts.append(watchdog.is_hung())

    monkeypatch.setattr(disk_watchdog, "time", Mock(monotonic=lambda: node.now))
    monkeypatch.setattr(node.states[0].disk, "unmap_pages_if_due", take_a_second_per_batch)
    with watchdog:
        fill(node.states[0], 1, {b"%d" % number: b"" for number in range(10_000)})
        assert len(verdicts) > 2 and not any(verdicts)
        node.now += 2
        assert watchdog.is_hung()


def test_a_long_copy_that_makes_progress_is_not_a_hung_disk(node, monkeypatch):
    fill(node.states[0], 1, {b"a": bytes(3 * MB)})
    watchdog = disk_watchdog.DiskWatchdog(limit_s=2)
    verdicts = []

    def sync_a_megabyte_per_second(descriptor: int) -> None:
        node.now = os.fstat(descriptor).st_size / MB
        verdicts.append(watchdog.is_hung())

    monkeypatch.setattr(disk_watchdog, "time", Mock(monotonic=lambda: node.now))
    monkeypatch.setattr(lmdb_env, "sync", sync_a_megabyte_per_second)
    monkeypatch.setattr(lmdb_env, "COPY_STEP_BYTES", MB)
    setup = Setup(DELAY_S, 0, lambda: node.now, Mock())
    file = FileDefragmenter(node.states[0].disk, setup, 0)
    with watchdog:
        file.start()
        file.finish()

    assert set(verdicts) == {False}


@pytest.fixture
def node(directory):
    with closing(Node(directory / "node")) as node:
        yield node


def defragmenter_of(node: Node) -> StateDefragmenter:
    return StateDefragmenter(node.writer, Setup(DELAY_S, 0, lambda: node.now, Mock()))


def defragment_all(node: Node) -> Defragmented:
    defragmenter = defragmenter_of(node)
    defragmenter.request_all()
    while not isinstance(message := defragmenter.step(), Defragmented):
        if message is not None:
            node.states[message.region].switch_to_copy()
            defragmenter.on_switched()
    return message


def test_a_state_keeps_its_history_and_its_unflushed_changes(node):
    state = node.states[0]
    fill(state, 1, {b"large": bytes(MB)})
    fill(state, 2, {b"large": None, b"a": b"old"}, compacted=2)
    fill(state, 3, {b"a": b"flushed"}, compacted=2)
    put(state, 4, {b"b": b"frozen"})
    state.freeze(b"meta", position(4), {0: 2})
    put(state, 5, {b"c": b"active"})
    expected = pairs(state)

    assert defragment_all(node) == Defragmented()

    assert state.disk.usage().file_bytes < MB / 2
    assert (state.disk.path / "data.mdb").stat().st_mode & 0o777 == 0o600
    assert pairs(state) == expected
    state.flush()
    state.release()
    assert pairs(state) == expected
    assert pairs(state, revision=2) == [(b"a", b"old")]


@pytest.mark.parametrize("is_frozen", [False, True])
def test_a_dropped_space_stays_empty(node, is_frozen):
    state = node.states[0]
    fill(state, 1, {b"a": b"dropped"})
    state.keyspaces.clear(0)
    if is_frozen:
        state.freeze(b"meta", position(2), {0: 0})

    defragment_all(node)

    assert pairs(state) == []


def test_a_snapshot_transfer_continues_while_both_nodes_defragment(node, directory):
    fill(node.states[0], 9, {b"a": bytes(2 * MB)})
    with closing(Node(directory / "follower")) as follower:
        offset = 0
        is_done = False
        while not is_done:
            chunk = node.read(0, offset).chunk
            follower.writer.handle(StageChunk(0, chunk))
            offset += len(chunk.data)
            is_done = chunk.done
            defragment_all(node)
            defragment_all(follower)
        follower.writer.handle(InstallState(0, position(9)))
        follower.states[0].adopt()

        assert pairs(follower.states[0]) == pairs(node.states[0])


def test_an_automatic_copy_waits_until_a_snapshot_has_been_sent(node):
    fill(node.states[7], 8, {b"a": bytes(FREE_BYTES_MIN + MB)})
    fill(node.states[7], 9, {b"a": None}, compacted=9)
    defragmenter = defragmenter_of(node)
    node.read(7)
    defragmenter.tick()
    assert defragmenter.step() is None

    node.now += DELAY_S
    node.writer.handle(SnapshotEnded(7, 2, ""))
    defragmenter.tick()

    assert defragmenter.step() == StateCopied(7)
    defragmenter.on_switched()


@needs_heap_size
def test_a_region_is_reopened_to_free_the_buffers_of_its_flushes(node, monkeypatch):
    monkeypatch.setattr(defragmentation, "BUFFER_BYTES_MAX", 4 * MB)
    state = node.states[7]
    defragmenter = defragmenter_of(node)
    fill(state, 8, {b"a": b"flushed"})
    assert defragmenter.limit_buffers() == []
    fill(state, 9, {b"%d" % number: bytes(1_000) for number in range(5_000)})
    put(state, 10, {b"b": b"unflushed"})
    expected = pairs(state)
    node.read(7)
    assert defragmenter.limit_buffers() == [], "reopening would interrupt the snapshot"
    node.writer.close_readers()
    heap_bytes = allocated_bytes()

    assert defragmenter.limit_buffers() == [ReopenState(7)]
    assert defragmenter.is_switching
    state.reopen()
    defragmenter.on_switched()

    assert heap_bytes - allocated_bytes() > 5 * MB
    assert pairs(state) == expected
    assert not defragmenter.is_switching
    assert defragmenter.limit_buffers() == []


@pytest.mark.parametrize(
    ("module", "name", "fault", "reason"),
    [
        (defragmentation, "free_bytes", Mock(return_value=1_000), "bytes of free disk space"),
        (lmdb_env, "sync", Mock(side_effect=OSError(errno.ENOSPC, "filled up")), "filled up"),
    ],
)
def test_a_copy_that_does_not_fit_changes_nothing(node, monkeypatch, module, name, fault, reason):
    state = node.states[0]
    fill(state, 1, {b"a": bytes(4 * MB)})
    monkeypatch.setattr(lmdb_env, "COPY_STEP_BYTES", MB)
    monkeypatch.setattr(module, name, fault)

    assert reason in defragment_all(node).error

    assert not (state.disk.path / COPY).exists()
    fill(state, 2, {b"b": b"2"})
    assert pairs(state) == [(b"a", bytes(4 * MB)), (b"b", b"2")]


def test_the_copy_is_synced_before_it_is_renamed_and_the_directory_afterwards(node, monkeypatch):
    state = node.states[0]
    file = state.disk.path / "data.mdb"
    old = file.stat().st_ino
    syncs = []  # each has the inode that was synced, and the inode that had the file's name

    def record(descriptor: int) -> None:
        syncs.append((os.fstat(descriptor).st_ino, file.stat().st_ino))

    monkeypatch.setattr(lmdb_env, "sync", record)
    monkeypatch.setattr("kvorum.platforms.files.sync", record)
    state.disk.write_copy()
    state.switch_to_copy()

    new = file.stat().st_ino
    assert syncs == [(new, old), (file.parent.stat().st_ino, new)]


def test_a_rename_that_was_not_synced_stops_the_node_and_is_synced_at_startup(node, monkeypatch):
    sync_directory = Mock(side_effect=[OSError(errno.EIO, "I/O error"), None])
    monkeypatch.setattr(lmdb_env, "sync_directory", sync_directory)
    node.states[0].disk.write_copy()
    with pytest.raises(DiskFailed):
        node.states[0].switch_to_copy()

    open_environment(node.states[0].disk.path, IDENTITY, must_exist=True).close()

    assert sync_directory.call_count == 2


def test_an_idle_log_gives_back_the_space_of_its_compacted_entries(directory):
    log = LogStore(open_log(directory / "log", IDENTITY))
    log.write(0, HardState(1, 2, 0), None, 1, commands(1, *[bytes(100_000)] * 200))
    log.write(0, HardState(1, 2, 200), position(199), 201, ())
    expected = log.load(0)
    clock = Mock()
    defragmenter = LogDefragmenter(log, Setup(DELAY_S, 0, clock, Mock()))

    for now in range(2 * DELAY_S):
        clock.return_value = now
        defragmenter.tick()

    with closing(log.disk.environment):
        assert (directory / "log" / "data.mdb").stat().st_size < MB
        assert log.load(0) == expected
