"""How a node chooses the core for its threads."""

import errno
import os
import threading
from pathlib import Path

import pytest

from kvorum.actors.host import affinity as cpu_affinity
from kvorum.actors.host.affinity import (
    CORE_IDLE_MIN,
    FREE_CORE_IDLE,
    IDLE_TO_BIND,
    IDLE_TO_STAY,
    OWN_USE_MAX,
    PREFERRED_IDLE,
    TASKS,
    WAIT_SHARE_MIN,
    CoreTimes,
    CpuAffinity,
    ThreadTimes,
    blocks_written,
    choose_core,
    idle_shares,
    read_core_times,
    read_thread_times,
    waits_for_cores,
)

STAT = """cpu  900 0 90 9000 10 0 0 0 0 0
cpu0 100 5 20 700 30 1 2 3 0 0
cpu7 50 0 10 900 0 0 0 0 0 0
cpu8 1 2

intr 1 2 3
"""


def choose(core, idle, own_use=0.1, preferred=0, *, is_waiting=True):
    """Call `choose_core` with defaults: the node is waiting for CPU time but uses little of it."""
    return choose_core(core, idle, own_use, preferred, is_waiting=is_waiting)


def test_a_node_takes_its_preferred_core_or_else_the_idlest():
    assert choose(None, {0: PREFERRED_IDLE, 1: 0.9, 2: 1.0}, own_use=0.5) == 0
    assert choose(None, {0: PREFERRED_IDLE - 0.01, 1: 0.9, 2: 1.0}, own_use=0.0) == 2
    assert choose(2, {0: PREFERRED_IDLE + 0.25, 1: 1.0, 2: 0.9}, own_use=0.5) == 0
    assert choose(2, {0: PREFERRED_IDLE + 0.24, 1: 1.0, 2: 0.9}, own_use=0.5) == 2


def test_a_node_stays_on_a_core_that_is_idle_enough():
    assert choose(1, {0: 1.0, 1: CORE_IDLE_MIN}, preferred=1) == 1


def test_a_node_prefers_its_own_core_while_writing_and_otherwise_the_last_core(monkeypatch):
    written = iter([5, 5, 6, 6])  # blocks written: read at construction, then at each update
    preferred = []
    monkeypatch.setattr(cpu_affinity, "blocks_written", lambda: next(written))
    monkeypatch.setattr(
        cpu_affinity, "choose_core", lambda _, __, ___, core, **____: preferred.append(core)
    )
    affinity = CpuAffinity(2)
    affinity._cores = [3, 4]

    for _ in range(3):
        affinity.update()

    assert preferred == [4, 3, 4]


@pytest.mark.skipif(not Path("/proc/self/io").exists(), reason="requires /proc/self/io")
def test_blocks_written_are_counted(tmp_path):
    blocks, size = blocks_written(), bytes_written()

    with (tmp_path / "file").open("wb") as file:
        file.write(bytes(1 << 20))
        file.flush()
        os.fsync(file.fileno())

    assert blocks_written() - blocks == (bytes_written() - size) // 512


def bytes_written():
    """Return how many bytes this process and its exited children have written to disk."""
    lines = Path("/proc/self/io").read_text().splitlines()
    return int(dict(line.split(": ") for line in lines)["write_bytes"])


def test_a_node_leaves_a_busy_core():
    """It unpins first, so that several nodes do not all move to the same core."""
    idle = {0: CORE_IDLE_MIN - 0.01, 1: 0.7}
    assert choose(0, idle) is None
    assert choose(None, idle) == 1


def test_a_node_stays_on_a_busy_core_that_it_does_not_wait_for():
    assert choose(0, {0: CORE_IDLE_MIN - 0.01, 1: 0.7}, is_waiting=False) == 0
    assert choose(0, {0: 0.0, 1: IDLE_TO_STAY}, is_waiting=False) == 0


def test_waiting_for_cores_is_measured_or_assumed():
    before = ThreadTimes(ran_s=1.0, waited_s=1.0)
    long = WAIT_SHARE_MIN + 0.01
    assert waits_for_cores(before, ThreadTimes(1.0 + long, 1.0 + long), elapsed_s=1.0)
    assert not waits_for_cores(before, ThreadTimes(1.0 + 3 * long, 1.0 + long), elapsed_s=1.0)
    assert not waits_for_cores(before, ThreadTimes(1.0, 1.0 + WAIT_SHARE_MIN - 0.01), elapsed_s=1.0)
    assert waits_for_cores(None, before, elapsed_s=1.0)
    assert waits_for_cores(before, None, elapsed_s=1.0)


