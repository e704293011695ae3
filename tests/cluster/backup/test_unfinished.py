"""A cluster keeps its clients out until a restore has finished."""

import shutil
from typing import Any

import pytest

from kvorum import Clerk, PermissionDenied, Unavailable, op
from kvorum.backup.file import BackupBlock, BackupHeader, BackupWriter, Entry
from kvorum.cli.kvorum import main as launcher
from kvorum.gateways.readiness import readiness_problem
from kvorum.messages.health import (
    NOT_REPORTED,
)
from tests.cluster.backup.command import interrupt_restore, run
from tests.waiting import DEADLINE_S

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
