"""Pins all threads of a node to one CPU core, as long as that core has spare capacity.

Waking a thread takes 1 us on the same core, but 40 to 50 us on an idle virtual core (decision
0010). Every request passes through several threads, so a single get is a third faster on one core.
A node moves to another core when its own gets busy, and runs unpinned when all cores are busy.
"""

import os
import re
import resource
import threading
import time
from collections.abc import Mapping
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import NamedTuple

UPDATE_INTERVAL_S = 0.25
"""How often a node re-evaluates its CPU pinning. It leaves a busy core within two intervals."""

IDLE_TO_STAY, IDLE_TO_BIND = 0.25, 0.3
"""The minimum idle fraction, averaged over all CPU cores, for pinning a node to one core.

An unpinned node needs `IDLE_TO_BIND` to become pinned. Below `IDLE_TO_STAY`, a pinned node is
unpinned if its threads are starved of CPU time.
"""

CORE_IDLE_MIN = 0.1
"""A core counts as too busy for a pinned node when it is idle for less than this fraction."""

WAIT_RATIO_MIN, WAIT_SHARE_MIN = 0.5, 0.02
"""The thresholds above which a node's threads count as starved of CPU time.

Their time in the run queue must exceed both `WAIT_RATIO_MIN` of their run time and `WAIT_SHARE_MIN`
of wall time. A node leaves a busy core only if its threads are starved.
"""

FREE_CORE_IDLE = 0.45
"""An unpinned node may be pinned to any core that is idle for at least this fraction of time."""

PREFERRED_IDLE = 0.12
"""The fraction of time that a node's preferred core must be idle for the node to move there.

If the node is pinned to another core, half of its CPU usage is first subtracted from the preferred
core's idle fraction, to allow for the load that the move would add.
"""

OWN_USE_MAX = 0.75
"""A node is not pinned if its CPU usage exceeds this fraction of one core."""

TASKS = Path("/proc/self/task")
_STAT = Path("/proc/stat")
_IDLE, _IOWAIT = 3, 4


class CoreTimes(NamedTuple):
    """A core's total and idle time since boot, in clock ticks."""

    total: int
    idle: int


class ThreadTimes(NamedTuple):
    """The seconds that this process's threads have spent running and waiting for a core."""

    ran_s: float
    waited_s: float


@cache  # a node that has repaired its data starts again in the same process
def start(node_id: int) -> None:
    """Start a daemon thread that periodically chooses which CPU core to pin this process to."""
    affinity = CpuAffinity(node_id)

    def run() -> None:
        while affinity.is_available:
            time.sleep(UPDATE_INTERVAL_S)
            affinity.update()

    threading.Thread(target=run, name="affinity", daemon=True).start()


