"""Clusters work without /proc and without the system calls that only Linux has."""

import os
import re
import signal
import subprocess
import sys
from urllib.request import urlopen

import pytest

from kvorum import Clerk
from kvorum.cluster.files.data_directory import has_running_node, read_record
from kvorum.net.addresses import is_free
from kvorum.storage.lmdb_env import BLOCK_BYTES, RESERVE, RESERVE_BYTES
from tests import ROOT
from tests.support.ports import reserve_base_port
from tests.support.waiting import until
from tests.support.without_linux import without_calls, without_proc

pytestmark = pytest.mark.slow

USE_TEST_CLUSTER = """
import ctypes, os, socket, kvorum
assert not os.path.exists("/proc/self") and not hasattr(ctypes.CDLL(None), "prctl")
assert not hasattr(os, "posix_fallocate") and not hasattr(socket, "TCP_INFO")
with kvorum.Cluster(1) as cluster, cluster.clerk(30) as clerk:
    for _ in range(2):
        cluster.pause("node1")
        cluster.pause("node1")
        cluster.resume("node1")
        clerk.append("k", "v")
    print(clerk.get("k").decode())
"""


@pytest.fixture
def python():
    """A function that runs Python without Linux's features, and returns its output."""
    prefix = without_proc()
    if prefix is None:
        pytest.skip("hiding /proc needs a mount namespace")
    environment = without_calls()

    def run(*arguments: object, check: bool = True) -> str:
        command = [*prefix, sys.executable, *map(str, arguments)]
        return subprocess.run(
            command, env=environment, stdout=subprocess.PIPE, text=True, timeout=120, check=check
        ).stdout

    return run


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
def test_root_can_still_enter_the_private_home_of_another_user(python, tmp_path):
    """On GitHub's runners, the checkout is in such a home, and the tests run under sudo."""
    home = tmp_path / "home"
    (home / "checkout").mkdir(parents=True)
    os.chown(home, 1001, 1001)
    home.chmod(0o750)

    assert python("-c", "import os, sys; print(*os.listdir(sys.argv[1]))", home) == "checkout\n"


def test_every_test_module_can_be_imported():
    command = [sys.executable, "-m", "tests.support.without_linux", sys.executable, "-m", "pytest"]
    command += ["--collect-only", "--quiet", "--quiet", "-p", "no:cacheprovider"]
    result = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stdout[-4_000:]


def test_a_test_cluster_can_be_paused_and_resumed(python):
    assert python("-c", USE_TEST_CLUSTER) == "vv\n"


@pytest.mark.exhaustive
def test_a_cluster_serves_reports_and_dies_with_its_supervisor(python, tmp_path, request):
    data, port, names = tmp_path / "data", reserve_base_port(), ("node1", "node2", "node3")
    web_port, etcd_port = port + 201, port + 301

    def kvorum(*arguments: object, check: bool = True):
        return python(ROOT / "launcher.py", *arguments, "--data", data, check=check)

    def is_down() -> bool:
        return is_free(etcd_port) and not any(has_running_node(data, name) for name in names)

    request.addfinalizer(lambda: is_down() or kvorum("down"))
    kvorum("up", "--detach", "--base-port", port, f"--etcd={etcd_port}")
    record = read_record(data)
    assert record
    with Clerk(record.client_endpoints, timeout=30) as clerk:
        clerk.put("k", "v")
        assert "leader" in kvorum("status")
        assert re.search(r"limit [\d,]+, \d+ in use", kvorum("doctor", "--json", check=False))
        assert re.search(r"\nprocess_resident_memory_bytes\S* [1-9]", fetch(web_port, "metrics"))
        assert "etcdserver" in fetch(etcd_port, "version")
        reserve = data / "node1" / "log" / RESERVE
        until(
            lambda: reserve.stat().st_blocks * BLOCK_BYTES >= RESERVE_BYTES // 2, what="a reserve"
        )

        kvorum("fault", "pause", "node2")
        clerk.append("k", "w")
        os.kill(record.pid, signal.SIGKILL)
        until(is_down, what="the nodes exit, including the paused one")

        kvorum("up", "--detach", "--base-port", port)
        assert clerk.get("k") == b"vw"
    kvorum("down")
    assert is_down()


def fetch(port: int, page: str) -> str:
    with urlopen(f"http://127.0.0.1:{port}/{page}", timeout=60) as response:
        return str(response.read().decode())
