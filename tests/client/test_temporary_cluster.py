"""`kvorum.Cluster`, the temporary cluster for users' tests."""

import shutil
import subprocess
import sys
import threading
from contextlib import ExitStack

import pytest

from kvorum import Cluster, ClusterFailed
from kvorum.cluster import testing
from kvorum.platforms.processes import command_line
from tests.support.waiting import until

pytestmark = pytest.mark.slow


def is_alive(pid: int) -> bool:
    """Whether a supervisor or node exists. A zombie has lost its command line."""
    return any("launcher.py" in word for word in command_line(pid))


def test_node_can_be_killed_stopped_and_started():
    with Cluster(nodes=3) as cluster, cluster.clerk(timeout=30) as clerk:
        clerk.put("k", "1")
        victim = cluster.leader()
        cluster.kill(victim)
        clerk.append("k", "2")
        assert cluster.leader() != victim
        cluster.start(victim)
        cluster.start(victim)  # already running
        other = cluster.leader()
        assert cluster.stop_node(other) == 0
        clerk.append("k", "3")
        assert clerk.get("k") == b"123"
        assert "role" in cluster.log(victim)
        with pytest.raises(ValueError, match="unknown node node9: the nodes are node1, node2"):
            cluster.kill("node9")
        cluster.kill(victim)
        cluster.kill(victim)  # already dead
        with pytest.raises(ValueError, match=f"cannot pause {victim}"):
            cluster.pause(victim)


def test_stop_kills_even_paused_nodes_and_deletes_all_files():
    with Cluster(nodes=2) as cluster:
        pids = [process.pid or 0 for process in cluster._processes.values()]
        cluster.pause("node1")
        assert all(is_alive(pid) for pid in pids)
    cluster.stop()

    assert not any(is_alive(pid) for pid in pids)
    assert not cluster.directory.exists()


def test_nodes_exit_when_their_parent_is_killed():
    program = (
        "from kvorum import Cluster; import os, signal\n"
        "cluster = Cluster(nodes=1)\n"
        "print(cluster._processes['node1'].pid, cluster.directory, flush=True)\n"
        "os.kill(os.getpid(), signal.SIGKILL)\n"
    )
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, check=False)
    pid, directory = done.stdout.split()

    until(lambda: not is_alive(int(pid)), what="the node exits")
    shutil.rmtree(directory)


def test_cluster_outlives_the_thread_that_created_it():
    """The kernel kills a node when the thread that spawned it exits."""
    created: list[Cluster] = []
    thread = threading.Thread(target=lambda: created.append(Cluster(nodes=1)))
    thread.start()
    thread.join()

    with created[0] as cluster, cluster.clerk(timeout=30) as clerk:
        clerk.put("k", "v")


def base_port(cluster: Cluster) -> int:
    return int(cluster.endpoints[0].rpartition(":")[2]) - 1


def test_the_ports_of_a_killed_node_stay_reserved(monkeypatch):
    with Cluster(1) as cluster, ExitStack() as stack:
        cluster.kill("node1")
        base = base_port(cluster)
        # With the second base port, the client port would be the killed node's peer port.
        monkeypatch.setattr(testing, "PORTS", [base, base + 100])
        with pytest.raises(ClusterFailed, match="free ports"):
            testing.reserve_ports(1, stack)


def test_a_cluster_that_takes_the_ports_first_is_not_mistaken_for_the_new_one(monkeypatch):
    with Cluster(1) as other, other.clerk() as clerk:
        clerk.put("owner", "other")
        taken, reserve = [base_port(other)], testing.reserve_ports
        monkeypatch.setattr(
            testing, "reserve_ports", lambda *args: taken.pop() if taken else reserve(*args)
        )

        with Cluster(1) as new, new.clerk() as new_clerk:
            assert new_clerk.get("owner") != b"other"


def test_invalid_config_is_reported(tmp_path):
    config = tmp_path / "config.yaml"
    config.write_text("raft: {tick_ms: 0}\n")
    with pytest.raises(
        ClusterFailed, match=r"refused to start: /\S+config.yaml: raft.tick_ms is 0"
    ):
        Cluster(nodes=1, config=config)
