"""`kvorum backup create` and `kvorum backup restore` with real clusters."""

import json
import signal
import subprocess
import sys
import threading
from contextlib import contextmanager

import pytest

from kvorum import Clerk, Compacted, op
from kvorum.backup.create import Backup
from kvorum.backup.cut import retaining
from kvorum.backup.file import BackupBlock, BackupHeader, BackupReader, BackupWriter, Entry
from kvorum.cli.kvorum import main as launcher
from kvorum.cluster.handle import LAUNCHER
from kvorum.kv.clerk.op.requests import read_changes
from kvorum.messages.access import USERS
from tests.cluster.backup.command import interrupt_restore, run
from tests.support.waiting import until

pytestmark = pytest.mark.exhaustive

KEYS = 20_000
DYING = "tests.cluster.backup.dying_restore"


@pytest.mark.slow
def test_backup_is_consistent_while_clients_write(make_cluster, tmp_path, capsys):
    old, new = make_cluster(3), make_cluster(1)
    with (
        Clerk(old.endpoints(), timeout=60) as clerk,
        Clerk(new.endpoints(), timeout=60) as restored,
    ):
        clerk.create_space("elsewhere", value_bytes_max=5_000)
        fill(clerk)
        clerk.put("job", "claimed", lease=clerk.grant(600))
        clerk.append("long", "x" * 1_000_000)
        clerk.append("long", "y" * 500_000)
        with writing(clerk) as count:
            until(lambda: count() > 10, what="writes")
            assert run("create", old, tmp_path) == 0
        written = count()

        assert run("restore", new, tmp_path) == 0

        values = {restored.get("a"), restored.get("z"), restored.space("elsewhere").get("m")}
        assert len(values) == 1
        assert 10 <= int(values.pop()) <= written
        assert restored.count() == clerk.count()
        assert restored.get("job") == b"claimed"
        assert restored.get("long") == clerk.get("long")
        assert [space[2:] for space in restored.spaces()] == [space[2:] for space in clerk.spaces()]
        assert restored.revision > clerk.revision
        with pytest.raises(Compacted):
            restored.call(read_changes(after=clerk.revision))
    capsys.readouterr()
    assert run("inspect", new, tmp_path, "--json") == 0
    assert json.loads(capsys.readouterr().out)["leased"] == 1


def test_a_new_leader_keeps_the_history_that_a_backup_needs(make_cluster):
    cluster = make_cluster(3, history_ms=500)
    with Clerk(cluster.endpoints(), timeout=60) as clerk:
        clerk.put("key", "saved")
        backup = Backup(clerk, fast=True)
        with retaining(clerk, backup.header.revision, {}):
            for _ in range(2):  # until the revision is older than the history, under each leader
                clerk.put("timer", "", ttl=1)
                until(lambda: not clerk.exists("timer"))
                clerk.admin.transfer_leadership()

            assert clerk.get("key", revision=backup.header.revision) == b"saved"


def test_killed_restore_resumes(make_cluster, tmp_path, capsys):
    old, new = make_cluster(1), make_cluster(1)
    with (
        Clerk(old.endpoints(), timeout=60) as clerk,
        Clerk(new.endpoints(), timeout=60) as restored,
    ):
        fill(clerk)
        assert run("create", old, tmp_path) == 0
        command = [sys.executable, "-m", DYING, str(tmp_path / "backup"), *new.endpoints(), "3000"]
        process = subprocess.run(command, check=False)
        assert process.returncode == -signal.SIGKILL

        assert run("restore", new, tmp_path) == 0

        assert "already restored" in capsys.readouterr().err
        assert [item[:2] for item in restored.scan()] == [item[:2] for item in clerk.scan()]
        assert {item.version for item in restored.scan(keys_only=True)} == {1}

        assert run("restore", new, tmp_path) == 0
        assert "has already been restored" in capsys.readouterr().err


@pytest.mark.slow
def test_non_empty_cluster_is_overwritten_only_with_force(make_cluster, tmp_path, capsys):
    cluster = make_cluster(1)
    with Clerk(cluster.endpoints(), timeout=60) as clerk:
        clerk.put("a", "old")
        assert run("create", cluster, tmp_path) == 0
        clerk.put("a", "new")
        clerk.put("b", "new")

        assert run("restore", cluster, tmp_path) == 1

        assert "is not empty" in capsys.readouterr().err
        assert clerk.get("a") == b"new"
        assert run("restore", cluster, tmp_path, "--force") == 0
        assert (clerk.get("a"), clerk.get("b")) == (b"old", b"new")


def test_backup_can_be_piped_and_a_wrong_data_directory_is_rejected(make_cluster, tmp_path, capsys):
    cluster, other = make_cluster(1), tmp_path / "other"
    command = [sys.executable, str(LAUNCHER), "backup", "create", "-"]
    command += ["--config", str(cluster.config_file(1)), "--data", str(cluster.directory)]
    (tmp_path / "backup").write_bytes(subprocess.check_output(command, timeout=60))
    assert run("verify", cluster, tmp_path) == 0
    command[3] = "restore"
    piped = (tmp_path / "backup").read_bytes()
    assert b"restored" in subprocess.check_output([*command, "--force"], input=piped, timeout=60)

    assert run("restore", cluster, tmp_path, "--force", "--data", str(other)) == 2
    assert "no cluster.key" in capsys.readouterr().err
    assert launcher.main(["key", "create", "--data", str(other)]) == 0
    assert run("restore", cluster, tmp_path, "--force", "--data", str(other)) == 2
    assert "a different cluster" in capsys.readouterr().err


