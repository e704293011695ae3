"""`kvorum backup run`, and the record of backups in the cluster."""

import json
import resource
import subprocess
import sys

import pytest

from kvorum import Clerk, PermissionDenied
from kvorum.backup.file import BackupError
from kvorum.cli.kvorum import main as launcher
from kvorum.cluster.handle import LAUNCHER
from kvorum.kv.clerk.op.admin import backup_list, backup_record, record_backup, remember_backup
from kvorum.messages.backup_list import times_by_id
from tests.cluster.backup.command import run
from tests.support.needs import needs_prlimit
from tests.support.waiting import DEADLINE_S, until

pytestmark = pytest.mark.exhaustive


def selected(cluster):
    return ["--config", str(cluster.config_file(1)), "--data", str(cluster.directory)]


@pytest.mark.slow
def test_a_backup_is_recorded_invisibly_and_the_record_is_not_restored(make_cluster, tmp_path):
    old, new = make_cluster(1), make_cluster(1)
    with (
        Clerk(old.endpoints(), timeout=DEADLINE_S) as clerk,
        Clerk(new.endpoints(), timeout=DEADLINE_S) as restored,
    ):
        revision = clerk.put("a", "1")
        assert restored.count() == 0
        assert run("create", new, tmp_path) == run("create", old, tmp_path) == 0
        own = restored.call(backup_record()).backup_time_ms
        assert run("create", old, tmp_path) == 0
        assert (clerk.count(), clerk.spaces(), clerk.revision) == (1, [], revision)
        old.stop()
        old.start()
        assert clerk.call(backup_record()).backup_time_ms > own > 0

        assert run("restore", new, tmp_path) == 0

        assert restored.call(backup_record()).backup_time_ms == own


@pytest.mark.slow
def test_only_a_full_restore_hands_on_the_list_of_backups(make_cluster, tmp_path):
    old, new, other = make_cluster(1), make_cluster(1), make_cluster(1)

    def remembered(cluster):
        with Clerk(cluster.endpoints(), timeout=DEADLINE_S) as clerk:
            return list(times_by_id(clerk.call(backup_list())))

    with Clerk(other.endpoints(), timeout=DEADLINE_S) as clerk:
        clerk.put("own", "1")
    assert run("create", other, tmp_path) == 0
    own = remembered(other)
    with Clerk(old.endpoints(), timeout=DEADLINE_S) as clerk:
        clerk.put("a", "1")
    assert run("create", old, tmp_path) == run("create", old, tmp_path) == 0
    old.stop()
    old.start()

    assert run("restore", new, tmp_path) == 0
    assert run("restore", other, tmp_path, "--prefix", "a") == 0
    assert run("restore", other, tmp_path, "--force") == 0

    assert len(remembered(old)) == 2
    assert remembered(new) == remembered(old)
    assert remembered(other) == own


@pytest.mark.slow
def test_a_failed_backup_is_remembered_but_is_no_success(make_cluster, tmp_path, monkeypatch):
    def fail(*_: object):
        raise BackupError("the disk has failed")

    monkeypatch.setattr("kvorum.backup.create.Backup.write", fail)
    cluster = make_cluster(1)
    cluster.leader()

    assert run("run", cluster, tmp_path) == 1

    with Clerk(cluster.endpoints(), timeout=DEADLINE_S) as clerk:
        assert len(times_by_id(clerk.call(backup_list()))) == 1
        assert clerk.call(backup_record()).backup_time_ms == 0


@pytest.mark.slow
def test_only_scheduled_backups_go_on_if_an_excluded_space_is_missing(
    make_cluster, tmp_path, capsys
):
    cluster, location = make_cluster(1), tmp_path / "backups"
    cluster.leader()

    for command, code in ("run", 0), ("create", 1):
        words = ["backup", command, str(location), "--without", "queue", *selected(cluster)]
        assert launcher.main(words) == code
        assert "no such space: queue" in capsys.readouterr().err

    assert len(list(location.glob("*.kvorum"))) == 1


def test_a_reader_can_take_and_record_backups(make_cluster, tmp_path, capsys):
    cluster, keys = make_cluster(1), {name: str(tmp_path / name) for name in ("all", "some")}
    cluster.leader()
    for words in (
        ("role", "grant-permission", "all", "read"),
        ("role", "grant-permission", "some", "read", "--prefix", "a"),
        *(("user", "add", name, "--role", name, "--key", key) for name, key in keys.items()),
        ("auth", "enable"),
    ):
        assert launcher.main([*words, *selected(cluster)]) == 0
    command = ["backup", "run", str(tmp_path / "backups"), "--keep", "1", "--json"]
    capsys.readouterr()

    assert (
        launcher.main([*command, "--endpoints", *cluster.endpoints(), "--login", keys["all"]]) == 0
    )

    first = capsys.readouterr()
    assert "no users or roles" in first.err
    with Clerk(cluster.endpoints(), login=keys["some"], timeout=DEADLINE_S) as clerk:
        assert clerk.admin.counters(cluster.endpoints()[0], timeout=DEADLINE_S)["backup_time_s"]
        for request in record_backup(1), remember_backup(1, 1):
            with pytest.raises(PermissionDenied):
                clerk.call(request)
    assert launcher.main([*command, *selected(cluster)]) == 0
    second = capsys.readouterr()
    assert (json.loads(second.out)["deleted"], second.err) == ([json.loads(first.out)["file"]], "")

    new = make_cluster(1)  # enabling authentication must not lock out an anonymous restore
    new.leader()
    file = json.loads(second.out)["file"]
    assert launcher.main(["backup", "restore", file, "--endpoints", *new.endpoints()]) == 0
    user = Clerk(new.endpoints(), login=keys["some"], timeout=DEADLINE_S)
    with user, pytest.raises(PermissionDenied):
        user.get("b")


@needs_prlimit
def test_a_schedule_survives_a_full_disk_and_stops_on_sigterm(make_cluster, tmp_path):
    cluster, directory = make_cluster(1), tmp_path / "backups"
    cluster.leader()
    command = [sys.executable, str(LAUNCHER), "backup", "run", str(directory), *selected(cluster)]
    command += ["--keep", "1", "--every", "0.05s", "--json"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as process:
        assert process.stdout is not None
        results = map(json.loads, process.stdout)
        try:
            until(lambda: next(results)["done"], what="a backup")
            limits = resource.prlimit(process.pid, resource.RLIMIT_FSIZE)
            resource.prlimit(process.pid, resource.RLIMIT_FSIZE, (10, limits[1]))
            until(lambda: "cannot write" in next(results)["message"], what="a failure")
            (survivor,) = directory.glob("*.kvorum")
            assert launcher.main(["backup", "verify", str(survivor)]) == 0
            resource.prlimit(process.pid, resource.RLIMIT_FSIZE, limits)
            until(lambda: next(results)["done"], what="a retry")
            process.terminate()
            assert process.wait(DEADLINE_S) == 0
        finally:
            process.kill()
    assert {file.suffix for file in directory.iterdir()} == {".kvorum"}
    assert not survivor.exists()
