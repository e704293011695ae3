"""Binds all threads of a node to one core while that core has time for them.

To wake a thread on the same core takes 1 us, on another virtual core that sleeps 40 to 50 us
(docs/decisions/0010-cpu-affinity.md). The actors of a node pass each request from one to the next,
so a lone get takes a third less time on one core. When the node's core is busy it moves to another
one, and when all are busy it runs on all cores, as if this file did not exist.
"""

import os
import re
import resource
import threading
import time
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

UPDATE_INTERVAL_S = 0.25
"""A node leaves a busy core after at most two intervals."""

IDLE_TO_STAY, IDLE_TO_BIND = 0.25, 0.3
"""Idle share of all cores that a bound node needs to stay bound, and an unbound one to be bound."""

CORE_IDLE_MIN = 0.1
"""A bound node leaves a core that is idle for less than this share of the time."""

WAIT_RATIO_MIN, WAIT_SHARE_MIN = 0.5, 0.02
"""But only if its threads wait for a core: at least half as long as they run, and for this share of
the time. Otherwise a busy core does them no harm."""

FREE_CORE_IDLE = 0.45
"""An unbound node may be bound to any core that is idle for this share of the time."""

PREFERRED_IDLE = 0.12
"""A node moves to its preferred core if that would still be idle for this share of the time, with
half of the node's own use added."""

OWN_USE_MAX = 0.75
"""A node that uses more of a core than this needs more than one."""

TASKS = Path("/proc/self/task")
_STAT = Path("/proc/stat")
_IDLE, _IOWAIT = 3, 4


class CoreTimes(NamedTuple):
    """Time that a core has counted, and how much of it was idle, in the same unit."""

    total: int
    idle: int


class ThreadTimes(NamedTuple):
    """Seconds that all threads of this process ran, and waited for a core, so far."""

    ran_s: float
    waited_s: float


def start(node_id: int) -> None:
    """Manage this process's CPU affinity on a daemon thread."""
    affinity = CpuAffinity(node_id)

    def run() -> None:
        while affinity.is_available:
            time.sleep(UPDATE_INTERVAL_S)
            affinity.update()

    threading.Thread(target=run, name="affinity", daemon=True).start()


class CpuAffinity:
    """Chooses the core of this process; not available on one core, or elsewhere than on Linux."""

    def __init__(self, number: int) -> None:
        """Nodes with different numbers prefer different cores, as far as there are enough."""
        self.core: int | None = None
        self._number = number
        self._cores = sorted(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else []
        self._core_times = read_core_times(_STAT) if len(self._cores) > 1 else {}
        self._own_s, self._at = time.process_time(), time.monotonic()
        self._written = blocks_written()
        self.is_available = bool(self._core_times)
        self._thread_times = read_thread_times(TASKS)

    def update(self) -> None:
        """Look at the load since the last call, and move if another core is better."""
        core_times, at = read_core_times(_STAT), time.monotonic()
        thread_times = read_thread_times(TASKS)
        own_s, passed_s = time.process_time(), at - self._at
        idle = idle_shares(self._core_times, core_times)
        shares = {core: idle.get(core, 0.0) for core in self._cores}
        core = choose_core(
            self.core,
            shares,
            (own_s - self._own_s) / passed_s,
            self._preferred_core(),
            is_waiting=waits_for_cores(self._thread_times, thread_times, passed_s),
        )
        self._core_times, self._own_s, self._at = core_times, own_s, at
        self._thread_times = thread_times
        if core != self.core and _bind_threads({core} if core is not None else set(self._cores)):
            self.core = core

    def _preferred_core(self) -> int:
        """A core of its own while the node writes, so that nodes use their disks in parallel.

        The last core for all nodes that only read: a read passes from one node to the next.
        """
        written, before = blocks_written(), self._written
        self._written = written
        return self._cores[self._number % len(self._cores) if written != before else -1]


def choose_core(
    core: int | None, idle: Mapping[int, float], own_use: float, preferred: int, *, is_waiting: bool
) -> int | None:
    """The core to run on from now on; None means all cores.

    `core` is the present choice, `idle` the idle share of each core, `own_use` the share of one
    core that this process used, and `is_waiting` whether its threads wait for a core.
    """
    idle_share = sum(idle.values()) / len(idle)
    is_busy = idle_share < (IDLE_TO_BIND if core is None else IDLE_TO_STAY)
    if own_use > OWN_USE_MAX or (is_busy and (core is None or is_waiting)):
        return None
    added_use = 0.0 if core is None else own_use / 2  # an unbound node is on every core already
    if core != preferred and idle[preferred] - added_use >= PREFERRED_IDLE:
        return preferred
    if core is not None:
        return None if is_waiting and idle[core] < CORE_IDLE_MIN else core
    free = {at: share for at, share in idle.items() if share >= FREE_CORE_IDLE}
    return max(free, key=lambda at: free[at], default=None)


def waits_for_cores(before: ThreadTimes | None, now: ThreadTimes | None, passed_s: float) -> bool:
    """Whether the threads of this process wait for a core; assumed where it is not counted."""
    if before is None or now is None:
        return True
    waited_s, ran_s = now.waited_s - before.waited_s, now.ran_s - before.ran_s
    return waited_s > WAIT_RATIO_MIN * ran_s and waited_s > WAIT_SHARE_MIN * passed_s


def blocks_written() -> int:
    """Blocks that this process has written to disks so far; 0 for a file system in memory."""
    return resource.getrusage(resource.RUSAGE_SELF).ru_oublock


def idle_shares(before: Mapping[int, CoreTimes], now: Mapping[int, CoreTimes]) -> dict[int, float]:
    """The idle share of each core between two readings, without cores whose clock stood still."""
    shares = {}
    for core, (total, idle) in now.items():
        if core in before and total > before[core].total:
            shares[core] = (idle - before[core].idle) / (total - before[core].total)
    return shares


def read_core_times(stat: Path) -> dict[int, CoreTimes]:
    """The times of each core since the machine started (proc(5)); empty if they cannot be read."""
    found = {}
    try:
        lines = stat.read_text().splitlines()
    except OSError:
        return {}
    for line in lines:
        if re.match(r"cpu\d+( \d+){5}", line):
            core, *numbers = (int(number) for number in line[3:].split()[:9])
            found[core] = CoreTimes(sum(numbers), numbers[_IDLE] + numbers[_IOWAIT])
    return found


def read_thread_times(tasks: Path) -> ThreadTimes | None:
    """The times in schedstat (proc(5)); None where the system does not count them."""
    ran_ns = waited_ns = 0
    try:
        for task in tasks.iterdir():
            ran, waited, _ = map(int, (task / "schedstat").read_text().split())
            ran_ns, waited_ns = ran_ns + ran, waited_ns + waited
    except (OSError, ValueError):  # perhaps a thread has just ended: the next look is soon
        return None
    return ThreadTimes(ran_ns / 1e9, waited_ns / 1e9) if ran_ns else None


def _bind_threads(cores: set[int]) -> bool:
    """Bind all threads, which later threads inherit; False if none is found."""
    try:
        threads = list(TASKS.iterdir())
    except OSError:
        return False  # perhaps no file descriptor is left: a node does not end for that
    for thread in threads:
        with suppress(OSError):  # it has ended, or these cores were taken away: only speed is lost
            os.sched_setaffinity(int(thread.name), cores)
    return True
