"""The disk reserve refuses commands early, and keeps half its space even on a full disk."""

import os

import pytest

from kvorum.storage import reserve as reserve_module
from kvorum.storage.log import LogStore
from kvorum.storage.reserve import Reserve
from tests.storage.fakes import HARD_STATE, NO_RESERVE, commands
from tests.support.smalldisk import fill_disk

SIZE = 4 << 20


@pytest.mark.parametrize("has_fallocate", [True, False])
def test_half_of_the_reserve_survives_a_disk_filled_by_others(
    small_disk, opened, monkeypatch, has_fallocate
):
    if not has_fallocate:
        monkeypatch.delattr(os, "posix_fallocate", raising=False)
    log = LogStore(opened.log, NO_RESERVE)
    reserve = Reserve(small_disk / "reserve", SIZE)
    reserve.refill()
    assert reserve.has_space()

    fill_disk(small_disk)
    assert not reserve.has_space()
    assert reserve.release()
    log.write(0, HARD_STATE, None, 1, commands(1, *[bytes(10_000)] * 100))

    assert len(log.load(0).entries) == 100
    assert not reserve.release(), "already released"


def test_an_eighth_of_free_space_plus_the_file_is_enough(directory, monkeypatch):
    free = SIZE
    monkeypatch.setattr(reserve_module, "free_bytes", lambda _: free)
    reserve = Reserve(directory / "reserve", SIZE)
    assert reserve.has_space()

    reserve.refill()
    free = SIZE // 8
    assert reserve.has_space()
    free -= 1
    assert not reserve.has_space()
    assert reserve.has_space(unused=1), "free pages in the log file count"
    assert reserve.has_space_for_deletions()


def test_the_file_is_refilled_only_when_the_whole_reserve_is_free(directory, monkeypatch):
    monkeypatch.setattr(reserve_module, "free_bytes", lambda _: SIZE - 1)
    reserve = Reserve(directory / "reserve", SIZE)
    reserve.refill()
    assert not (directory / "reserve").exists()

    monkeypatch.undo()
    reserve.refill()
    assert (directory / "reserve").stat().st_blocks * 512 >= SIZE // 2
    assert reserve.release()
    assert (directory / "reserve").stat().st_blocks == 0


def test_released_space_does_not_count_as_freed(directory, monkeypatch):
    """Nodes that share a disk see each other's released reserves as free space."""
    free = SIZE
    monkeypatch.setattr(reserve_module, "free_bytes", lambda _: free)
    reserve = Reserve(directory / "reserve", SIZE)
    reserve.refill()
    assert reserve.release()

    free = 2 * SIZE - 1
    reserve.refill()
    assert not reserve.has_space()
    assert reserve.has_space(unused=SIZE // 4)
    free = 2 * SIZE
    reserve.refill()
    assert reserve.has_space()
    assert reserve.release()


@pytest.mark.parametrize(
    ("free", "unused", "is_released"),
    [
        pytest.param(SIZE // 4 - 1, SIZE // 2, True, id="the log can replace the file"),
        pytest.param(SIZE // 4, SIZE // 2, False, id="a copy has room"),
        pytest.param(0, SIZE // 2 - 1, False, id="the log has too few free pages"),
    ],
)
def test_the_states_get_the_file_only_if_they_need_it_and_the_log_does_not(
    directory, monkeypatch, free, unused, is_released
):
    reserve = Reserve(directory / "reserve", SIZE)
    reserve.refill()
    monkeypatch.setattr(reserve_module, "free_bytes", lambda _: free)

    reserve.release_for_states(unused, 1)

    assert (directory / "reserve").stat().st_size == (0 if is_released else SIZE // 2)


def released_for_states(directory, monkeypatch) -> Reserve:
    reserve = Reserve(directory / "reserve", SIZE)
    reserve.refill()
    monkeypatch.setattr(reserve_module, "free_bytes", lambda _: 0)
    reserve.release_for_states(SIZE, 1)
    return reserve


@pytest.mark.parametrize("is_restarted", [False, True])
@pytest.mark.parametrize(("unused", "required"), [(SIZE // 2, 2 * SIZE), (SIZE // 2 - 1, SIZE)])
def test_the_file_waits_for_plenty_of_room_while_the_log_can_replace_it(
    directory, monkeypatch, is_restarted, unused, required
):
    reserve = released_for_states(directory, monkeypatch)
    if is_restarted:
        reserve = Reserve(directory / "reserve", SIZE)

    for free, size in (required - 1, 0), (required, SIZE // 2):
        monkeypatch.setattr(reserve_module, "free_bytes", lambda _, free=free: free)
        reserve.refill(unused)
        assert (directory / "reserve").stat().st_size == size


def test_the_log_keeps_accepting_writes_if_others_take_what_the_states_got(directory, monkeypatch):
    reserve = released_for_states(directory, monkeypatch)

    assert reserve.has_space(unused=SIZE)
    assert reserve.has_space_for_deletions(unused=SIZE // 2)


def allocated_blocks(directory) -> int:
    """Unlike the disk's free space, this does not depend on other programs."""
    return sum(file.stat().st_blocks for file in directory.iterdir())


def test_the_reserve_file_is_reused_after_a_restart(directory):
    Reserve(directory / "reserve", SIZE).refill()
    before = allocated_blocks(directory)

    restarted = Reserve(directory / "reserve", SIZE)
    restarted.refill()

    assert allocated_blocks(directory) == before
    assert restarted.release()


def test_a_failed_allocation_is_ignored(directory, monkeypatch):
    monkeypatch.setattr(os, "posix_fallocate", raise_enospc, raising=False)
    reserve = Reserve(directory / "reserve", SIZE)

    reserve.refill()

    assert not reserve.release()


def raise_enospc(*_: object) -> None:
    raise OSError(28, "No space left on device")