class CpuAffinity:
    """Pins this process to a CPU core chosen by load. Needs Linux and several cores."""

    def __init__(self, number: int) -> None:
        """Prepare CPU pinning for this process.

        `number` selects the preferred CPU core, so that nodes on one machine use different cores.
        """
        self.core: int | None = None
        self._number = number
        self._cores = sorted(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else []
        self._core_times = read_core_times(_STAT) if len(self._cores) > 1 else {}
        self._own_s, self._updated_at = time.process_time(), time.monotonic()
        self._written = blocks_written()
        self.is_available = bool(self._core_times)
        self._thread_times = read_thread_times(TASKS)

    def update(self) -> None:
        """Measure the recent CPU load, and pin this process to another core if that is better."""
        core_times, now = read_core_times(_STAT), time.monotonic()
        thread_times = read_thread_times(TASKS)
        own_s, elapsed_s = time.process_time(), now - self._updated_at
        idle = idle_shares(self._core_times, core_times)
        shares = {core: idle.get(core, 0.0) for core in self._cores}
        core = choose_core(
            self.core,
            shares,
            (own_s - self._own_s) / elapsed_s,
            self._preferred_core(),
            is_waiting=waits_for_cores(self._thread_times, thread_times, elapsed_s),
        )
        self._core_times, self._own_s, self._updated_at = core_times, own_s, now
        self._thread_times = thread_times
        if core != self.core and _bind_threads({core} if core is not None else set(self._cores)):
            self.core = core

    def _preferred_core(self) -> int:
        """Return this process's first choice of CPU core, ignoring how busy the cores are."""
        written, before = blocks_written(), self._written
        self._written = written
        # While writing, nodes on one machine use different cores so that they fsync in parallel.
        # Otherwise they share the last core: a read passes through the nodes sequentially, so it
        # gains nothing from several cores.
        return self._cores[self._number % len(self._cores) if written != before else -1]


def choose_core(
    core: int | None, idle: Mapping[int, float], own_use: float, preferred: int, *, is_waiting: bool
) -> int | None:
    """Choose the CPU core to pin this process to, based on the recent CPU load.

    Args:
        core: The core that the process is pinned to now, or None if it is not pinned.
        idle: A mapping from each core to the fraction of time that the core was idle.
        own_use: The CPU usage of this process, where 1.0 is one full core.
        preferred: The core to choose if it is idle enough.
        is_waiting: Whether the threads of this process have had to queue for a CPU.

    Returns:
        The core's number, or None if the process should not be pinned.
    """
    idle_share = sum(idle.values()) / len(idle)
    is_busy = idle_share < (IDLE_TO_BIND if core is None else IDLE_TO_STAY)
    if own_use > OWN_USE_MAX or (is_busy and (core is None or is_waiting)):
        return None
    added_use = 0.0 if core is None else own_use / 2  # an unpinned node's load is already counted
    if core != preferred and idle[preferred] - added_use >= PREFERRED_IDLE:
        return preferred
    if core is not None:
        return None if is_waiting and idle[core] < CORE_IDLE_MIN else core
    free = {candidate: share for candidate, share in idle.items() if share >= FREE_CORE_IDLE}
    return max(free, key=lambda candidate: free[candidate], default=None)


def waits_for_cores(before: ThreadTimes | None, now: ThreadTimes | None, elapsed_s: float) -> bool:
    """Return whether this process's threads were starved of CPU time between two readings.

    They were starved if their time in the run queue exceeds both `WAIT_RATIO_MIN` times their
    running time and `WAIT_SHARE_MIN` of `elapsed_s`. Returns True if a reading is missing.
    """
    if before is None or now is None:
        return True
    waited_s, ran_s = now.waited_s - before.waited_s, now.ran_s - before.ran_s
    return waited_s > WAIT_RATIO_MIN * ran_s and waited_s > WAIT_SHARE_MIN * elapsed_s


def blocks_written() -> int:
    """Return how many blocks this process has written to disk. Writes to tmpfs are not counted."""
    return resource.getrusage(resource.RUSAGE_SELF).ru_oublock


def idle_shares(before: Mapping[int, CoreTimes], now: Mapping[int, CoreTimes]) -> dict[int, float]:
    """Return the fraction of time that each CPU core was idle between two readings.

    Cores whose counters did not advance are omitted.
    """
    shares = {}
    for core, (total, idle) in now.items():
        if core in before and total > before[core].total:
            shares[core] = (idle - before[core].idle) / (total - before[core].total)
    return shares


def read_core_times(stat: Path) -> dict[int, CoreTimes]:
    """Parse /proc/stat into a dict from core number to CPU times. Return {} on a read error."""
    times = {}
    try:
        lines = stat.read_text().splitlines()
    except OSError:
        return {}
    for line in lines:
        if re.match(r"cpu\d+( \d+){5}", line):
            core, *numbers = (int(number) for number in line[3:].split()[:9])
            times[core] = CoreTimes(sum(numbers), numbers[_IDLE] + numbers[_IOWAIT])
    return times


def read_thread_times(tasks: Path) -> ThreadTimes | None:
    """Return how long this process's threads have run, and have waited for a CPU, in total.

    The times come from the schedstat files in /proc. Returns None if those are unavailable.
    """
    ran_ns = waited_ns = 0
    try:
        for task in tasks.iterdir():
            ran, waited, _ = map(int, (task / "schedstat").read_text().split())
            ran_ns, waited_ns = ran_ns + ran, waited_ns + waited
    except (OSError, ValueError):  # a thread may have just exited; the next update retries
        return None
    return ThreadTimes(ran_ns / 1e9, waited_ns / 1e9) if ran_ns else None


def _bind_threads(cores: set[int]) -> bool:
    """Pin every thread of this process to these CPU cores.

    New threads inherit the pinning. Returns False if the threads cannot be listed.
    """
    try:
        threads = list(TASKS.iterdir())
    except OSError:
        return False  # the process may be out of file descriptors, which must not stop it
    for thread in threads:
        with suppress(OSError):  # the thread or the cores are gone; pinning is only an optimization
            os.sched_setaffinity(int(thread.name), cores)
    return True
