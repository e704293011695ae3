"""Chooses how many processes run the tests, from the cores and memory that they may use."""

import os
from collections.abc import Iterator
from pathlib import Path

WORKERS_MAX = 8

WORKERS_PER_CORE = 1.5
"""More than one, because cluster tests often wait for timeouts."""

WORKER_BYTES = 512 * 2**20
"""A worker needs about 300 MB. The rest is for pytest's main process, and for peaks."""


def worker_count(root: Path = Path("/")) -> int:
    """Return how many workers fit. `root` is the directory that contains /proc and /sys."""
    cores = min([os.process_cpu_count() or 1, *_core_quotas(root)])
    by_memory = [limit // WORKER_BYTES for limit in _memory_limits(root)]
    return max(1, min(WORKERS_MAX, int(cores * WORKERS_PER_CORE), *by_memory))


def _core_quotas(root: Path) -> Iterator[float]:
    for group in _cgroups(root, "cpu"):
        version_1 = _numbers(group / "cpu.cfs_quota_us") + _numbers(group / "cpu.cfs_period_us")
        match _numbers(group / "cpu.max") or version_1:
            case [quota, period]:
                yield quota / period


def _memory_limits(root: Path) -> Iterator[int]:
    for group in _cgroups(root, "memory"):
        for name in ("memory.max", "memory.high", "memory.limit_in_bytes"):
            yield from _numbers(group / name)


def _cgroups(root: Path, controller: str) -> Iterator[Path]:
    """Yield the directories of this process's cgroup and its ancestors, whose limits all apply."""
    for line in _read(root / "proc/self/cgroup").splitlines():
        _, controllers, path = line.split(":", 2)
        is_version_2 = not controllers
        if is_version_2 or controller in controllers.split(","):
            mount = root / "sys/fs/cgroup" / ("" if is_version_2 else controller)
            group = Path(path.lstrip("/"))
            yield from (mount / each for each in (group, *group.parents))


def _numbers(file: Path) -> list[int]:
    """Return the numbers in a file, without "max" and "-1", which mean that there is no limit."""
    return [int(word) for word in _read(file).split() if word.isdigit()]


def _read(file: Path) -> str:
    try:
        return file.read_text()
    except OSError:
        return ""
