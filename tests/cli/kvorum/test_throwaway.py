"""kvorum.Cluster, the temporary cluster for tests of users."""

import shutil
import subprocess
import sys
import threading
from pathlib import Path

import pytest

from kvorum import Cluster, ClusterFailed

DEADLINE_S = 20.0


def is_alive(pid: int) -> bool:
    """Whether a process runs; a zombie does not."""
    try:
        state = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0]
    except OSError:
        return False
    return state != "Z"


def test_a_node_can_be_killed_stopped_and_started():
    """A killed node stays dead until it is started; a majority works without it."""
    with Cluster(nodes=3) as cluster, cluster.clerk(timeout=30) as clerk:
        clerk.put("k", "1")
        victim = cluster.leader()
        cluster.kill(victim)
        clerk.append("k", "2")
        assert cluster.leader() != victim
        cluster.start(victim)
        cluster.start(victim)  # it runs already
        other = cluster.leader()
        assert cluster.stop_node(other) == 0
        clerk.append("k", "3")
        assert clerk.get("k") == b"123"
        assert "role" in cluster.log(victim)
        with pytest.raises(ValueError, match="no node is called node9: there are node1, node2"):
            cluster.kill("node9")
        cluster.kill(victim)
        cluster.kill(victim)  # it is dead already
        with pytest.raises(ValueError, match=f"{victim} does not run"):
            cluster.pause(victim)


def test_stop_ends_all_processes_and_removes_all_files():
    """Also the processes of paused nodes."""
    with Cluster(nodes=2) as cluster:
        pids = [process.pid for process in cluster._processes.values()]
        cluster.pause("node1")
        assert all(is_alive(pid) for pid in pids)
    cluster.stop()

    assert not any(is_alive(pid) for pid in pids)
    assert not cluster.directory.exists()


def test_the_nodes_end_with_the_process_that_started_them():
    """Also if that is killed."""
    program = (
        "from kvorum import Cluster; import os, signal\n"
        "cluster = Cluster(nodes=1)\n"
        "print(cluster._processes['node1'].pid, cluster.directory, flush=True)\n"
        "os.kill(os.getpid(), signal.SIGKILL)\n"
    )
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, check=False)
    pid, directory = done.stdout.split()

    ended = threading.Event()
    for _ in range(int(DEADLINE_S / 0.02)):
        if not is_alive(int(pid)):
            break
        ended.wait(0.02)
    assert not is_alive(int(pid))
    shutil.rmtree(directory)


def test_a_thread_that_makes_a_cluster_may_end():
    """The kernel ends a node with the thread that started it, so Cluster has a thread for that."""
    made: list[Cluster] = []
    thread = threading.Thread(target=lambda: made.append(Cluster(nodes=1)))
    thread.start()
    thread.join()

    with made[0] as cluster, cluster.clerk(timeout=30) as clerk:
        clerk.put("k", "v")


def test_a_bad_config_is_reported(tmp_path):
    """With the sentence in the log of the node."""
    config = tmp_path / "config.yaml"
    config.write_text("raft: {tick_ms: 0}\n")
    with pytest.raises(
        ClusterFailed, match=r"refused to start: /\S+config.yaml: raft.tick_ms is 0"
    ):
        Cluster(nodes=1, config=config)
