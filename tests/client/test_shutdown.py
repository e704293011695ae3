"""The clerk in a process that gets real signals, or is exiting."""

import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from kvorum import Codec
from tests.support.ports import reserve_base_port
from tests.support.waiting import DEADLINE_S, until

EXIT_HANDLER = """
import atexit

@atexit.register  # before Kvorum's own handlers, so that it runs after them
def shut_down():
    lock.release()
    asyncio.run(async_db.put("exit", "handled"))
    print(next(watch).value.decode())

import asyncio, sys, kvorum
from kvorum import ClerkClosed
db = kvorum.Clerk(sys.argv[1], timeout=30)
async_db = kvorum.AsyncClerk(sys.argv[1], timeout=30)
lock = db.lock("held")
lock.acquire()
watch = db.watch("exit")
asyncio.run(async_db.get("exit"))

class Late:
    def __del__(self):  # after the exit handlers
        try:
            db.get("late")
        except ClerkClosed:
            print("refused")

late = Late()
"""

DAEMON = """
import gc, os, sys, kvorum
with kvorum.Clerk(sys.argv[1], timeout=30) as db:
    db.get("key")
if os.fork():
    sys.exit(os.wait()[1] != 0)
os.closerange(3, 100)
files = [os.open(os.devnull, os.O_WRONLY) for _ in range(3, 100)]
del db
gc.collect()
for file in files:
    os.fstat(file)
"""

CELERY_APP = """
import celery, kvorum
from celery.exceptions import SoftTimeLimitExceeded
app = celery.Celery()
db = kvorum.Clerk(codec="json", timeout=60)

@app.task(name="spin", soft_time_limit=0.2)
def spin():
    try:
        while True:
            with db.lock("spin", ttl=5):
                db.transact(lambda txn: txn.put("spins", txn.get("spins", 0) + 1))
    except SoftTimeLimitExceeded:
        db.increment("limits")

@app.task(name="finish")
def finish():
    with db.lock("spin", ttl=5):
        db.transact(lambda txn: txn.put("limits survived", txn.get("limits")))
"""


@pytest.mark.slow
def test_an_exit_handler_can_use_clerks_locks_and_watches(cluster):
    command = [sys.executable, "-c", EXIT_HANDLER, cluster.endpoints[0]]
    done = subprocess.run(command, capture_output=True, text=True, timeout=DEADLINE_S, check=True)

    assert (done.stdout, done.stderr) == ("handled\nrefused\n", "")


def test_a_closed_clerk_leaves_the_files_of_a_daemon_open(cluster):
    subprocess.run([sys.executable, "-c", DAEMON, cluster.endpoints[0]], check=True)


def test_the_exception_of_a_signal_handler_is_not_blamed_on_the_codec(clerk):
    def on_signal(*_: object):
        raise TimeoutError

    clerk.put("slow to decode", "")
    db = clerk.with_codec(Codec(clerk.codec.encode, lambda _: signal.raise_signal(signal.SIGUSR1)))
    original = signal.signal(signal.SIGUSR1, on_signal)
    try:
        with pytest.raises(TimeoutError):
            db.get("slow to decode")
    finally:
        signal.signal(signal.SIGUSR1, original)


@pytest.mark.exhaustive
@pytest.mark.skipif(not shutil.which("redis-server"), reason="redis-server is not installed")
def test_a_celery_prefork_worker_survives_100_soft_time_limits(cluster, clerk, monkeypatch):
    port = str(reserve_base_port())
    monkeypatch.setenv("CELERY_BROKER_URL", f"redis://127.0.0.1:{port}")
    monkeypatch.setenv("KVORUM_ENDPOINTS", cluster.endpoints[0])
    Path("spinner.py").write_text(CELERY_APP)
    redis = ["redis-server", "--bind", "127.0.0.1", "--port", port, "--save", ""]
    celery = [sys.executable, "-m", "celery", "-A", "spinner", "worker", "--concurrency=1"]
    send = "import spinner\nfor _ in range(100): spinner.spin.delay()\nspinner.finish.delay()"
    with subprocess.Popen(redis) as broker, subprocess.Popen(celery) as worker:
        try:
            subprocess.run([sys.executable, "-c", send], check=True)
            until(lambda: clerk.get("limits") == b"100", 5 * DEADLINE_S, interval_s=0.2)
            assert until(lambda: clerk.get("limits survived")) == b"100"
            until(lambda: not clerk.lock("spin").locked())
            assert clerk.get("spins")
        finally:
            worker.send_signal(signal.SIGQUIT)  # Celery's cold shutdown
            until(lambda: worker.poll() is not None, ok=True)
            worker.kill()
            broker.kill()