def test_an_unpinned_node_stays_unpinned_if_no_core_is_free():
    busy = dict.fromkeys(range(1, 6), FREE_CORE_IDLE - 0.01)
    assert choose(None, {0: 0.0, **busy}) is None
    assert choose(None, {0: 0.0, **busy, 6: 0.64}) == 6


@pytest.mark.parametrize(("core", "enough"), [(None, IDLE_TO_BIND), (0, IDLE_TO_STAY)])
def test_a_node_is_not_pinned_on_a_busy_machine(core, enough):
    assert choose(core, {0: enough - 0.01, 1: enough - 0.01}) is None
    assert choose(core, {0: 0.1, 1: 2 * enough}, preferred=1) is not None


def test_a_node_that_needs_more_than_one_core_is_not_pinned():
    assert choose(0, {0: 0.5, 1: 1.0}, own_use=OWN_USE_MAX + 0.01) is None


def test_core_times_are_read(tmp_path):
    """Per proc(5), iowait counts as idle, and the first eight fields add up to the total."""
    (tmp_path / "stat").write_text(STAT)

    assert read_core_times(tmp_path / "stat") == {0: CoreTimes(861, 730), 7: CoreTimes(960, 900)}


def test_without_core_times_a_node_is_never_pinned(tmp_path, monkeypatch):
    assert read_core_times(tmp_path / "stat") == {}
    monkeypatch.setattr(cpu_affinity, "_STAT", tmp_path / "stat")

    assert not CpuAffinity(1).is_available


def test_a_node_without_free_descriptors_is_not_moved(monkeypatch):
    def refuse(_):
        raise OSError(errno.EMFILE, "too many open files")

    monkeypatch.setattr(cpu_affinity, "choose_core", lambda *_, **__: 0)
    monkeypatch.setattr(Path, "iterdir", refuse)
    affinity = CpuAffinity(1)
    affinity._cores = [0, 1]

    affinity.update()

    assert affinity.core is None


def test_idle_shares_cover_the_time_between_two_readings():
    before = {0: CoreTimes(100, 50), 1: CoreTimes(100, 50)}
    now = {0: CoreTimes(200, 125), 1: CoreTimes(100, 50), 2: CoreTimes(10, 10)}

    assert idle_shares(before, now) == {0: 0.75}


@pytest.mark.skipif(len(os.sched_getaffinity(0)) < 2, reason="requires two cores")
def test_all_threads_are_pinned_and_unpinned_together(monkeypatch):
    cores = os.sched_getaffinity(0)
    seen, done = [], threading.Event()
    wakes = [threading.Event(), threading.Event()]

    def work():
        for wake in wakes:
            wake.wait()
            seen.append(os.sched_getaffinity(0))
        done.set()

    threading.Thread(target=work, daemon=True).start()
    chosen = iter([min(cores), None])
    monkeypatch.setattr(cpu_affinity, "choose_core", lambda *_, **__: next(chosen))
    affinity = CpuAffinity(1)
    try:
        for wake in wakes:
            affinity.update()
            count = len(seen)
            wake.set()
            while len(seen) == count and not done.wait(0.01):
                pass
    finally:
        cpu_affinity._bind_threads(cores)

    assert seen == [{min(cores)}, cores]


def test_affinity_is_unavailable_on_other_systems(monkeypatch):
    monkeypatch.delattr(os, "sched_getaffinity")

    assert not CpuAffinity(1).is_available


@pytest.mark.skipif(read_thread_times(TASKS) is None, reason="the kernel has no schedstat")
def test_thread_times_are_read():
    own = f"/proc/self/task/{threading.get_native_id()}/schedstat"
    ran_ns, waited_ns, _ = map(int, Path(own).read_text().split())

    times = None
    while times is None:  # a thread of an earlier test may end meanwhile
        times = read_thread_times(TASKS)

    assert times.ran_s >= ran_ns / 1e9 > 0
    assert times.waited_s >= waited_ns / 1e9


def test_missing_or_malformed_thread_times_yield_none(tmp_path):
    assert read_thread_times(tmp_path / "none") is None
    (tmp_path / "7").mkdir()
    assert read_thread_times(tmp_path) is None
    (tmp_path / "7" / "schedstat").write_text("nonsense")
    assert read_thread_times(tmp_path) is None
    (tmp_path / "7" / "schedstat").write_text("0 0 0\n")
    assert read_thread_times(tmp_path) is None
    (tmp_path / "7" / "schedstat").write_text("1500000000 500000000 3\n")
    assert read_thread_times(tmp_path) == ThreadTimes(1.5, 0.5)
