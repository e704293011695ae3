"""Runs the guides' worker and scheduler beside process pools, with the default start method."""

import re
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from kvorum import Clerk, Cluster
from kvorum.jobs import Queue, Scheduler
from tests import ROOT
from tests.support.waiting import DEADLINE_S, until

pytestmark = pytest.mark.slow

HANDLER_BODY = """\
    import os
    from concurrent.futures import ProcessPoolExecutor

    with ProcessPoolExecutor(1) as pool:
        db.put(f"started/{job.value}", str(os.getpid()))
        pool.submit(wait_for_key, "proceed").result()


def wait_for_key(key):
    with db.watch(key=key) as watch:
        db.increment("waiting")
        next(watch)
"""


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with Cluster(1) as cluster:
        yield cluster


@pytest.fixture
def db(cluster, monkeypatch) -> Iterator[Clerk]:
    monkeypatch.setenv("KVORUM_ENDPOINTS", ",".join(cluster.endpoints))
    with cluster.clerk(DEADLINE_S) as db:
        yield db


def copy_examples(page: str, directory: Path) -> None:
    text = (ROOT / "docs/guides/applications" / page).read_text()
    for name, code in re.findall(
        r'^```py title="(.*?)"\n(.*?)^```', text, re.MULTILINE | re.DOTALL
    ):
        (directory / name).write_text(code)


@contextmanager
def running(script: Path) -> Iterator[subprocess.Popen[bytes]]:
    with subprocess.Popen([sys.executable, script]) as process:
        try:
            yield process
        finally:
            process.kill()


def test_the_worker_script_lets_a_pool_finish_after_sigterm(db, tmp_path):
    copy_examples("queue.md", tmp_path)
    script = tmp_path / "worker.py"
    script.write_text(re.sub(r"    logger\.info.*\n", HANDLER_BODY, script.read_text()))
    queue = Queue(db, "mails")
    queue.put_many(["Ann", "Bob"])

    with running(script) as worker:
        until(lambda: db.get("waiting") == b"2")
        worker.terminate()  # as with KillMode=mixed
        db.put("proceed", "")
        assert worker.wait(DEADLINE_S) == 0

    assert [int(item.value) for item in db.scan("started/")] == [worker.pid] * 2
    assert not any(queue.counts())


def test_the_children_of_a_pool_run_no_scheduled_jobs(db, tmp_path):
    copy_examples("scheduler.md", tmp_path)
    scheduler = Scheduler(db)

    def outcomes() -> list[str]:
        return [attempt.outcome for attempt in scheduler.history("update_counts")]

    with running(tmp_path / "main.py") as process:
        until(scheduler.jobs)
        scheduler.trigger("update_counts")
        until(lambda: outcomes() and "running" not in outcomes())
        process.terminate()
        assert process.wait(DEADLINE_S) == 0

    assert set(outcomes()) == {"succeeded"} and db.get("primes") == b"[25,168]"
    holders = {attempt.holder for attempt in scheduler.history("update_counts")}
    assert {holder.rpartition(":")[2] for holder in holders} == {str(process.pid)}
