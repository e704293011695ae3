"""Faults of a node's machine: dead threads, slow and full disks, taken ports, wrong data."""

import errno
import os
import shutil
import socket
import time
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path

import pytest
import yaml

from kvorum import Clerk, DiskFull, OutcomeUnknown, op
from kvorum.messages.client import LINEARIZABLE
from kvorum.messages.errors import ErrorCode
from tests.cluster.harness.clients import (
    ACKNOWLEDGED,
    Crowd,
    append_to_own_key,
    assert_agreed,
    assert_nothing_lost,
    get,
    put,
)
from tests.cluster.harness.cluster import HOST, until
from tests.cluster.harness.dying_node import ACTORS
from tests.cluster.harness.raw_clerk import RawClerk
from tests.smalldisk import mounted

REFUSED_CODE = 2
FAILED_CODE = 1
DISK_BYTES = 256 << 20
RESERVE_BYTES = 16 << 20
SMALL_DISK = {
    "disk_reserve_bytes": RESERVE_BYTES,
    "flush_ms": 100,
    "flush_bytes": 65_536,
    "election_timeout_ms_min": 500,
    "election_timeout_ms_max": 1000,
}


@pytest.mark.nodes_may_fail
@pytest.mark.parametrize("actor", ACTORS)
def test_a_dead_actor_ends_its_process(make_cluster, actor):
    """O5: the process logs the actor and the error, ends with a failure, and can start again."""
    cluster = make_cluster(1, start=False, module="tests.cluster.harness.dying_node")
    cluster.start()
    assert put(cluster, b"key", b"value") == ACKNOWLEDGED
    command = cluster.directory / "die"
    command.write_text(actor)

    assert cluster.nodes[1].wait() == FAILED_CODE
    assert cluster.has_logged(1, f"actor failed actor={actor}")
    assert cluster.has_logged(1, f"{actor} was told to fail")

    command.unlink()
    cluster.start()
    assert get(cluster, b"key") == b"value"


def test_disks_that_turn_slow_do_not_unseat_leaders(make_cluster):
    """O4, M8: only the LogWriter waits for the disk, so heartbeats go on."""
    cluster = make_cluster(
        start=False,
        module="tests.cluster.harness.slow_node",
        election_timeout_ms_min=1500,  # a busy machine alone causes elections
        election_timeout_ms_max=3000,
    )
    cluster.start()
    with Clerk(cluster.endpoints()) as clerk:
        clerk.put("key", "quick")
        term = cluster.term()

        (cluster.directory / "slow").write_text("0.5")
        for _ in range(12):
            clerk.put("key", "slow")

    assert cluster.term() == term
    assert any(cluster.has_logged(at, "slow disk") for at in (1, 2, 3))


@pytest.mark.nodes_may_fail
@pytest.mark.parametrize("port", ["client_port", "peer_port"])
def test_a_taken_port_is_refused(make_cluster, port):
    """O5: the node exits with 2 at once and names the port; once it is free the node starts."""
    cluster = make_cluster(1, start=False)
    number = getattr(cluster.nodes[1], port)
    with socket.socket() as taker:
        # Old connections to this port may still exist; nodes ignore them too.
        taker.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        taker.bind((HOST, number))
        taker.listen()
        cluster.start()
        assert cluster.nodes[1].wait(10) == REFUSED_CODE
    assert cluster.has_logged(1, f"cannot listen at {HOST}:{number}")
    assert "Traceback" not in cluster.log_file(1).read_text()

    cluster.start()
    assert put(cluster, b"key", b"value") == ACKNOWLEDGED


@pytest.mark.nodes_may_fail
def test_the_data_of_another_node_is_refused(make_cluster):
    """D12: with a copy of a directory, one member could vote twice."""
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
    """The first process goes on."""
    cluster = make_cluster(1)
    cluster.leader()
    first = cluster.nodes[1].process
    assert first is not None
    cluster.nodes[1].process = None
    cluster.start()
    assert cluster.nodes[1].wait() == REFUSED_CODE
    cluster.nodes[1].process = first
    assert put(cluster, b"key", b"value") == ACKNOWLEDGED


@pytest.mark.nodes_may_fail
def test_a_member_without_its_data_does_not_come_back_empty(make_cluster):
    """D12: a directory that lost its log is not taken for a new one."""
    cluster = make_cluster(3)
    assert put(cluster, b"key", b"value") == ACKNOWLEDGED
    cluster.caught_up()
    cluster.kill(1)
    shutil.rmtree(cluster.data(1) / "log")
    cluster.start(1)
    assert cluster.nodes[1].wait() == REFUSED_CODE
    assert put(cluster, b"key", b"later", [2, 3]) == ACKNOWLEDGED