def test_space_without_history_can_be_excluded(make_cluster, tmp_path, capsys):
    cluster = make_cluster(1)
    with Clerk(cluster.endpoints(), timeout=60) as clerk:
        clerk.create_space("queue", history=0)
        fill(clerk)
        with writing(clerk, "queue") as count:
            until(lambda: count() > 10, what="writes")
            assert run("create", cluster, tmp_path) == 1
            assert "exclude it with --without queue" in capsys.readouterr().err
            assert list(tmp_path.glob("backup*")) == []

            assert run("create", cluster, tmp_path, "--without", "queue") == 0

        assert run("verify", cluster, tmp_path) == 0


@pytest.mark.slow
def test_ttls_are_restored_with_their_remaining_time(make_cluster, tmp_path):
    old, new = make_cluster(1), make_cluster(1)
    with (
        Clerk(old.endpoints(), timeout=60) as clerk,
        Clerk(new.endpoints(), timeout=60) as restored,
    ):
        clerk.create_space("sessions")
        clerk.put("permanent", "1")
        clerk.space("sessions").put("ann", "1", ttl=600)

        def remaining_s() -> float:
            return clerk.space("sessions").ttl("ann") or 0

        until(lambda: remaining_s() < 600, what="the clock to advance")
        before = remaining_s()
        assert run("create", old, tmp_path) == 0
        after = remaining_s()
        with (tmp_path / "backup").open("rb") as file:
            *_, last_block = BackupReader(file).blocks()
        ((_, _, ttl_ms, _),) = last_block.items
        assert after <= ttl_ms / 1000 <= before

        for options in ((), ("--force",)):
            clock_ms = restored.call(op.clock())
            assert run("restore", new, tmp_path, *options) == 0

            (item,) = restored.space("sessions").scan()
            assert item.version == 1 + len(options)
            assert clock_ms <= item.deadline_ms - ttl_ms <= restored.call(op.clock()) + 1
            assert restored.ttl("permanent") is None


def test_restore_can_be_repeated_although_restored_keys_have_expired(make_cluster, tmp_path):
    cluster = make_cluster(1)
    sessions = tuple((b"c%03d" % number, b"", 600_000) for number in range(1_000))
    with (tmp_path / "backup").open("wb") as file:
        writer = BackupWriter(file, BackupHeader("id", "kvorum", 5, "2026"))
        for entries in (((b"a", b"", 1), (b"b", b"", 600_000)), sessions, ((b"d", b"", 0),)):
            writer.add(BackupBlock(b"", None, tuple(Entry(*each) for each in entries)))
        writer.finish()

    with Clerk(cluster.endpoints(), timeout=60) as clerk:
        interrupt_restore(cluster, tmp_path, when=lambda keys: keys == 2)
        counts = {1, 1_001, 1_002}  # the next blocks may have been sent before the interruption
        until(
            lambda: any(each and each.keys in counts for each in clerk.admin.statuses().values()),
            what="the key to expire",
        )

        assert run("restore", cluster, tmp_path) == 0

        until(lambda: not clerk.exists("a"), what="the key to expire")
        items, revision = list(clerk.scan()), clerk.revision
        assert [item.deadline_ms > 0 for item in items] == [True] * 1_001 + [False]
        assert run("restore", cluster, tmp_path) == 0
        assert (list(clerk.scan()), clerk.revision) == (items, revision)
        clerk.put("b", "changed", ttl=600)
        assert run("restore", cluster, tmp_path) == 1


def test_users_are_restored_only_once(make_cluster, tmp_path):
    old, new = make_cluster(1), make_cluster(1)
    with (
        Clerk(old.endpoints(), timeout=60) as clerk,
        Clerk(new.endpoints(), timeout=60) as restored,
    ):
        clerk.create_space(USERS)
        clerk.space(USERS).batch([op.put(name, "record") for name in ("ann", "bob")])
        assert run("create", old, tmp_path) == 0

        assert run("restore", new, tmp_path) == 0

        assert restored.space(USERS).count() == 2
        restored.space(USERS).delete("bob")
        assert run("restore", new, tmp_path) == 0
        assert restored.space(USERS).count() == 1, "a repeated restore brought back a deleted user"


def fill(clerk):
    with clerk.pipeline() as pipeline:
        for number in range(KEYS):
            pipeline.submit(op.put(f"key{number:05}", f"value {number}"))


@contextmanager
def writing(clerk, space="elsewhere"):
    """Keep writing three distant keys atomically, and yield a function that counts the writes."""
    is_done, written = threading.Event(), 0

    def write():
        nonlocal written
        while not is_done.is_set():
            value = str(written + 1)
            puts = [op.put("a", value), op.put("z", value), op.in_space(space, op.put("m", value))]
            clerk.txn(then=puts)
            written += 1

    writer = threading.Thread(target=write)
    writer.start()
    try:
        yield lambda: written
    finally:
        is_done.set()
        writer.join()
