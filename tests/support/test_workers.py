"""The number of test workers fits the machine."""

import os

import pytest

from tests.support.workers import worker_count

GIB = 2**30
VERSION_1 = "4:memory:/pod/box\n1:cpu,cpuacct:/pod/box\n0::/\n"
VERSION_2 = "0::/pod/box\n"


@pytest.mark.parametrize(("cores", "workers"), [(1, 1), (2, 3), (64, 8)])
def test_the_workers_follow_the_affinity_up_to_a_maximum(monkeypatch, tmp_path, cores, workers):
    monkeypatch.setattr(os, "process_cpu_count", lambda: cores)

    assert worker_count(tmp_path) == workers


@pytest.mark.parametrize(
    ("cgroups", "limits", "workers"),
    [
        (VERSION_2, {"pod/box/cpu.max": "max 100000", "pod/box/memory.max": "max"}, 8),
        (VERSION_2, {"pod/box/cpu.max": "400000 100000", "pod/cpu.max": "200000 100000"}, 3),
        (VERSION_2, {"pod/box/cpu.max": "10000 100000"}, 1),
        (VERSION_2, {"pod/box/memory.max": GIB}, 2),
        (VERSION_1, {"cpu/cpu.cfs_quota_us": -1, "cpu/cpu.cfs_period_us": 100_000}, 8),
        (VERSION_1, {"cpu/cpu.cfs_quota_us": 200_000, "cpu/cpu.cfs_period_us": 100_000}, 3),
        (VERSION_1, {"memory/pod/box/memory.limit_in_bytes": 2 * GIB}, 4),
    ],
)
def test_the_tightest_cgroup_limit_applies(monkeypatch, tmp_path, cgroups, limits, workers):
    monkeypatch.setattr(os, "process_cpu_count", lambda: 64)
    files = {tmp_path / "sys/fs/cgroup" / name: f"{limit}\n" for name, limit in limits.items()}
    files[tmp_path / "proc/self/cgroup"] = cgroups
    for file, text in files.items():
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)

    assert worker_count(tmp_path) == workers