def test_a_node_with_the_ports_of_another_cluster_does_no_harm(make_cluster):
    """It finds none of its own nodes there, and our nodes ignore it."""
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
    """A small file system, which only root may mount."""
    with mounted(tmp_path / "disk", DISK_BYTES) as disk:
        yield disk


def test_a_disk_that_fills_refuses_writes_until_there_is_space(make_cluster, small_disk):
    """O1: writes fail with DiskFull; reads and elections go on; with space all works again."""
    cluster = make_cluster(3, directory=small_disk, **SMALL_DISK)
    crowd = Crowd(cluster.endpoints(), 3, append_to_own_key, timeout_s=5.0)
    crowd.wait_for(100)
    assert put(cluster, b"key", b"value") == ACKNOWLEDGED
    ballast = small_disk / "ballast"
    fill(ballast, RESERVE_BYTES // 16)  # beside the half of the reserve that is a file
    with Clerk(cluster.endpoints(), timeout=30) as clerk:
        until(lambda: is_refused_for_space(clerk), what="a write is refused as the disk is full")
        assert clerk.get("key") == b"value"
        leader = cluster.leader()
        cluster.pause(leader)
        cluster.leader(among=[at for at in cluster.ids if at != leader])
        assert clerk.get("key") == b"value"
        cluster.resume(leader)

        ballast.unlink()
        until(lambda: not is_refused_for_space(clerk), what="writes work again")
    crowd.wait_for(100)
    crowd.stop()
    assert_nothing_lost(cluster, crowd)


def test_reads_and_elections_go_on_without_a_free_byte(make_cluster):
    """O1: also if another program fills the disk at once.

    Accepted writes, which votes wait for, fit into the reserve. Each node has its own disk here: on
    a shared one the others would use the space that one node gives up.
    """
    cluster = make_cluster(3, start=False, **SMALL_DISK)
    with ExitStack() as mounts:
        disks = [cluster.directory / cluster.nodes[at].name for at in cluster.ids]
        for disk in disks:
            mounts.enter_context(mounted(disk, 4 * RESERVE_BYTES))
        cluster.start()
        crowd = Crowd(cluster.endpoints(), 3, append_to_own_key, timeout_s=5.0)
        crowd.wait_for(100)
        assert put(cluster, b"key", b"value") == ACKNOWLEDGED
        for disk in disks:
            fill(disk / "ballast", 0)
        with Clerk(cluster.endpoints(), timeout=30) as clerk:
            until(lambda: is_refused_for_space(clerk), what="a write is refused")
            assert clerk.get("key") == b"value"
            leader = cluster.leader()
            cluster.pause(leader)
            cluster.leader(among=[at for at in cluster.ids if at != leader])
            assert clerk.get("key") == b"value"
            cluster.resume(leader)

            for disk in disks:
                (disk / "ballast").unlink()
            until(lambda: not is_refused_for_space(clerk), what="writes work again")
        crowd.wait_for(100)
        crowd.stop()
        assert_nothing_lost(cluster, crowd)


def fill(ballast: Path, left_bytes: int) -> None:
    """Fill the disk at once, but for `left_bytes`, and do not take the reserve when it is freed."""
    wanted = shutil.disk_usage(ballast.parent).free - left_bytes
    with ballast.open("wb") as file:
        while wanted > 0:
            try:
                os.posix_fallocate(file.fileno(), 0, wanted)
            except OSError as error:
                if error.errno != errno.ENOSPC:
                    raise
                wanted -= 65_536  # the nodes have written meanwhile
            else:
                return


def test_deletions_make_room_on_a_full_disk(make_cluster):
    """O1: writes are taken again, though the disk stays as full as it is."""
    cluster = make_cluster(1, start=False, **SMALL_DISK)
    (at,) = cluster.ids
    value = bytes(RESERVE_BYTES // 64)
    with mounted(cluster.directory / cluster.nodes[at].name, 4 * RESERVE_BYTES) as disk:
        cluster.start()
        with Clerk(cluster.endpoints(), timeout=30) as clerk:
            keys = 0
            while not is_refused_for_space(clerk):
                with suppress(DiskFull):
                    clerk.put(f"old/{keys}", value)
                    keys += 1
            free = room_on(disk)

            assert clerk.delete_prefix("old/") == keys
            until(lambda: not is_refused_for_space(clerk), what="writes work again")
            assert clerk.count("") == 1
            assert room_on(disk) <= free
        cluster.stop()


def room_on(disk: Path) -> int:
    """The bytes that a node's data leaves; its reserve may be given up at any time."""
    taken = sum(file.stat().st_blocks * 512 for file in disk.glob("*/data.mdb"))
    return shutil.disk_usage(disk).total - taken


def is_refused_for_space(clerk: Clerk) -> bool:
    """Whether a put fails because a disk is full.

    If the answer took long, the clerk has sent the put twice. The first one may have been accepted,
    whatever becomes of the second, so the outcome is unknown (C1).
    """
    try:
        clerk.put("full", "?")
    except DiskFull:
        return True
    except OutcomeUnknown as unknown:
        if ErrorCode.DISK_FULL.message not in str(unknown):
            raise
        return True
    return False


def test_nothing_is_lost_when_leaders_hang(make_cluster):
    """Under load the leader is paused three times, replaced, and resumed."""
    cluster = make_cluster(3)
    crowd = Crowd(cluster.endpoints(), 4, append_to_own_key)
    crowd.wait_for(50)
    for _ in range(3):
        leader = cluster.leader()
        cluster.pause(leader)
        crowd.wait_for(50)
        cluster.leader(among=[at for at in cluster.ids if at != leader])
        cluster.resume(leader)
        crowd.wait_for(20)
    crowd.stop()
    print(f"longest gap {crowd.longest_gap_s() * 1000:.0f} ms")
    assert_nothing_lost(cluster, crowd)


def test_writes_go_on_in_one_way_and_partial_partitions(make_cluster):
    """A leader that can only send, and one without connection to half of the others."""
    cluster = make_cluster(5)
    crowd = Crowd(cluster.endpoints(), 3, append_to_own_key)
    crowd.wait_for(30)
    leader = cluster.leader()
    for at in cluster.ids:
        if at != leader:
            cluster.cut_one_way(at, leader)
    crowd.wait_for(30)
    cluster.heal()
    leader, (first, second, *_) = cluster.leader(), cluster.followers()
    for at in (first, second):
        cluster.cut_one_way(leader, at)
        cluster.cut_one_way(at, leader)
    crowd.wait_for(30)
    cluster.links.set(cluster.links.peers(), state="stalled")
    crowd.wait_for(30, 0.5, ok=True)
    cluster.heal()
    crowd.wait_for(30)
    cluster.links.set(cluster.links.peers(), reset_s=0.2, delay_s_min=0.02, delay_s_max=0.1)
    crowd.wait_for(30, ok=True, seconds=3.0)
    cluster.heal()
    crowd.wait_for(30)
    crowd.stop()
    assert_nothing_lost(cluster, crowd)


def test_sigterm_stops_cleanly_and_keeps_everything(make_cluster):
    """Each node exits with 0 under load; the next start has all acknowledged writes."""
    cluster = make_cluster(3)
    cluster.caught_up()
    crowd = Crowd(cluster.endpoints(), 4, append_to_own_key)
    crowd.wait_for(100)
    assert cluster.stop() == [0, 0, 0]
    cluster.start()
    cluster.leader()
    crowd.wait_for(20)
    for at in cluster.ids:
        assert cluster.stop(at) == [0]
        crowd.wait_for(20)
        written = cluster.statuses()[cluster.leader()].last_index
        cluster.start(at)
        until(partial(has_applied, cluster, at, written), what=f"{at} is back")
    crowd.stop()
    assert_nothing_lost(cluster, crowd)


def has_applied(cluster, at, index):
    """Whether a node answers, and has applied the log so far."""
    found = cluster.statuses([at]).get(at)
    return found is not None and found.applied_index >= index


def test_a_node_serves_soon_after_a_kill(make_cluster):
    """With 100,000 keys, after kill -9 of all nodes, each serves within 20 s."""
    cluster = make_cluster(3)
    with Clerk(cluster.endpoints(), timeout=60) as clerk, clerk.pipeline() as pipeline:
        for number in range(100_000):
            pipeline.submit(op.put(f"key/{number:09}", f"{number}" * 20))
    cluster.caught_up()
    cluster.kill()
    cluster.start()
    began = time.monotonic()
    for node in cluster.nodes.values():
        with RawClerk(node.endpoint, timeout_s=1) as raw:
            found = until(partial(raw.read, b"key/000099999", level=LINEARIZABLE))
            assert found == (b"99999" * 20,)
    took_s = time.monotonic() - began
    print(f"all three answer {took_s:.2f} s after they were started together")
    assert took_s < 20
    assert get(cluster, b"key/000000001") == b"1" * 20
