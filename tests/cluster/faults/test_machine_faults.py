"""Host faults: crashed threads, slow and full disks, ports in use, and the wrong data."""

import os
import shutil
import signal
import socket
import time
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path
from tempfile import TemporaryFile

import pytest
import yaml

from kvorum import Clerk, DiskFull, MembershipRejected, OutcomeUnknown, op
from kvorum.cli.kvorum import main as launcher
from kvorum.kv.clerk.op.admin import remove_member
from kvorum.messages.client import LINEARIZABLE
from kvorum.messages.errors import ErrorCode
from tests.cluster.harness.clients import (
    ACKNOWLEDGED,
    Workload,
    append_to_own_key,
    assert_agreed,
    assert_nothing_lost,
    get,
    put,
)
from tests.cluster.harness.cluster import HOST
from tests.cluster.harness.dying_node import ACTORS
from tests.cluster.harness.raw_clerk import RawClerk
from tests.support.needs import needs_proc
from tests.support.smalldisk import RESERVE_BYTES, SMALL_DISK, fill, fill_disk, mounted
from tests.support.waiting import until

pytestmark = pytest.mark.exhaustive

REFUSED_CODE = 2
FAILED_CODE = 1
DISK_BYTES = 256 << 20


@pytest.mark.nodes_may_fail
@pytest.mark.parametrize("actor", ACTORS)
def test_a_crashed_actor_exits_the_process(make_cluster, actor):
    """The node logs the actor and the error, exits with a failure code, and can restart."""
    cluster = make_cluster(1, start=False, module="tests.cluster.harness.dying_node")
    cluster.start()
    assert put(cluster, b"key", b"value") == ACKNOWLEDGED
    command = cluster.directory / "die"
    command.write_text(actor)

    assert cluster.nodes[1].wait() == FAILED_CODE
    assert cluster.has_logged(1, f"actor failed actor={actor}")
    assert cluster.has_logged(1, f"injected failure in {actor}")

    command.unlink()
    cluster.start()
    assert get(cluster, b"key") == b"value"


@pytest.mark.parametrize("cause", ["slow disk", "slow network"])
def test_a_slow_cluster_elects_and_keeps_a_leader_and_says_why_it_is_slow(
    make_cluster, cause, capsys
):
    cluster = make_cluster(start=False, module="tests.cluster.harness.slow_node")
    if cause == "slow disk":
        (cluster.directory / "slow").write_text("0.4")
    else:
        cluster.unreliable(delay_s_min=0.15, delay_s_max=0.15)
    cluster.start()
    with Clerk(cluster.endpoints(), timeout=60) as clerk:
        clerk.put("key", "first")
        until(lambda: all(cause in each.slowness for each in cluster.statuses().values()))
        clerk.put("key", "settled")
        term = cluster.term()

        for _ in range(10):
            clerk.put("key", "slow")

    assert cluster.term() == term
    for command in ("status", "doctor"):
        launcher.main([command, "--endpoints", cluster.nodes[1].endpoint])
        assert "slowed down" in (output := capsys.readouterr().out) and cause in output


@pytest.mark.nodes_may_fail
@pytest.mark.parametrize("port", ["client_port", "peer_port"])
def test_a_node_refuses_to_start_if_its_port_is_in_use(make_cluster, port):
    cluster = make_cluster(1, start=False)
    number = getattr(cluster.nodes[1], port)
    with socket.socket() as blocker:
        # Like the node itself, ignore connections in TIME_WAIT on this port.
        blocker.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        blocker.bind((HOST, number))
        blocker.listen()
        cluster.start()
        assert cluster.nodes[1].wait(10) == REFUSED_CODE
    assert cluster.has_logged(1, f"cannot listen at {HOST}:{number}")
    assert "Traceback" not in cluster.log_file(1).read_text()

    cluster.start()
    assert put(cluster, b"key", b"value") == ACKNOWLEDGED


@pytest.mark.nodes_may_fail
def test_data_of_another_node_is_refused(make_cluster):
    """Otherwise a copied directory would let one member vote twice."""
    cluster = make_cluster(3)
    put(cluster, b"key", b"value")
    cluster.kill(1, 2)
    shutil.rmtree(cluster.data(2))
    cluster.data(1).rename(cluster.data(2))
    cluster.start(2)
    assert cluster.nodes[2].wait() == REFUSED_CODE
    assert "Traceback" not in cluster.log_file(2).read_text()


