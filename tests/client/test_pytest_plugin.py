"""The fixtures that Kvorum provides to applications."""

import subprocess
import sys

import pytest

from kvorum.cluster.files.data_directory import ATTACH_LOCK
from tests.support.ports import reserve_base_port

pytestmark = pytest.mark.slow

APPLICATION_TESTS = """
from kvorum import Clerk

directories = []

def use(cluster, clerk):
    directories.append(cluster.directory)
    assert (clerk.count(), clerk.spaces(), clerk.leases()) == (0, [], [])
    clerk.put("leased", "", lease=clerk.grant(100))
    clerk.create_space("jobs")
    with Clerk() as default:
        assert default.increment("hits") == 1

def test_first(kvorum_cluster, kvorum_clerk):
    use(kvorum_cluster, kvorum_clerk)

def test_cluster_is_reused(kvorum_cluster, kvorum_clerk):
    use(kvorum_cluster, kvorum_clerk)
    assert directories[0] == directories[1]
    kvorum_cluster.kill("node1")

def test_damaged_cluster_is_replaced(kvorum_cluster, kvorum_clerk):
    use(kvorum_cluster, kvorum_clerk)
    assert not directories[0].exists()
"""


def test_each_test_gets_an_empty_running_cluster(tmp_path):
    check_passes(tmp_path, APPLICATION_TESTS)


MODULE_LEVEL_TESTS = """
import asyncio, subprocess, sys
import pytest
from kvorum import AsyncClerk, Clerk
from kvorum.jobs import Queue

db, async_db, unused = Clerk(), AsyncClerk(), Clerk()
db.put("home", "real")
asyncio.run(async_db.get("home"))
derived = [unused, db.space(""), db.with_codec("json"), db.as_user(None)]
queue, lock, cache, admin = Queue(db, "q"), db.lock("l"), db.cache().open(), db.admin
explicit, real_lease, late = Clerk(db.target), db.lease(60), []

@pytest.mark.parametrize("repetition", range(2))
def test_redirected(kvorum_cluster, kvorum_clerk, repetition):
    assert not cache
    late.append(Clerk())
    for clerk in (db, *derived, late[0]):
        clerk.increment("hits")
    asyncio.run(async_db.increment("hits"))
    subprocess.run([sys.executable, "-c", "import kvorum; kvorum.Clerk().increment('hits')"])
    cache.refresh()
    assert kvorum_clerk.get("hits") == cache["hits"] == b"8"
    queue.put("job")
    with lock:
        assert kvorum_clerk.count("q//queue/waiting") == kvorum_clerk.count("l//") == 1
    assert admin._transport.target.endpoints == kvorum_cluster.endpoints
    assert explicit.get("home") == b"real"
    if not repetition:
        kvorum_cluster.kill("node1")

@pytest.mark.anyio
@pytest.mark.parametrize("anyio_backend", ["asyncio"])
async def test_async(kvorum_async_clerk, anyio_backend):
    await async_db.put("key", "value", lease=await kvorum_async_clerk.lease(60))
    assert await kvorum_async_clerk.get("key") == b"value"

def test_restored():
    assert db.get("home") == cache["home"] == b"real"
    assert real_lease.revoke()
    assert late[0].target.endpoints != db.target.endpoints
"""


def test_clerks_created_at_import_use_the_fixtures_cluster(tmp_path, monkeypatch, cluster, clerk):
    clerk.create_space("real")
    monkeypatch.setenv("KVORUM_ENDPOINTS", f"kvorum://{cluster.endpoints[0]}/real")

    check_passes(tmp_path, MODULE_LEVEL_TESTS)

    assert (clerk.count(), clerk.space("real").count()) == (0, 1)


MODULE_LEVEL_CACHE_TESTS = """
import pytest
from kvorum import Clerk

db = Clerk(codec="json")
flags = db.cache("flags/")

@pytest.mark.parametrize("repetition", range(3))
def test_each_test_has_its_own_flags(kvorum_cluster, repetition):
    assert not flags
    db.put("flags/number", repetition)
    flags.refresh()
    assert flags["flags/number"] == repetition
    if repetition == 1:
        kvorum_cluster.kill("node1")
"""


def test_a_cache_created_at_import_needs_no_real_cluster(tmp_path, monkeypatch):
    monkeypatch.setenv("KVORUM_ENDPOINTS", f"127.0.0.1:{reserve_base_port()}")

    check_passes(tmp_path, MODULE_LEVEL_CACHE_TESTS)


FORK_SERVER_TESTS = """
import multiprocessing, kvorum

db = kvorum.Clerk()
context = multiprocessing.get_context("forkserver")
context.set_forkserver_preload([__name__])

def hit():
    return db.increment("hits")

def hit_in_child():
    with context.Pool(1) as pool:
        return pool.apply(hit)

def test_before():
    assert hit_in_child() == 1

def test_redirected(kvorum_clerk):
    assert hit_in_child() == 1 and kvorum_clerk.exists("hits")

def test_after():
    assert hit_in_child() == 2
"""


def test_running_fork_server_does_not_bypass_the_fixture(tmp_path, monkeypatch, cluster, clerk):
    clerk.create_space("forked")
    monkeypatch.setenv("KVORUM_ENDPOINTS", f"kvorum://{cluster.endpoints[0]}/forked")

    check_passes(tmp_path, FORK_SERVER_TESTS)


EMBEDDED_TESTS = """
import asyncio, subprocess, sys
import kvorum

db, async_db = kvorum.open("data", codec="json"), asyncio.run(kvorum.open_async("data"))
revision = db.put("home", "real")
derived = db.with_codec("text")

def test_redirected(kvorum_cluster, kvorum_clerk):
    with kvorum.open("late") as late:
        for clerk in (db, derived, late):
            clerk.increment("hits")
    asyncio.run(async_db.increment("hits"))
    subprocess.run([sys.executable, "-c", "import kvorum; kvorum.open('late').increment('hits')"])
    assert kvorum_clerk.get("hits") == b"5" and db.get("home") is None

def test_real_directory_got_no_writes():
    assert db.put("home", "still real") == revision + 1
"""


def test_embedded_clerks_use_the_fixtures_cluster(tmp_path):
    try:
        check_passes(tmp_path, EMBEDDED_TESTS)
    finally:
        (tmp_path / "data" / ATTACH_LOCK).unlink()  # its supervisor exits at once

    assert not (tmp_path / "late").exists()


@pytest.mark.parametrize("value", ["1", '"1"'])
def test_the_number_of_nodes_can_be_set_in_native_toml(tmp_path, value):
    (tmp_path / "pyproject.toml").write_text(f"[tool.pytest]\nkvorum_nodes = {value}\n")
    test = "def test_size(kvorum_cluster): assert len(kvorum_cluster.names) == 1"
    (tmp_path / "test_application.py").write_text(test)
    subprocess.run([sys.executable, "-m", "pytest", "-q"], cwd=tmp_path, check=True)


def check_passes(directory, tests: str) -> None:
    (directory / "pytest.ini").write_text("[pytest]\nkvorum_nodes = 1\nfilterwarnings = error\n")
    (directory / "test_application.py").write_text(tests)
    command = [sys.executable, "-m", "pytest", "-q"]
    run = subprocess.run(command, cwd=directory, capture_output=True, text=True, check=False)
    assert run.returncode == 0, run.stdout + run.stderr
