"""Kvorum under uWSGI: first with an imitation of its module, and then in the real server."""

import os
import signal
import subprocess
import sys
import sysconfig
import threading
from contextlib import suppress
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import MagicMock

import pytest

import kvorum
from kvorum import AsyncClerk, Cluster
from kvorum.concurrency.threads import start_thread
from kvorum.jobs import Queue, Scheduler
from tests import ROOT
from tests.support.waiting import DEADLINE_S, until

ADVICE = "set `lazy-apps = true` in"

UWSGI = Path(sys.executable).with_name("uwsgi")

needs_uwsgi = pytest.mark.skipif(not UWSGI.exists(), reason="needs pyuwsgi, from the dev extra")

LAZY_APP = """
import os, kvorum, tasks
from kvorum.jobs import Queue

db = kvorum.Clerk(os.environ["ENDPOINT"], timeout=60)
Queue(db, "jobs").work(tasks.handle, processes=True, background=True)

def application(environ, start_response): ...
"""

PRELOADED_APP = """
import os, kvorum, uwsgi

db = kvorum.Clerk(os.environ["ENDPOINT"], timeout=60)
cache = db.cache("settings/")
try:
    len(cache)
except RuntimeError as error:
    refusal = str(error)

def after_fork():
    assert not cache
    db.put(f"started/{os.getpid()}", refusal)

uwsgi.post_fork_hook = after_fork

def application(environ, start_response): ...
"""


def fake_uwsgi(*, master_pid=0, worker_id=0, processes=1, has_threads=True):
    return SimpleNamespace(
        masterpid=master_pid.conjugate,  # a built-in function that returns the number
        worker_id=lambda: worker_id,
        numproc=processes,
        has_threads=has_threads,
    )


@pytest.fixture
def in_master(monkeypatch):
    """Make this process uWSGI's master. The module's cluster starts earlier."""
    monkeypatch.setitem(sys.modules, "uwsgi", fake_uwsgi(master_pid=os.getpid()))


@pytest.mark.parametrize(
    ("uwsgi", "message"),
    [
        pytest.param(fake_uwsgi(master_pid=os.getpid()), f"to fork.*{ADVICE}", id="master"),
        pytest.param(fake_uwsgi(processes=2), f"to fork.*{ADVICE}", id="first of two processes"),
        pytest.param(
            fake_uwsgi(worker_id=1, has_threads=False),
            "runs no threads; set `enable-threads = true` in",
            id="no threads",
        ),
        pytest.param(
            fake_uwsgi(processes=2, has_threads=False),
            "set `lazy-apps = true` and `enable-threads = true` in",
            id="both",
        ),
    ],
)
def test_a_thread_is_refused_with_only_the_options_that_are_needed(monkeypatch, uwsgi, message):
    monkeypatch.setitem(sys.modules, "uwsgi", uwsgi)
    with pytest.raises(RuntimeError, match=message):
        start_thread(lambda: None, "test")


@pytest.mark.parametrize(
    "uwsgi",
    [
        pytest.param(fake_uwsgi(master_pid=os.getpid() + 1, processes=2), id="mule or spooler"),
        pytest.param(fake_uwsgi(worker_id=1, processes=2), id="worker without a master"),
        pytest.param(fake_uwsgi(), id="only process"),
        pytest.param(SimpleNamespace(), id="directory"),
        pytest.param(MagicMock(has_threads=False), id="mock"),
    ],
)
def test_a_thread_starts_elsewhere(monkeypatch, uwsgi):
    monkeypatch.setitem(sys.modules, "uwsgi", uwsgi)
    has_run = threading.Event()
    start_thread(has_run.set, "test")
    assert has_run.wait(DEADLINE_S)


@pytest.mark.usefixtures("in_master")
async def test_an_async_clerk_is_refused_and_works_later(cluster):
    async with AsyncClerk(cluster.endpoints, timeout=DEADLINE_S) as db:
        with pytest.raises(RuntimeError, match=ADVICE):
            await db.put("async", "refused")
        del sys.modules["uwsgi"]
        assert await db.count("async") == 0


