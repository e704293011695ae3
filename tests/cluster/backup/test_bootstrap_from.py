"""`kvorum bootstrap --from` creates a cluster that nobody sees empty."""

import shutil
from functools import partial
from typing import Any

import pytest

import kvorum
from kvorum import Clerk, PermissionDenied, Unavailable, op
from kvorum.cli.kvorum.main import main
from kvorum.client import Target
from kvorum.cluster.files.data_directory import has_supervisor
from kvorum.net.keys import FILE, KeySource, read_key
from tests import ROOT
from tests.cluster.backup.command import interrupt, run
from tests.support.waiting import DEADLINE_S, until


def assert_closed(clerk: Clerk) -> None:
    requests: list[op.Request[Any]] = [
        op.get("a/1"),
        op.get("a/1", consistency="stale"),
        op.put("a/1", "new"),
        op.spaces(),
    ]
    for space in "", "orders":
        for request in requests:
            with pytest.raises(Unavailable, match="has not finished"):
                clerk.space(space).call(request)


@pytest.mark.parametrize(
    "initial_admin",
    [
        pytest.param(64 * "a", id="admin", marks=pytest.mark.slow),
        pytest.param(None, marks=pytest.mark.exhaustive),
    ],
)
def test_a_lost_cluster_comes_back_for_its_running_clients(make_cluster, tmp_path, initial_admin):
    module = "tests.cluster.harness.ordinary_node"
    cluster = make_cluster(2, module=module, initial_admin=initial_admin)
    selected = ["--config", str(cluster.config_file(1)), "--data", str(cluster.directory)]
    command = ["bootstrap", "--from", str(tmp_path / "backup"), *selected]
    assert main(["bootstrap", *selected]) == 0
    target = Target(cluster.endpoints(), KeySource(cluster.key).operator())
    with Clerk(target, timeout=DEADLINE_S) as operator:
        operator.create_space("orders", sharded=True)
        operator.admin.add_role("writer")
        operator.admin.grant_permission("writer", "write", "", space="orders")
        operator.admin.grant_permission("writer", "read", "", space="orders")
        operator.admin.add_user("app", "secret", roles=["writer"])
        operator.admin.enable_auth()
    connect = partial(Clerk, cluster.endpoints(), timeout=DEADLINE_S)
    with (
        connect(login=("app", "secret")) as old,
        connect(login=("app", "secret")) as new,
        connect() as anonymous,
    ):
        old.space("orders").put("a/1", "saved")
        assert run("create", cluster, tmp_path) == 0
        assert main(command) == 2
        cluster.kill()
        cluster.remove_data()
        cluster.start()

        for step in "restore._close", "steps.finish":
            interrupt(command, before=f"kvorum.backup.{step}")
            with pytest.raises(Unavailable, match="has not finished"):
                old.spaces()
            assert_closed(new)
            assert main(["backup", "run", str(tmp_path / "scheduled"), *selected]) == 1
        assert main(command) == 0

        assert new.space("orders").get("a/1") == b"saved"
        assert old.space("orders").delete("a/1")
        assert main(command) == 0
        assert not old.space("orders").exists("a/1")
        with pytest.raises(PermissionDenied):
            anonymous.get("a/1")


@pytest.mark.parametrize(
    "keeps_key",
    [pytest.param(True, marks=pytest.mark.slow), pytest.param(False, marks=pytest.mark.exhaustive)],
)
def test_an_embedded_node_is_closed_whoever_starts_it(tmp_path, keeps_key):
    old = tmp_path / "old"
    new = tmp_path / "new"
    backup = str(tmp_path / "backup")
    with kvorum.open(old, timeout=DEADLINE_S) as db:
        db.put("a/1", "saved")
        assert main(["backup", "create", backup, "--data", str(old)]) == 0
    if keeps_key:
        new.mkdir()
        shutil.copy(old / FILE, new)
    command = ["bootstrap", "--embedded", "--from", backup, "--data", str(new)]

    interrupt(command, before="kvorum.cluster.embedded.directory.create")

    with kvorum.open(new, timeout=DEADLINE_S) as db:
        assert_closed(db)
        assert main(command) == 0
        assert db.get("a/1") == b"saved"
    assert (read_key(new) == read_key(old)) == keeps_key
    until(lambda: not has_supervisor(old) and not has_supervisor(new))


def test_a_corrupt_backup_creates_nothing(tmp_path, capsys):
    data = bytearray((ROOT / "tests/formats/level1/application.backup").read_bytes())
    data[len(data) // 2] ^= 1
    backup = tmp_path / "backup"
    backup.write_bytes(data)

    assert main(["bootstrap", "--embedded", f"--from={backup}", f"--data={tmp_path}/new"]) == 1

    assert "is corrupt" in capsys.readouterr().err
    assert list(tmp_path.iterdir()) == [backup]
