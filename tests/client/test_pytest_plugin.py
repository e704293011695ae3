"""The fixtures that Kvorum provides to applications."""

import subprocess
import sys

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
    (tmp_path / "pytest.ini").write_text("[pytest]\nkvorum_nodes = 1\n")
    (tmp_path / "test_application.py").write_text(APPLICATION_TESTS)

    command = [sys.executable, "-m", "pytest", "-q"]
    run = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)

    assert "3 passed" in run.stdout, run.stdout + run.stderr
