"""However a store is full, new workers can empty it, and producers are then accepted again."""

import io
import os
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from itertools import count
from typing import Any

import pytest

import kvorum
from kvorum import Clerk, Compacted, DiskFull, OutcomeUnknown, op
from kvorum.actors.clerk import bulk
from kvorum.backup.create import Backup
from kvorum.backup.cut import retaining
from kvorum.backup.file import BackupError, BackupReader
from kvorum.cluster.files.data_directory import has_supervisor
from kvorum.cluster.handle import LAUNCHER
from kvorum.jobs import Queue
from tests.cluster.backup.command import run
from tests.support.smalldisk import fill, mounted
from tests.support.waiting import until

pytestmark = pytest.mark.exhaustive

MIB = 2**20
RESERVE_BYTES = 16 * MIB
JOB = bytes(200_000)
PATIENT = {"election_timeout_ms_min": 1_000, "election_timeout_ms_max": 2_000}

Connect = Callable[[], Clerk]


@contextmanager
def hammering(connect: Connect) -> Iterator[None]:
    """Run a producer that tries every way of adding data."""
    is_done = threading.Event()

    def hammer() -> None:
        with connect() as clerk:
            lease = clerk.grant(3_600)
            for number in count():
                key = f"junk/{number}"
                requests: list[op.Request[Any]] = [
                    op.put(key, b"x"),
                    op.put(key, bytes(100), ttl=3_600),
                    op.put(key, bytes(1_000), lease=lease),
                    op.txn(then=[op.delete(key), op.put(key, bytes(20_000))]),
                    op.grant(3_600),
                ]
                for request in requests:
                    with suppress(DiskFull, OutcomeUnknown):
                        clerk.call(request)
                if is_done.is_set():
                    return

    thread = threading.Thread(target=hammer)
    thread.start()
    try:
        yield
    finally:
        is_done.set()
        thread.join()


def is_accepted(clerk: Clerk) -> bool:
    with suppress(DiskFull):
        Queue(clerk, "jobs").put(JOB)
        return True
    return False


