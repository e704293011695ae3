"""What each kind of process imports, and when. Imports are most of the time that a start takes."""

import inspect
import re
import subprocess
import sys
from contextlib import closing
from http.client import HTTPConnection

import pytest

import kvorum
from kvorum.cluster import pytest_plugin
from kvorum.cluster.embedded import startup
from kvorum.cluster.operations.processes import shut_down
from kvorum.gateways.web.security import page_token
from kvorum.net.keys import follow_key

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def endpoint():
    with kvorum.Cluster(1) as cluster, cluster.clerk(30) as clerk:
        clerk.put("key", "value")
        yield cluster.endpoints[0]


def imported(log: str) -> set[str]:
    """Return the modules in the output of `python -v`."""
    return set(re.findall(r"^import '([\w.]+)'", log, re.MULTILINE))


def ours(modules: set[str]) -> set[str]:
    return {name for name in modules if name.startswith("kvorum")}


def test_clerk_get_loads_few_modules(endpoint):
    command = [sys.executable, "-v", "-m", "kvorum.cli.clerk.main", "get", "key"]
    done = subprocess.run(
        [*command, f"--endpoints={endpoint}"], capture_output=True, text=True, check=True
    )
    modules = imported(done.stderr)
    assert "kvorum.cli.clerk.reads" in modules
    assert len(ours(modules)) <= 240
    assert not modules & {"_colorize", "lmdb", "prometheus_client", "rich", "yaml"}
    assert not modules & {"kvorum.cluster", "kvorum.jobs", "kvorum.raft"}


def test_a_supervisor_loads_few_modules_and_none_after_its_start(tmp_path, monkeypatch):
    monkeypatch.setenv("PYTHONVERBOSE", "1")
    with kvorum.open(tmp_path, timeout=60) as db:
        db.put("key", "value")
    shut_down(startup.load(tmp_path))

    before, after = (tmp_path / "launcher.log").read_text().split("node1 started")
    modules = imported(before)
    assert len(ours(modules)) <= 290
    assert not modules & {"rich", "kvorum.kv.state.machine"}
    assert not imported(after)
    before, after = (tmp_path / "node1.log").read_text().split("node1 starting")
    assert "kvorum.gateways.web.server" not in imported(before)  # the node has no web port
    assert not imported(after)


def test_a_node_loads_its_web_gateway_at_the_start(monkeypatch):
    monkeypatch.setenv("PYTHONVERBOSE", "1")
    with kvorum.Cluster(1) as cluster:
        config = cluster._config
        node = config.node("node1")
        token = page_token(follow_key(cluster.directory).current().secret, node.name)
        for path in ("", "metrics", "api/live", "api/spaces", "api/keys", "api/jobs", "api/leases"):
            with closing(HTTPConnection(node.host, config.web_port(node), timeout=60)) as web:
                web.request("GET", f"/{path}?token={token}")
                with web.getresponse() as response:
                    assert response.status == 200
                    assert response.readline()
        before, after = (cluster.directory / "node1.log").read_text().split("node1 starting")

    assert "kvorum.gateways.web.server" in imported(before)
    assert not imported(after)


def test_the_annotations_of_the_pytest_plugin_can_be_evaluated():
    """An application's pytest may be older than 8.4, and does so in every run."""
    for value in vars(pytest_plugin).values():
        if getattr(value, "__module__", None) == pytest_plugin.__name__:
            inspect.signature(value)


APPLICATION = """
import asyncio, gc, logging, sys, threading
gc.disable = gc.freeze = None
import kvorum
from kvorum import Clerk

loaded = set(sys.modules)
db = Clerk(sys.argv[1], codec="json", timeout=60)
called = threading.Event()
db.admin.members()
"db.example".encode("idna")  # as the lookup of a host name does
db.submit(kvorum.op.get("missing")).result()

for create in db.cache, db.lock, db.election, db.watch:
    with create("name"):
        pass
assert set(sys.modules) == loaded, set(sys.modules) - loaded

from kvorum.jobs import AsyncScheduler, Queue, Scheduler

loaded = set(sys.modules)
try:
    db.gett
except AttributeError:
    logging.exception("a traceback with a suggestion")
assert set(sys.modules) == loaded, set(sys.modules) - loaded

def handle(job: Undefined[bytes] | None):  # as if it were imported only for a type checker
    called.set()

queue = Queue(db, "name")
with queue.work(handle, background=True):
    queue.put("job")
    assert called.wait(60)

called.clear()
with Scheduler(db) as scheduler:
    scheduler.cron("0 0 * * *", timezone="Europe/Oslo", name="daily")(called.set)
    scheduler.every(0.1)(called.set)
    assert called.wait(60)

async def use_asyncio():
    async with kvorum.AsyncClerk(sys.argv[1], timeout=60) as db:
        called.clear()
        async with AsyncScheduler(db) as scheduler:
            scheduler.every(0.1)(called.set)
            while not called.is_set():
                await asyncio.sleep(0.01)

asyncio.run(use_asyncio())
assert set(sys.modules) == loaded, set(sys.modules) - loaded
"""


def test_a_clerk_imports_nothing_and_leaves_the_collector_alone(endpoint):
    subprocess.run([sys.executable, "-c", APPLICATION, endpoint], check=True, timeout=120)