@pytest.mark.nodes_may_fail
def test_a_second_process_on_the_same_data_is_refused(make_cluster):
    cluster = make_cluster(1)
    cluster.leader()
    first = cluster.nodes[1].process
    assert first is not None
    cluster.nodes[1].process = None
    cluster.start()
    assert cluster.nodes[1].wait() == REFUSED_CODE
    cluster.nodes[1].process = first
    assert put(cluster, b"key", b"value") == ACKNOWLEDGED


def test_a_member_that_lost_its_log_rejoins_as_a_new_member(make_cluster):
    cluster = make_cluster(3)
    assert put(cluster, b"key", b"value") == ACKNOWLEDGED
    cluster.caught_up()
    cluster.kill(1)
    shutil.rmtree(cluster.data(1) / "log")
    cluster.start(1)
    assert put(cluster, b"key", b"later", [2, 3]) == ACKNOWLEDGED
    cluster.caught_up()
    assert cluster.data(1).with_suffix(".damaged").exists()


def test_a_node_misconfigured_with_another_clusters_ports_is_ignored(make_cluster):
    ours = make_cluster(3)
    assert put(ours, b"key", b"value") == ACKNOWLEDGED
    ours.caught_up()
    theirs = make_cluster(3, start=False, cluster="theirs")
    config = yaml.safe_load(theirs.config_file(1).read_text())
    for node in config["nodes"][1:]:
        node["peer_port"] = ours.nodes[node["id"]].peer_port
    theirs.config_file(1).write_text(yaml.safe_dump(config))
    theirs.start(1)

    until(lambda: theirs.has_logged(1, "waiting for node2 and node3"))
    assert not theirs.has_leader([1])
    assert put(ours, b"key", b"later") == ACKNOWLEDGED
    assert_agreed(ours, b"key", b"later")


@pytest.fixture
def small_disk(tmp_path: Path) -> Iterator[Path]:
    """A small file system. Mounting it requires root."""
    with mounted(tmp_path / "disk", DISK_BYTES) as disk:
        yield disk