def fill_and_empty(connect: Connect) -> None:
    with connect() as producer:
        while is_accepted(producer):
            pass
    with hammering(connect), connect() as worker:
        queue = Queue(worker, "jobs", max_attempts=2, backoff=0.001)
        backlog = queue.length()
        assert backlog >= 30
        with worker.lock("lock"), worker.election("election", "me"), ExitStack() as running:
            backup = Backup(worker, fast=True)
            # As `write` does. A silent backup counts as dead after ten seconds.
            running.enter_context(retaining(worker, backup.header.revision, backup._unread))
            # The store stays full while every job fails until it is a dead letter.
            for attempt in range(2 * backlog):
                queue.take(timeout=30).fail("boom " * 100)
                if attempt == 4:  # each rewrites JOB twice, and a backup outlasts 4 MiB of that
                    backup.write(io.BytesIO(), lambda _: None)
                    running.close()
                    backup.record(worker)
        letters = [(letter.id, letter.error[:9]) for letter in queue.dead_letters()]
        assert [error for _, error in letters] == ["boom boom"] * backlog
        assert all(queue.retry(job) for job, _ in letters)
        queue.take(timeout=30).requeue()
        for _ in range(backlog // 2):
            job = queue.take(timeout=30)
            job.done(op.put(f"jobs//queue/result/{job.id}", b"ok"))
        with queue.work(lambda _: None, concurrency=2, background=True):
            until(lambda: not any(queue.counts()))
        until(lambda: is_accepted(worker), what="producers are accepted again")


def connector(endpoints: list[str], *, is_sharded: bool) -> Connect:
    with Clerk(endpoints, timeout=30) as clerk:
        clerk.create_space("work", sharded=is_sharded)
    return lambda: Clerk(f"kvorum://{','.join(endpoints)}/work", timeout=30)


@pytest.mark.parametrize(
    ("nodes", "is_sharded"),
    [(1, False), (1, True), (3, False)],
    ids=["one", "sharded", "followers"],
)
def test_a_full_disk_can_be_emptied(make_cluster, nodes, is_sharded):
    cluster = make_cluster(nodes, start=False, disk_reserve_bytes=RESERVE_BYTES, **PATIENT)
    with ExitStack() as mounts:
        for node in cluster.ids[-2:]:
            mounts.enter_context(mounted(cluster.directory / cluster.nodes[node].name, 64 * MIB))
        mounts.callback(cluster.kill)  # a node fails if its disk is unmounted
        cluster.start()
        with Clerk(cluster.endpoints(), timeout=30) as clerk:
            clerk.admin.transfer_leadership(cluster.ids[0])
        fill_and_empty(connector(cluster.endpoints(), is_sharded=is_sharded))


@pytest.mark.parametrize("is_restarted", [False, True], ids=["running", "restarted"])
def test_an_emptied_store_accepts_writes_although_no_copy_had_room(make_cluster, is_restarted):
    cluster = make_cluster(
        1, start=False, disk_reserve_bytes=RESERVE_BYTES, defragment_delay_ms=3_000, flush_ms=200
    )
    with ExitStack() as stack:
        disk = stack.enter_context(mounted(cluster.data(1), 128 * MIB))
        stack.callback(cluster.kill)
        cluster.start()
        clerk = stack.enter_context(Clerk(cluster.endpoints(), timeout=30))
        clerk.create_space("work", sharded=True)
        work = clerk.space("work")
        for number in range(30):
            work.put(f"kept/{number}" if number < 3 else f"job/{number}", bytes(MIB))
        (state,) = disk.glob("regions/*/data.mdb")
        until(lambda: state.stat().st_size > 30 * MIB)
        # This leaves enough for the log, but not for a copy of the keys that are kept.
        fill(disk / "ballast", left_bytes=3 * MIB)
        until(lambda: not is_accepted(clerk))

        work.delete_prefix("job/")
        if is_restarted:
            cluster.restart()
            clerk = stack.enter_context(Clerk(cluster.endpoints(), timeout=30))

        until(lambda: is_accepted(clerk), what="producers are accepted again")
        until(lambda: (disk / "log/reserve").stat().st_size == RESERVE_BYTES // 2)


@pytest.mark.parametrize("is_sharded", [False, True], ids=["unsharded", "sharded"])
def test_a_backup_of_a_full_disk_asks_to_pause_the_workers_and_then_succeeds(
    make_cluster, caplog, is_sharded
):
    cluster = make_cluster(1, start=False, disk_reserve_bytes=RESERVE_BYTES, **PATIENT)
    command = [sys.executable, str(LAUNCHER), "backup", "create", "-"]
    command += "--config", str(cluster.config_file(1)), "--data", str(cluster.directory)
    jobs = [os.urandom(len(JOB))] * 5
    backlog = 0

    def try_again(job) -> None:
        job.requeue(delay=0.001)

    def is_compacted(revision: int) -> bool:
        with suppress(Compacted):
            clerk.call(op.lookup("jobs//queue/", revision=revision))
            return False
        return True

    with ExitStack() as stack:
        stack.enter_context(mounted(cluster.directory / cluster.nodes[1].name, 4 * RESERVE_BYTES))
        stack.callback(cluster.kill)
        cluster.start()
        clerk = stack.enter_context(connector(cluster.endpoints(), is_sharded=is_sharded)())
        queue = Queue(clerk, "jobs")
        with suppress(DiskFull):
            while True:
                backlog += len(queue.put_many(jobs))
        backup = Backup(clerk, fast=True)
        revision, _ = clerk.call(op.with_revision(op.lookup("jobs//queue/")))
        with (
            retaining(clerk, backup.header.revision, backup._unread),
            queue.work(try_again, concurrency=4, background=True),
        ):
            until(lambda: is_compacted(revision))
        with pytest.raises(BackupError, match="pause the workers and repeat"):
            backup.write(io.BytesIO(), lambda _: None)
        data = io.BytesIO(subprocess.check_output(command))
        assert not caplog.records, "the workers have had no error"
    entries = (entry for block in BackupReader(data).blocks() for entry in block.items)
    assert sum(entry.value == jobs[0] for entry in entries) == backlog


@pytest.mark.slow
def test_only_a_manual_backup_succeeds_once_other_files_have_taken_the_reserve(
    make_cluster, tmp_path, capsys
):
    cluster = make_cluster(1, start=False, disk_reserve_bytes=RESERVE_BYTES, **PATIENT)
    location = tmp_path / "scheduled"

    def is_completely_full() -> bool:
        with suppress(OSError), (disk / "ballast").open("ab", buffering=0) as ballast:
            while True:
                ballast.write(bytes(65_536))
        try:
            clerk.delete("missing", timeout=1)
        except (DiskFull, OutcomeUnknown) as error:
            return isinstance(error, DiskFull)
        return False

    with ExitStack() as stack:
        disk = stack.enter_context(mounted(cluster.directory / cluster.nodes[1].name, 64 * MIB))
        stack.callback(cluster.kill)
        cluster.start()
        clerk = stack.enter_context(Clerk(cluster.endpoints(), timeout=30))
        clerk.create_space("sharded", sharded=True)
        clerk.space("sharded").put("key", "value")
        clerk.put("order", "paid")
        until(is_completely_full)

        assert run("create", cluster, tmp_path) == 1
        assert "--without sharded" in capsys.readouterr().err
        assert run("run", cluster, location, "--without", "sharded") == 1
        assert "kvorum backup create" in capsys.readouterr().err
        assert run("create", cluster, tmp_path, "--without", "sharded") == 0
        assert "does not remember this backup" in capsys.readouterr().err

    assert not list(location.rglob("*.kvorum"))
    with (tmp_path / "backup").open("rb") as file:
        entries = [entry for block in BackupReader(file).blocks() for entry in block.items]
    assert [(entry.key, entry.value) for entry in entries] == [(b"order", b"paid")]


def test_a_manual_backup_succeeds_once_other_files_have_taken_the_followers_reserves(
    make_cluster, tmp_path, capsys, monkeypatch
):
    def keep_filling(disk):
        while not is_done.wait(0.02):
            with suppress(OSError), (disk / "ballast").open("ab", buffering=0) as ballast:
                while True:
                    ballast.write(bytes(65_536))

    def has_no_result() -> bool:
        try:
            clerk.delete("missing", timeout=3)
        except OutcomeUnknown:
            return True
        return False

    monkeypatch.setattr(bulk, "STALL_S", 10)
    cluster = make_cluster(3, start=False, disk_reserve_bytes=RESERVE_BYTES, **PATIENT)
    is_done = threading.Event()
    with ExitStack() as stack:
        disks = {
            node: stack.enter_context(mounted(cluster.data(node), 64 * MIB)) for node in (1, 2, 3)
        }
        stack.callback(cluster.kill)
        cluster.start()
        clerk = stack.enter_context(Clerk(cluster.endpoints(), timeout=30))
        clerk.create_space("sharded", sharded=True)
        clerk.put("order", "paid")
        for node in cluster.followers():
            filler = threading.Thread(target=keep_filling, args=[disks[node]])
            filler.start()
            stack.callback(filler.join)
        stack.callback(is_done.set)
        until(has_no_result)

        assert run("run", cluster, tmp_path / "scheduled", "--without", "sharded") == 1
        assert "kvorum backup create" in capsys.readouterr().err
        assert run("create", cluster, tmp_path, "--without", "sharded") == 0
        warnings = capsys.readouterr().err
        assert "may not remember this backup" in warnings and "metrics" not in warnings

    with (tmp_path / "backup").open("rb") as file:
        entries = [entry for block in BackupReader(file).blocks() for entry in block.items]
    assert [(entry.key, entry.value) for entry in entries] == [(b"order", b"paid")]


def test_an_embedded_node_starts_on_a_disk_that_other_files_have_filled(tmp_path):
    with mounted(tmp_path / "disk", 192 * MIB) as disk:
        with kvorum.open(disk / "data", timeout=30) as clerk:
            for _ in range(40):
                Queue(clerk, "jobs").put(bytes(MIB))
        until(lambda: not has_supervisor(disk / "data"))
        with suppress(OSError), (disk / "ballast").open("wb", buffering=0) as ballast:
            while True:
                ballast.write(bytes(MIB))
        with kvorum.open(disk / "data", timeout=30) as clerk:
            until(lambda: not is_accepted(clerk))
            queue = Queue(clerk, "jobs")
            for _ in range(queue.length()):
                queue.take().done()
            until(lambda: is_accepted(clerk), what="producers are accepted again")
        until(lambda: not has_supervisor(disk / "data"))


@pytest.mark.parametrize(
    ("quota", "is_sharded"),
    [("quota_bytes", False), ("bytes_per_space", False), ("bytes_per_space", True)],
)
def test_a_reached_quota_can_be_emptied(make_cluster, quota, is_sharded):
    cluster = make_cluster(1, **{quota: 8 * MIB})
    fill_and_empty(connector(cluster.endpoints(), is_sharded=is_sharded))
