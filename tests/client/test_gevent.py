"""The blocking clerk under gevent's monkey patching, alone and in gunicorn."""

import re
import shutil
import socket
import subprocess
import sys
from http.client import HTTPConnection
from pathlib import Path

import pytest

import kvorum
from kvorum.cluster.files.data_directory import ATTACH_LOCK
from tests.support.waiting import until

pytest.importorskip("gevent")
pytestmark = pytest.mark.exhaustive

GEVENT_FORK_BUG = re.compile(
    r"Exception ignored in atfork callback .*gevent\.threading.*\n"
    r"Traceback .*\n(?:  .*\n)+"
    r"TypeError: _ThreadHandle\._set_done\(\) takes no keyword arguments\n"
)
"""What gevent 26.9 prints at a fork if any thread is older than its patch, even without Kvorum."""

APP = """
import os, kvorum, green_app
from kvorum.jobs import Scheduler
db = kvorum.open("data", timeout=60)
scheduler = Scheduler(db)

@scheduler.every(0.2)
def job(run):
    db.increment("runs")

def app(environ, start_response):
    green_app.check(db)
    start_response("200 OK", [])
    return [b"checked"]
"""

HOOKS = """
def post_fork(server, worker):  # gunicorn patches after this hook
    from app import db
    db.get("runs")

def post_worker_init(worker):
    from app import scheduler
    scheduler.start()
"""

EXIT_IN_A_GREENLET = """
from gevent import monkey; monkey.patch_all()
import signal, sys, kvorum
from kvorum.actors.clerk.threaded import ClerkActor

db = kvorum.open("data", timeout=60)
signal.signal(signal.SIGTERM, lambda *_: sys.exit(7))
ClerkActor._on_submit = lambda *_: signal.raise_signal(signal.SIGTERM)
db.get("key")
"""

COLLECT_INSIDE_A_QUEUE = """
from gevent import monkey; monkey.patch_all()
import faulthandler, gc, sys, threading, time, gevent, kvorum

faulthandler.dump_traceback_later(60, exit=True)
gc.disable()
db = kvorum.open("data", timeout=60)
if sys.argv[1] == "cache":
    resource = db.cache("flags/").open()
    while resource._mirror._watch is None:
        time.sleep(0.01)
    calls = resource._mirror._watch._calls
else:
    resource = db.watch("flags/")
    calls = resource._calls
    while not calls._wakeups.empty():
        calls._wakeups.get()
cycle = [resource]
cycle.append(cycle)
del resource, cycle

if sys.argv[2] == "greenlet":
    with calls._wakeups._count._cond:
        gc.collect()
else:
    gevent.get_hub().threadpool.apply(gc.collect)
while not calls.is_closed or any(each.name == "kvorum-cache" for each in threading.enumerate()):
    time.sleep(0.01)
"""


@pytest.fixture(scope="module")
def db():
    shutil.copy(Path(__file__).with_name("green_app.py"), ".")
    with kvorum.open("data", timeout=60) as clerk:
        yield clerk
    Path("data", ATTACH_LOCK).unlink()  # its supervisor exits at once


@pytest.mark.usefixtures("db")
@pytest.mark.parametrize(
    "steps",
    [
        "patch open crash",
        "open fork patch",
        "open use fork patch",
        "open use patch crash",
        "import patch open use fork",
    ],
)
def test_calls_block_only_their_own_greenlet(steps):
    command = [sys.executable, "-Wignore::DeprecationWarning", "green_app.py", *steps.split()]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)

    is_patched_late = steps.index("open") < steps.index("patch")
    errors = GEVENT_FORK_BUG.sub("", done.stderr) if is_patched_late else done.stderr
    assert done.returncode == 0 and "Traceback" not in errors, done.stderr


@pytest.mark.slow
@pytest.mark.usefixtures("db")
def test_a_signal_handler_that_interrupts_the_clerks_greenlet_exits_the_process():
    assert subprocess.call([sys.executable, "-c", EXIT_IN_A_GREENLET], timeout=120) == 7


@pytest.mark.slow
@pytest.mark.usefixtures("db")
@pytest.mark.parametrize("collector", ["greenlet", "native thread"])
@pytest.mark.parametrize("resource", ["cache", "watch"])
def test_a_dropped_resource_is_closed_wherever_the_collector_runs(resource, collector):
    command = [sys.executable, "-c", COLLECT_INSIDE_A_QUEUE, resource, collector]
    assert subprocess.call(command, timeout=120) == 0


@pytest.mark.slow
def test_gunicorn_preloads_an_application_for_gevent_workers(db):
    pytest.importorskip("gunicorn")
    Path("app.py").write_text(APP)
    Path("gunicorn.conf.py").write_text(HOOKS)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        options = ["-k", "gevent", "--preload", f"--bind=fd://{listener.fileno()}", "--timeout=120"]
        command = [sys.executable, "-m", "gunicorn", *options, "app:app"]
        with subprocess.Popen(command, pass_fds=[listener.fileno()]) as server:
            connection = HTTPConnection("127.0.0.1", listener.getsockname()[1], timeout=120)
            try:
                connection.request("GET", "/")
                assert connection.getresponse().read() == b"checked"
                runs = db.increment("runs")
                until(lambda: int(db.get("runs")) >= runs + 2)
            finally:
                connection.close()
                server.terminate()
