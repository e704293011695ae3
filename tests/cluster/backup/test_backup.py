"""`kvorum backup create` and `kvorum backup restore` with real clusters."""

import json
import signal
import subprocess
import sys
import threading
from contextlib import contextmanager
from pathlib import Path

import pytest

from kvorum import Clerk, Compacted, op
from kvorum.cli.kvorum import main as launcher
from kvorum.cluster.testing import LAUNCHER
from kvorum.kv.client.op import in_space
from tests import ROOT
from tests.cluster.harness.cluster import Cluster, until

KEYS = 20_000
DYING = "tests.cluster.backup.dying_restore"


def test_a_backup_is_of_one_revision_while_clients_write(make_cluster, tmp_path, capsys):
    """Three keys far from each other always change together."""
    old, new = make_cluster(3), make_cluster(1)
    with (
        Clerk(old.endpoints(), timeout=60) as clerk,
        Clerk(new.endpoints(), timeout=60) as restored,
    ):
        clerk.create_space("elsewhere", value_bytes_max=5_000)
        fill(clerk)
        clerk.put("job", "of a worker", ttl=600)
        clerk.append("long", "x" * 1_000_000)
        clerk.append("long", "y" * 800_000)
        with writing(clerk) as count:
            until(lambda: count() > 10, what="writes")
            assert run("create", old, tmp_path) == 0
        written = count()

        assert run("restore", new, tmp_path) == 0

        values = {restored.get("a"), restored.get("z"), restored.space("elsewhere").get("m")}
        assert len(values) == 1
        assert 10 <= int(values.pop()) <= written
        assert restored.count() == clerk.count() - 1
        assert restored.lookup("job") is None
        assert restored.get("long") == clerk.get("long")
        assert [space[2:] for space in restored.spaces()] == [space[2:] for space in clerk.spaces()]
        assert restored.revision > clerk.revision
        with pytest.raises(Compacted):
            restored.call(op.changes(after=clerk.revision))
    capsys.readouterr()
    assert run("inspect", new, tmp_path, "--json") == 0
    assert json.loads(capsys.readouterr().out)["leased"] == 1


def test_a_restore_that_was_killed_goes_on(make_cluster, tmp_path, capsys):
    """What it had sent before is not done twice, and everything is there in the end."""
    old, new = make_cluster(1), make_cluster(1)
    with (
        Clerk(old.endpoints(), timeout=60) as clerk,
        Clerk(new.endpoints(), timeout=60) as restored,
    ):
        fill(clerk)
        assert run("create", old, tmp_path) == 0
        command = [sys.executable, "-m", DYING, str(tmp_path / "backup"), *new.endpoints(), "3000"]
        ended = subprocess.run(command, cwd=ROOT, check=False)
        assert ended.returncode == -signal.SIGKILL
        assert restored.count() >= 3_000

        assert run("restore", new, tmp_path) == 0

        assert "already restored" in capsys.readouterr().err
        assert [item[:2] for item in restored.scan()] == [item[:2] for item in clerk.scan()]
        revisions = {item.create_revision for item in restored.scan(keys_only=True)}
        assert max(revisions) - min(revisions) + 1 == len(revisions) == KEYS // 1_000


def test_a_cluster_with_keys_is_not_overwritten(make_cluster, tmp_path, capsys):
    """Unless --force says so; what the backup does not have stays."""
    cluster = make_cluster(1)
    with Clerk(cluster.endpoints(), timeout=60) as clerk:
        clerk.put("a", "old")
        assert run("create", cluster, tmp_path) == 0
        clerk.put("a", "new")
        clerk.put("b", "new")

        assert run("restore", cluster, tmp_path) == 1

        assert "has keys or spaces already" in capsys.readouterr().err
        assert clerk.get("a") == b"new"
        assert run("restore", cluster, tmp_path, "--force") == 0
        assert (clerk.get("a"), clerk.get("b")) == (b"old", b"new")


def test_a_piped_backup_is_intact_and_goes_to_no_wrong_cluster(make_cluster, tmp_path, capsys):
    """A mistyped --data, or that of another cluster, leads to the same ports."""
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


def test_a_space_without_history_can_be_left_out(make_cluster, tmp_path, capsys):
    """A backup of it would not be of one revision."""
    cluster = make_cluster(1)
    with Clerk(cluster.endpoints(), timeout=60) as clerk:
        clerk.create_space("queue", history=0)
        fill(clerk)
        with writing(clerk, "queue") as count:
            until(lambda: count() > 10, what="writes")
            assert run("create", cluster, tmp_path) == 1
            assert "--without queue leaves it out" in capsys.readouterr().err
            assert list(tmp_path.glob("backup*")) == []

            assert run("create", cluster, tmp_path, "--without", "queue") == 0

        assert run("verify", cluster, tmp_path) == 0


def fill(clerk):
    """Some pages of keys."""
    with clerk.pipeline() as pipeline:
        for number in range(KEYS):
            pipeline.submit(op.put(f"key{number:05}", f"value {number}"))


@contextmanager
def writing(clerk, space="elsewhere"):
    """Write three keys at once, again and again; tells how often."""
    is_done, written = threading.Event(), 0

    def write():
        nonlocal written
        while not is_done.is_set():
            value = str(written + 1)
            puts = [op.put("a", value), op.put("z", value), in_space(space, op.put("m", value))]
            clerk.txn(then=puts)
            written += 1

    writer = threading.Thread(target=write)
    writer.start()
    try:
        yield lambda: written
    finally:
        is_done.set()
        writer.join()


def run(verb: str, cluster: Cluster, directory: Path, *options: str) -> int:
    """The exit code of a command line."""
    selected = ["--config", str(cluster.config_file(1)), "--data", str(cluster.directory)]
    selected = [] if verb in {"inspect", "verify"} else selected
    return launcher.main(["backup", verb, str(directory / "backup"), *selected, *options])
