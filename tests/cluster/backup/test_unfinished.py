"""A cluster keeps its clients out until a restore has finished."""

import shutil
from typing import Any

import pytest

from kvorum import Clerk, ErrorCode, PermissionDenied, QuotaExceeded, Unavailable, op
from kvorum.backup.file import (
    BackupBlock,
    BackupError,
    BackupHeader,
    BackupReader,
    BackupWriter,
    Entry,
    ShardingSummary,
)
from kvorum.backup.restore import restore_backup, restore_target
from kvorum.cli.kvorum import main as launcher
from kvorum.gateways.readiness import readiness_problem
from kvorum.messages.health import NOT_REPORTED
from tests.cluster.backup.command import interrupt_restore, run
from tests.support.waiting import DEADLINE_S, until

ADVICE = "kvorum backup restore FILE"


def write_backup(directory, values, cluster_id="id"):
    """Write a backup with one block for each value."""
    directory.mkdir(exist_ok=True)
    with (directory / "backup").open("wb") as file:
        writer = BackupWriter(file, BackupHeader(cluster_id, "kvorum", 5, "2026"))
        for number, value in enumerate(values):
            writer.add(BackupBlock(b"", None, (Entry(b"%d" % number, value, 0),)))
        writer.finish()


@pytest.mark.slow
def test_an_unfinished_restore_is_visible_and_can_be_finished(make_cluster, tmp_path, capsys):
    cluster = make_cluster(1)
    with Clerk(cluster.endpoints(), timeout=DEADLINE_S) as clerk:
        clerk.create_space("orders", sharded=True)
        clerk.put("key", "saved")
        clerk.space("orders").put_many({"a/1": "saved", "b/1": "saved"})
        clerk.admin.enable_auth()
    assert run("create", cluster, tmp_path) == 0
    cluster.stop()
    shutil.rmtree(cluster.data(1))
    cluster.start()

    interrupt_restore(cluster, tmp_path, when=lambda keys: keys == 2)

    cluster.stop()
    cluster.start()
    with Clerk(cluster.endpoints(), timeout=DEADLINE_S) as clerk:
        requests: list[op.Request[Any]] = [
            op.put("a/1", "new"),
            op.get("a/1", consistency="stale"),
            op.count(),
            op.spaces(),
            op.grant(9),
            op.drop_space("orders"),
        ]
        for name in "", "orders":
            for request in requests:
                with pytest.raises(Unavailable, match=ADVICE):
                    clerk.space(name).call(request)
        status, *_ = clerk.admin.statuses().values()
        assert ADVICE in readiness_problem(status, NOT_REPORTED)
        assert not readiness_problem(status, NOT_REPORTED, excluded=["restore"])
        write_backup(tmp_path / "other", [b""])
        selected = "--config", str(cluster.config_file(1)), "--data", str(cluster.directory)
        for command in (
            ["status"],
            ["doctor"],
            ["backup", "run", str(tmp_path / "scheduled")],
            ["backup", "restore", str(tmp_path / "other/backup")],
            ["backup", "restore", str(tmp_path / "other/backup"), "--force"],
        ):
            assert launcher.main([*command, *selected]) == 1
            output = " ".join("".join(capsys.readouterr()).split())
            assert ADVICE in output
            assert "kvorum wipe" in output

        assert run("restore", cluster, tmp_path) == 0

        assert launcher.main(["status", *selected]) == 0
        with pytest.raises(PermissionDenied):
            clerk.get("key")


@pytest.mark.exhaustive
def test_a_repeated_restore_does_not_skip_a_rejected_block(make_cluster, tmp_path, capsys):
    cluster = make_cluster(1)
    write_backup(tmp_path, [b"", bytes(1_900_000), b"", b""])

    for _ in range(2):
        assert run("restore", cluster, tmp_path) == 1
        assert "limit" in capsys.readouterr().err


