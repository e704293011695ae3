"""Kills and pauses real schedulers, and the leader of their cluster."""

import shutil
import signal
import sys
from itertools import pairwise
from pathlib import Path

import pytest

from kvorum import Cluster
from tests.support.ports import reserve_base_port
from tests.support.waiting import until

pytestmark = pytest.mark.slow

PROGRAMS = "tests.jobs.integrations.programs"


@pytest.fixture
def cluster(monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    Path("runs").touch()
    with Cluster(nodes=3) as resource:
        monkeypatch.setenv("KVORUM_ENDPOINTS", ",".join(resource.endpoints))
        yield resource


def runs() -> list[tuple[int, float]]:
    lines = Path("runs").read_text().split("\n")[:-1]
    return [(int(process), float(firing)) for process, firing in map(str.split, lines)]


def wait_for_runs(*, not_by: int = 0) -> int:
    """Wait for more runs, and return the process that scheduled the last one."""
    count = len(runs())
    return until(lambda: [pid for pid, _ in runs()[count:] if pid != not_by][2:], 90)[-1]


def survive_faults(cluster, processes):
    leader = cluster.leader()
    cluster.pause(leader)
    wait_for_runs()
    cluster.resume(leader)

    leader = cluster.leader()
    cluster.kill(leader)
    paused = wait_for_runs()
    processes[paused].send_signal(signal.SIGSTOP)
    successor = wait_for_runs(not_by=paused)
    processes[paused].send_signal(signal.SIGCONT)
    wait_for_runs()

    processes[successor].kill()
    assert wait_for_runs(not_by=successor) == paused
    return processes[paused]


@pytest.mark.skipif(not shutil.which("redis-server"), reason="redis-server is not installed")
def test_celery_sends_each_firing_once(cluster, spawn, monkeypatch):
    port = str(reserve_base_port())
    monkeypatch.setenv("CELERY_BROKER_URL", f"redis://127.0.0.1:{port}")
    celery = (sys.executable, "-m", "celery", "-A", PROGRAMS)
    beats = [spawn(*celery, "beat", "-S", "kvorum") for _ in range(2)]
    with cluster.clerk(timeout=30) as db:
        until(lambda: db.exists("celery/shop/entries/record"), 90)
        spawn("redis-server", "--bind", "127.0.0.1", "--port", port, "--save", "")
        worker = (*celery, "worker", "--pool=solo", "--without-mingle", "--without-gossip")
        spawn(*worker)
        wait_for_runs()

        survivor = survive_faults(cluster, {beat.pid: beat for beat in beats})
        survivor.terminate()
        assert survivor.wait(60) == 0
        assert not db.exists("celery/shop/active")

        embedding = spawn(*worker, "-B", "--scheduler=kvorum", "--queues=other", "-n", "other")
        try:
            wait_for_runs(not_by=survivor.pid)
        finally:
            embedding.terminate()
            embedding.wait(60)
        assert not db.exists("celery/shop/active")

    numbers = [number for _, number in runs()]
    assert min(numbers) == 1
    assert len(set(numbers)) == len(numbers)
    assert max(numbers) - len(numbers) <= 1  # the kill can come between a claim and its send


def test_apscheduler_runs_each_firing_once(cluster, spawn):
    schedulers = [spawn(sys.executable, "-m", PROGRAMS, kind) for kind in ("asyncio", "blocking")]
    wait_for_runs()

    survive_faults(cluster, {scheduler.pid: scheduler for scheduler in schedulers})

    gaps = [round(b - a, 3) for a, b in pairwise(sorted(firing for _, firing in runs()))]
    assert min(gaps) == 0.25
    assert len(gaps) - gaps.count(0.25) <= 1  # the claim of the killed process