@pytest.mark.usefixtures("in_master")
def test_a_refused_open_creates_no_node(tmp_path):
    with pytest.raises(RuntimeError, match=ADVICE):
        kvorum.open(tmp_path / "data")
    assert not (tmp_path / "data").exists()


@pytest.mark.usefixtures("in_master")
async def test_a_refused_open_async_leaves_no_thread_in_the_executor(tmp_path):
    before = set(threading.enumerate())
    with pytest.raises(RuntimeError, match=ADVICE):
        await kvorum.open_async(tmp_path / "data")
    assert set(threading.enumerate()) <= before


@pytest.mark.usefixtures("in_master")
def test_a_refused_cluster_starts_no_node(monkeypatch):
    monkeypatch.delattr(subprocess, "Popen")
    with pytest.raises(RuntimeError, match=ADVICE):
        Cluster(1)


@pytest.mark.usefixtures("in_master")
def test_a_refused_scheduler_is_not_running(clerk):
    scheduler = Scheduler(clerk)
    with pytest.raises(RuntimeError, match=ADVICE):
        scheduler.start()
    assert not scheduler.is_running


@pytest.mark.slow
@pytest.mark.usefixtures("in_master")
def test_the_store_for_apscheduler_is_refused(clerk):
    background = pytest.importorskip("apscheduler.schedulers.background")
    from kvorum.jobs.apscheduler import KvorumJobStore  # noqa: PLC0415 - it needs the extra

    scheduler = background.BackgroundScheduler(jobstores={"default": KvorumJobStore(clerk)})
    with pytest.raises(RuntimeError, match=ADVICE):
        scheduler.start()


def test_children_do_not_start_with_the_executable_of_uwsgi(clerk, monkeypatch, tmp_path):
    monkeypatch.setattr(sys, "executable", str(tmp_path / "uwsgi"))
    with Queue(clerk, "children").work(repr, processes=True, background=True) as worker:
        assert worker.is_running  # a child has loaded the handler


@pytest.fixture
def serve(cluster, tmp_path):
    """A function that starts a real uWSGI with a master."""
    servers = []

    def start(app: str, *options: str) -> subprocess.Popen[bytes]:
        (tmp_path / "app.py").write_text(app)
        command = [str(UWSGI), "--master", "--enable-threads", "--need-app", "--socket=socket"]
        command += [f"--home={sys.prefix}", "--module=app", *options]
        # To reload, pyuwsgi executes a Python that does not know the virtual environment.
        packages = os.pathsep.join([sysconfig.get_path("platlib"), str(ROOT / "build/editable")])
        environment = os.environ | {"ENDPOINT": cluster.endpoints[0], "PYTHONPATH": packages}
        servers.append(subprocess.Popen(command, cwd=tmp_path, env=environment, process_group=0))
        return servers[-1]

    yield start
    for server in servers:
        with suppress(ProcessLookupError):
            os.killpg(server.pid, signal.SIGKILL)
        server.wait()


@pytest.mark.slow
@needs_uwsgi
def test_with_lazy_apps_a_worker_that_starts_at_import_runs_jobs(clerk, serve, tmp_path):
    (tmp_path / "tasks.py").write_text("def handle(job): open('done', 'w').close()")
    Queue(clerk, "jobs").put("job")
    serve(LAZY_APP, "--lazy-apps")
    until((tmp_path / "done").exists)


@pytest.mark.slow
@needs_uwsgi
def test_a_cache_that_was_refused_at_import_works_in_a_worker_and_a_mule(clerk, serve, tmp_path):
    master = serve(PRELOADED_APP, "--mule", "--hook-accepting=write:accepting yes")
    until(lambda: clerk.count("started/") == 2)
    # A worker that is still starting misses the signal, which delays the reload by a minute.
    until((tmp_path / "accepting").exists)
    master.send_signal(signal.SIGHUP)  # a thread of libzmq in the master would abort the reload
    until(lambda: clerk.count("started/") == 4)
    assert all(ADVICE in item.value.decode() for item in clerk.scan("started/"))
