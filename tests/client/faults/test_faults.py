"""Runs each scenario with each fault at each of its requests, blocking and with asyncio."""

import asyncio
import inspect
import threading
from itertools import count
from typing import Any

import pytest

from kvorum import Cluster
from tests.client.faults import scenarios
from tests.client.faults.harness import FAULTS, WAIT_S, Fault, Trial
from tests.support.eager import eager_tasks
from tests.support.waiting import async_until, until
from tools import unasync

pytestmark = [pytest.mark.exhaustive, pytest.mark.usefixtures("patient_cleanup")]

BLOCKING: dict[str, Any] = {}
exec(compile(unasync.convert(inspect.getsource(scenarios)), scenarios.__file__, "exec"), BLOCKING)
BLOCKING["async_until"] = until


@pytest.fixture(autouse=True)
def _short_pauses(monkeypatch):
    for prefix in ("", "_sync."):
        monkeypatch.setattr(f"kvorum.client.recipes.{prefix}cache.RETRY_S", 0)
        monkeypatch.setattr(f"kvorum.client.recipes.{prefix}lock.RETRY_S", 0)
        monkeypatch.setattr(f"kvorum.jobs.queue.{prefix}queue.RETRY_S", 0)
        monkeypatch.setattr(f"kvorum.jobs.scheduler.{prefix}runs.RETRY_S", 0)
        monkeypatch.setattr(f"kvorum.jobs.queue.{prefix}worker.RETRY_S", 0)
        monkeypatch.setattr(f"kvorum.jobs.queue.{prefix}attempt.RETRY_S", 0)
    monkeypatch.setattr("kvorum.jobs.queue.dispatcher.BATCH_S", 0.005)
    monkeypatch.setattr("kvorum.jobs.queue.dispatcher.RETRY_S", 0)


def run_blocking(cluster: Cluster, name: str, trial: Trial) -> None:
    before = set(threading.enumerate())
    with cluster.clerk(WAIT_S) as db:
        trial.attach(db)
        BLOCKING[name](db, trial)
        until(
            lambda: {each.name for each in set(threading.enumerate()) - before} <= {"kvorum-clerk"},
            what="the threads of leases and caches to exit",
        )


def run_async(cluster: Cluster, name: str, trial: Trial) -> None:
    async def main() -> None:
        async with cluster.async_clerk(WAIT_S) as db:
            trial.attach(db)
            await scenarios.SCENARIOS[name](db, trial)
            await async_until(lambda: len(asyncio.all_tasks()) == 1)

    asyncio.run(main())


def run_eager(cluster: Cluster, name: str, trial: Trial) -> None:
    with eager_tasks():
        run_async(cluster, name, trial)


@pytest.mark.parametrize("run", [run_blocking, run_async, run_eager])
@pytest.mark.parametrize("name", scenarios.SCENARIOS)
def test_guarantee_holds_whichever_request_fails(cluster, clerk, name, run):
    for fault in FAULTS:
        for position in count():
            print(f"{fault} at request {position}")
            trial = Trial(clerk, fault, position)
            trial.expire_leases()
            clerk.delete_prefix("")
            run(cluster, name, trial)
            if position >= len(trial.requests):  # this run had no fault
                assert position > 0, "the harness saw no requests"
                break


def test_lock_times_out_while_its_key_keeps_being_deleted(cluster, clerk):
    def evict(_):
        clerk.delete_prefix("lock//")
        clerk.put("lock//lock/holder", "")

    trial = Trial(clerk, Fault(Exception, requests=0), 0)
    trial.before_request = evict
    with cluster.clerk(WAIT_S) as db:
        trial.attach(db)
        trial.expect_timeout(0.5)
        with pytest.raises(TimeoutError):
            db.lock("lock").acquire(timeout=0.5)