@pytest.mark.parametrize(
    "sharded",
    [pytest.param(False, marks=pytest.mark.slow), pytest.param(True, marks=pytest.mark.exhaustive)],
)
def test_an_overtaken_restore_undoes_no_write(make_cluster, tmp_path, monkeypatch, sharded):
    monkeypatch.setattr("kvorum.kv.clerk.op.pagination.PAGE_KEYS", 1)
    monkeypatch.setattr("kvorum.backup.steps.BLOCKS_IN_FLIGHT", 1)
    cluster = make_cluster(1)
    with Clerk(cluster.endpoints(), timeout=DEADLINE_S) as clerk:
        clerk.create_space("orders", sharded=sharded)
        orders = clerk.space("orders")
        orders.put_many({"a/1": "saved", "b/1": "saved"})
        assert run("create", cluster, tmp_path) == 0
        clerk.drop_space("orders")
        until(lambda: not clerk.spaces())

        def overtake(_keys: int) -> None:
            assert run("restore", cluster, tmp_path) == 0
            assert run("restore", cluster, tmp_path, "--force") == 0
            assert orders.delete("b/1")
            overtaken.append(True)

        overtaken: list[bool] = []
        with (tmp_path / "backup").open("rb") as file:
            backup = BackupReader(file)
            with (
                Clerk(restore_target(clerk.target, backup), timeout=DEADLINE_S) as suspended,
                pytest.raises(BackupError, match="another command has finished"),
            ):
                restore_backup(suspended, backup, overtake)

        assert overtaken == [True], "the second block was accepted"
        assert not orders.exists("b/1")


@pytest.mark.exhaustive
def test_a_restore_does_not_blame_the_storage_quota_for_an_exceeded_share(
    make_cluster, tmp_path, capsys, monkeypatch
):
    code = ErrorCode.SHARE_EXCEEDED

    def refuse(*_: object) -> None:
        raise QuotaExceeded(code.message, code=code)

    monkeypatch.setattr("kvorum.backup.restore._write", refuse)
    write_backup(tmp_path, [b"value"])

    assert run("restore", make_cluster(1), tmp_path) == 1

    error = capsys.readouterr().err
    assert "full share" in error and "storage.quota_bytes" not in error


@pytest.mark.exhaustive
def test_a_restore_resumes_once_the_quota_is_raised(make_cluster, tmp_path, capsys):
    cluster = make_cluster(1, quota_bytes=2_000_000)
    write_backup(tmp_path, [bytes(200_000)] * 30)
    for _ in range(2):
        assert run("restore", cluster, tmp_path) == 1
        assert "storage.quota_bytes" in capsys.readouterr().err
    cluster.stop()
    config = cluster.config_file(1)
    config.write_text(config.read_text().replace("2000000", "20000000"))
    cluster.start()

    assert run("restore", cluster, tmp_path) == 0

    with Clerk(cluster.endpoints(), timeout=DEADLINE_S) as clerk:
        assert clerk.count() == 30
        assert not clerk.admin.alarms()


@pytest.mark.exhaustive
def test_a_lease_may_be_shorter_than_the_restore(make_cluster, tmp_path):
    cluster = make_cluster(1)
    entries = Entry(b"a/1", b"", ttl_ms=1, lease=7), Entry(b"a/2", b"", ttl_ms=0)
    with (tmp_path / "backup").open("wb") as file:
        writer = BackupWriter(file, BackupHeader("id", "kvorum", 5, "2026"))
        writer.add(BackupBlock(b"", None, entries))
        writer.add(BackupBlock(b"orders", (100, 100), ()))
        writer.add(BackupBlock(b"orders", None, entries))
        writer.finish({b"orders": ShardingSummary(b"/", replicas=1, splittable=True)})

    assert run("restore", cluster, tmp_path) == 0

    with Clerk(cluster.endpoints(), timeout=DEADLINE_S) as clerk:
        until(lambda: clerk.count() == clerk.space("orders").count() == 1)