@pytest.mark.slow
def test_a_full_disk_refuses_writes_until_space_is_freed(make_cluster, small_disk):
    """Reads and elections keep working in the meantime."""
    cluster = make_cluster(3, directory=small_disk, **SMALL_DISK)
    workload = Workload(cluster.endpoints(), 3, append_to_own_key, timeout_s=5.0)
    workload.wait_for(100)
    assert put(cluster, b"key", b"value") == ACKNOWLEDGED
    ballast = small_disk / "ballast"
    # The free space left here excludes the half of the reserve that is held in a file.
    fill(ballast, RESERVE_BYTES // 16)
    with Clerk(cluster.endpoints(), timeout=30) as clerk:
        until(lambda: is_refused_for_space(clerk), what="a write fails with DiskFull")
        assert clerk.get("key") == b"value"
        leader = cluster.leader()
        cluster.pause(leader)
        cluster.leader(among=[node_id for node_id in cluster.ids if node_id != leader])
        assert clerk.get("key") == b"value"
        cluster.resume(leader)

        ballast.unlink()
        until(lambda: not is_refused_for_space(clerk), what="writes work again")
    workload.wait_for(100)
    workload.stop()
    assert_nothing_lost(cluster, workload)


@pytest.mark.nodes_may_fail
def test_an_empty_node_says_that_its_disk_has_no_free_byte(make_cluster):
    cluster = make_cluster(1, start=False, **SMALL_DISK)
    with ExitStack() as stack:
        disk = stack.enter_context(mounted(cluster.directory / "node1", 4 * RESERVE_BYTES))
        stack.callback(cluster.kill)  # a node fails if its disk is unmounted
        # The file has no name, because the node would refuse a directory with another's files.
        ballast = stack.enter_context(TemporaryFile(dir=disk))
        os.posix_fallocate(ballast.fileno(), 0, shutil.disk_usage(disk).free)

        cluster.start()

        assert cluster.nodes[1].wait() == FAILED_CODE
        assert cluster.has_logged(1, "disk full reason=not enough disk space")
        ballast.close()
        cluster.start()
        assert put(cluster, b"key", b"value") == ACKNOWLEDGED


def test_a_removal_is_refused_if_the_quorum_would_need_an_exhausted_disk(make_cluster):
    cluster = make_cluster(3, start=False, **SMALL_DISK)
    with ExitStack() as stack:
        disk = stack.enter_context(mounted(cluster.directory / "node3", 4 * RESERVE_BYTES))
        stack.callback(cluster.kill)  # a node fails if its disk is unmounted
        cluster.start()
        clerk = stack.enter_context(Clerk(cluster.endpoints(), timeout=30))
        clerk.put("key", "before")
        cluster.pause(3)
        cluster.leader(among=[1, 2])
        fill_disk(disk)
        cluster.resume(3)
        # If it was the leader, it refuses writes until it hears of its successor.
        until(lambda: cluster.status(3).role == "follower", what="node 3 follows")
        for number in range(32):  # these use up the reserve too
            clerk.put(f"key{number}", os.urandom(RESERVE_BYTES // 32))

        with pytest.raises(MembershipRejected) as refusal:
            clerk.call(remove_member(1))

        assert refusal.value.code == ErrorCode.QUORUM_AT_RISK
        assert cluster.nodes[3].is_running()
        clerk.put("key", "after")


def test_reads_and_elections_work_with_no_free_space(make_cluster):
    """Another program fills the disk all at once, so the nodes must use their reserved space."""
    cluster = make_cluster(3, start=False, **SMALL_DISK)
    with ExitStack() as mounts:
        # Each node gets its own disk. On a shared one, a node could use up the reserved space
        # that another node has released for its own pending writes and votes.
        disks = [cluster.directory / cluster.nodes[node_id].name for node_id in cluster.ids]
        for disk in disks:
            mounts.enter_context(mounted(disk, 4 * RESERVE_BYTES))
        mounts.callback(cluster.kill)  # a node fails if its disk is unmounted
        cluster.start()
        workload = Workload(cluster.endpoints(), 3, append_to_own_key, timeout_s=5.0)
        workload.wait_for(100)
        assert put(cluster, b"key", b"value") == ACKNOWLEDGED
        for disk in disks:
            fill(disk / "ballast", 0)
        with Clerk(cluster.endpoints(), timeout=30) as clerk:
            until(lambda: is_refused_for_space(clerk), what="a write is refused")
            assert clerk.get("key") == b"value"
            leader = cluster.leader()
            cluster.pause(leader)
            cluster.leader(among=[node_id for node_id in cluster.ids if node_id != leader])
            assert clerk.get("key") == b"value"
            cluster.resume(leader)

            for disk in disks:
                (disk / "ballast").unlink()
            until(lambda: not is_refused_for_space(clerk), what="writes work again")
        workload.wait_for(100)
        workload.stop()
        assert_nothing_lost(cluster, workload)


def test_deletes_let_writes_resume_on_a_full_disk(make_cluster):
    """The freed pages are reused, although the file system stays just as full."""
    cluster = make_cluster(1, start=False, **SMALL_DISK)
    (node_id,) = cluster.ids
    value = bytes(RESERVE_BYTES // 64)
    with mounted(cluster.directory / cluster.nodes[node_id].name, 4 * RESERVE_BYTES) as disk:
        cluster.start()
        with Clerk(cluster.endpoints(), timeout=30) as clerk:
            keys = 0
            while not is_refused_for_space(clerk):
                with suppress(DiskFull):
                    clerk.put(f"old/{keys}", value)
                    keys += 1
            free = free_space(disk)

            assert clerk.delete_prefix("old/") == keys
            until(lambda: not is_refused_for_space(clerk), what="writes work again")
            assert clerk.count("") == 1
            assert free_space(disk) <= free
        cluster.stop()


def free_space(disk: Path) -> int:
    """Return the disk space not used by LMDB files. The node's reserved space counts as free."""
    used = sum(file.stat().st_blocks * 512 for file in disk.glob("*/data.mdb"))
    return shutil.disk_usage(disk).total - used


def is_refused_for_space(clerk: Clerk) -> bool:
    """Return whether a put fails because a disk is full."""
    try:
        clerk.put("full", "?")
    except DiskFull:
        return True
    except OutcomeUnknown as unknown:  # the clerk retried, and only the retry was refused
        if ErrorCode.DISK_FULL.message not in str(unknown):
            raise
        return True
    return False


def test_nothing_is_lost_when_leaders_hang(make_cluster):
    cluster = make_cluster(3)
    workload = Workload(cluster.endpoints(), 4, append_to_own_key)
    workload.wait_for(50)
    for _ in range(3):
        leader = cluster.leader()
        cluster.pause(leader)
        workload.wait_for(50)
        cluster.leader(among=[node_id for node_id in cluster.ids if node_id != leader])
        cluster.resume(leader)
        workload.wait_for(20)
    workload.stop()
    print(f"longest gap {workload.longest_gap_s() * 1000:.0f} ms")
    assert_nothing_lost(cluster, workload)


def test_writes_continue_in_one_way_and_partial_partitions(make_cluster):
    cluster = make_cluster(5)
    workload = Workload(cluster.endpoints(), 3, append_to_own_key)
    workload.wait_for(30)
    leader = cluster.leader()
    for node_id in cluster.ids:
        if node_id != leader:
            cluster.drop_one_way(node_id, leader)
    workload.wait_for(30)
    cluster.heal()
    leader, (first, second, *_) = cluster.leader(), cluster.followers()
    for node_id in (first, second):
        cluster.drop_one_way(leader, node_id)
        cluster.drop_one_way(node_id, leader)
    workload.wait_for(30)
    cluster.links.set(cluster.links.peers(), state="stalled")
    workload.wait_for(30, 0.5, ok=True)
    cluster.heal()
    workload.wait_for(30)
    cluster.links.set(cluster.links.peers(), reset_s=0.2, delay_s_min=0.02, delay_s_max=0.1)
    workload.wait_for(30, ok=True, seconds=3.0)
    cluster.heal()
    workload.wait_for(30)
    workload.stop()
    assert_nothing_lost(cluster, workload)


@pytest.mark.slow
def test_sigterm_under_load_stops_cleanly_and_loses_nothing(make_cluster):
    cluster = make_cluster(3)
    cluster.caught_up()
    workload = Workload(cluster.endpoints(), 4, append_to_own_key)
    workload.wait_for(100)
    assert cluster.stop() == [0, 0, 0]
    cluster.start()
    cluster.leader()
    workload.wait_for(20)
    for node_id in cluster.ids:
        assert cluster.stop(node_id) == [0]
        workload.wait_for(20)
        written = cluster.status(cluster.leader()).last_index
        cluster.start(node_id)
        until(partial(has_applied, cluster, node_id, written), what=f"node {node_id} catches up")
    workload.stop()
    assert_nothing_lost(cluster, workload)


def has_applied(cluster, node_id, index):
    """Return whether the node responds and has applied the log up to `index`."""
    status = cluster.statuses([node_id]).get(node_id)
    return status is not None and status.applied_index >= index


def test_nodes_with_100k_keys_serve_soon_after_a_kill(make_cluster):
    cluster = make_cluster(3)
    with Clerk(cluster.endpoints(), timeout=60) as clerk, clerk.pipeline() as pipeline:
        for number in range(100_000):
            pipeline.submit(op.put(f"key/{number:09}", f"{number}" * 20))
    cluster.caught_up()
    cluster.kill()
    cluster.start()
    started = time.monotonic()
    for node in cluster.nodes.values():
        with RawClerk(node.endpoint, timeout_s=1) as raw:
            values = until(partial(raw.read, b"key/000099999", consistency=LINEARIZABLE))
            assert values == (b"99999" * 20,)
    took_s = time.monotonic() - started
    print(f"all three nodes served reads {took_s:.2f} s after starting")
    assert took_s < 20
    assert get(cluster, b"key/000000001") == b"1" * 20


@needs_proc
def test_a_node_stops_whichever_thread_receives_sigterm(make_cluster):
    """The kernel may pick any thread, but Python runs handlers only in the main one."""
    cluster = make_cluster(1)
    cluster.leader()
    threads = Path(f"/proc/{cluster.status(1).pid}/task").iterdir()
    os.kill(max(int(thread.name) for thread in threads), signal.SIGTERM)
    assert cluster.nodes[1].wait(20) == 0
