"""A restore never widens access unnoticed."""

import json

import pytest

from kvorum import Clerk, PermissionDenied, Unavailable
from kvorum.cli.kvorum.main import main
from kvorum.cli.kvorum.restored_users import OLD_LOGINS
from kvorum.client import Target
from kvorum.messages.access import USERS
from kvorum.net.keys import KeySource
from tests.cluster.backup.command import interrupt, run
from tests.support.waiting import DEADLINE_S

pytestmark = pytest.mark.slow


def operator_of(cluster):
    target = Target(cluster.endpoints(), KeySource(cluster.key).operator())
    return Clerk(target, timeout=DEADLINE_S)


def selection_of(cluster):
    return ["--config", str(cluster.config_file(1)), "--data", str(cluster.directory)]


def roles_by_user(clerk):
    return {user.name: user.roles for user in clerk.admin.users()}


@pytest.fixture
def secured(make_cluster, tmp_path):
    """Return a cluster with authentication, after taking a backup of it."""
    cluster = make_cluster(1, module="tests.cluster.harness.ordinary_node")
    assert main(["bootstrap", *selection_of(cluster)]) == 0
    with operator_of(cluster) as operator:
        operator.put("key", "saved")
        operator.admin.grant_permission("root", "admin")
        operator.admin.grant_permission("staff", "read", "pages/")
        operator.admin.add_user("root", "sesame", roles=["root"])
        operator.admin.add_user("ann", "secret", roles=["staff"])
        operator.admin.enable_auth()
    assert run("create", cluster, tmp_path) == 0
    return cluster


def test_a_backup_without_users_names_those_of_the_new_cluster(make_cluster, tmp_path, capsys):
    cluster = make_cluster(1, module="tests.cluster.harness.ordinary_node")
    assert main(["bootstrap", *selection_of(cluster)]) == 0
    assert run("create", cluster, tmp_path) == 0
    cluster.kill()
    cluster.remove_data()
    cluster.start()
    command = ["bootstrap", "--from", str(tmp_path / "backup"), *selection_of(cluster)]
    interrupt(command, before="kvorum.backup.restore._close")
    with operator_of(cluster) as operator:
        operator.admin.add_user("helper", "secret")

    assert main(command) == 0

    warnings = capsys.readouterr().err
    assert "keys and roles: helper." in warnings
    assert OLD_LOGINS not in warnings


def test_a_restore_with_the_cluster_key_enables_authentication_first(secured, tmp_path, capsys):
    secured.kill()
    secured.remove_data()
    secured.start()
    backup = str(tmp_path / "backup")
    command = ["bootstrap", "--from", backup, *selection_of(secured)]
    with (
        Clerk(secured.endpoints(), timeout=DEADLINE_S) as anonymous,
        operator_of(secured) as operator,
    ):
        interrupt(command, before="kvorum.backup.restore._close")
        with pytest.raises(PermissionDenied):
            anonymous.admin.add_user("eve", "intruder")
        operator.admin.add_user("helper", "secret")
        assert not operator.admin.is_auth_enabled()

        interrupt(command, before="kvorum.backup.restore._write")
        assert operator.admin.is_auth_enabled()
        for login in [], ["--user", "root:sesame"]:
            capsys.readouterr()
            assert main(["backup", "restore", backup, "--endpoints", *secured.endpoints(), *login])
            assert "resume it on a host that has cluster.key" in capsys.readouterr().err

        assert main(command) == 0
        warnings = capsys.readouterr().err
        assert "keys and roles: helper." in warnings
        assert warnings.endswith(f"{OLD_LOGINS}\n")
        assert roles_by_user(operator) == {"ann": ["staff"], "helper": [], "root": ["root"]}


@pytest.mark.usefixtures("secured")
@pytest.mark.parametrize("login", [[], ["--user", "root:sesame"]], ids=["anonymous", "user"])
def test_another_restore_enables_authentication_last(make_cluster, tmp_path, capsys, login):
    new = make_cluster(1)
    backup = str(tmp_path / "backup")
    command = ["backup", "restore", backup, "--endpoints", *new.endpoints(), "--json", *login]
    with operator_of(new) as operator:
        operator.admin.grant_permission("staff", "read", "")
        for step in "restore._write", "steps.finish":
            interrupt(command, before=f"kvorum.backup.{step}")
            assert not operator.admin.is_auth_enabled()
        with (
            Clerk(new.endpoints(), login=("ann", "secret"), timeout=DEADLINE_S) as ann,
            pytest.raises(Unavailable, match="has not finished"),
        ):
            ann.admin.grant_role("ann", "root")
        capsys.readouterr()

        assert main(command) == 0

        output = capsys.readouterr()
        assert "user ann does not get the role staff" in output.err
        assert output.err.endswith(f"{OLD_LOGINS}\n"), "an earlier attempt has added the users"
        assert json.loads(output.out)["withheld_roles"] == {"ann": ["staff"]}
        assert roles_by_user(operator) == {"ann": [], "root": ["root"]}
        assert operator.admin.is_auth_enabled()


def test_a_forced_restore_only_adds_users_and_names_them(secured, tmp_path, capsys):
    with operator_of(secured) as operator:
        operator.admin.disable_auth()
        assert run("restore", secured, tmp_path) == 1
        assert not operator.admin.is_auth_enabled(), "a refused restore changed the cluster"
        operator.admin.set_password("root", "changed")
        operator.admin.revoke_permission("staff", "read", "pages/")
        operator.admin.delete_user("ann")
        (root,) = operator.admin.users()
        capsys.readouterr()

        assert run("restore", secured, tmp_path, "--force", "--json") == 0

        output = capsys.readouterr()
        assert "adding the users that the cluster lacks: ann\n" in output.err
        assert output.err.endswith(f"{OLD_LOGINS}\n")
        assert json.loads(output.out)["added_users"] == ["ann"]
        assert root in operator.admin.users()
        assert roles_by_user(operator)["ann"] == ["staff"]
        assert not operator.admin.roles()["staff"]

        assert run("restore", secured, tmp_path, "--force") == 0
        assert OLD_LOGINS not in capsys.readouterr().err


def test_a_backup_without_the_users_is_announced(secured, make_cluster, tmp_path, capsys):
    new = make_cluster(1)
    without = "--without", USERS.decode()
    warning = "will not enable authentication"
    for command, cluster, directory, options in (
        ("run", secured, tmp_path / "scheduled", without),
        ("create", secured, tmp_path, without),
        ("restore", new, tmp_path, ()),
        ("restore", new, tmp_path, ("--force",)),
    ):
        assert warning not in capsys.readouterr().err
        assert run(command, cluster, directory, *options) == 0
        assert warning in capsys.readouterr().err
