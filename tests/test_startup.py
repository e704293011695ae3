"""What each kind of process imports, and when. Imports are most of the time that a start takes."""

import re
import subprocess
import sys
from contextlib import closing
from http.client import HTTPConnection
from typing import get_type_hints

import pytest

import kvorum
from kvorum.client import on_demand
from kvorum.cluster.admin.operations import shut_down
from kvorum.cluster.embedded import startup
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
    assert len(ours(modules)) <= 165
    assert not modules & {"asyncio", "cronsim", "lmdb", "rich", "yaml"}
    assert not modules & {"kvorum.client.admin", "kvorum.cluster", "kvorum.raft"}


def test_a_supervisor_loads_few_modules_and_none_after_its_start(tmp_path, monkeypatch):
    monkeypatch.setenv("PYTHONVERBOSE", "1")
    with kvorum.open(tmp_path, timeout=60) as db:
        db.put("key", "value")
    shut_down(startup.load(tmp_path))

    before, after = (tmp_path / "launcher.log").read_text().split("node1 started")
    modules = imported(before)
    assert len(ours(modules)) <= 230
    assert not modules & {"asyncio", "cronsim", "rich", "kvorum.kv.state.machine"}
    assert "kvorum.client.admin._sync.admin" in modules  # a promotion may come months later
    assert not ours(imported(after))
    before, after = (tmp_path / "node1.log").read_text().split("node1 starting")
    assert "kvorum.gateways.web.server" not in imported(before)  # the node has no web port
    assert not ours(imported(after))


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
    assert not ours(imported(after))


APPLICATION = """
import gc, sys, threading
gc.disable = gc.freeze = None
import kvorum

db = kvorum.Clerk(sys.argv[1], timeout=60)
called = threading.Event()

def created(recipe):
    global loaded
    loaded = ours()
    return recipe

def ours():
    return {name for name in sys.modules if name.startswith("kvorum")}

for create in db.cache, db.lock, db.election:
    with created(create("name")):
        pass
    assert ours() == loaded

queue = created(db.queue("name"))
with queue.work(lambda job: called.set(), background=True):
    queue.put("job")
    assert called.wait(60)
assert ours() == loaded

called.clear()
with created(db.scheduler()) as scheduler:
    scheduler.every(0.1)(called.set)
    assert called.wait(60)
assert ours() == loaded
"""


def test_a_recipe_loads_its_code_when_it_is_created_and_leaves_the_collector_alone(endpoint):
    subprocess.run([sys.executable, "-c", APPLICATION, endpoint], check=True)


def test_names_that_are_loaded_on_demand_keep_their_types():
    on_demand.preload(*on_demand.MODULES, *on_demand.__all__)
    assert get_type_hints(kvorum.Clerk.lock)["return"] is kvorum.Lock
    assert get_type_hints(kvorum.AsyncClerk.scheduler)["return"] is kvorum.AsyncScheduler
