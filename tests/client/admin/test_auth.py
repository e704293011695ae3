"""Authentication, from enabling it to revoking a key."""

import json
import os
import pty
import re
import subprocess
import sys
from io import StringIO

import pytest

from kvorum import Clerk, Cluster, PermissionDenied, op
from kvorum.cli.files import atomic_output
from kvorum.cli.kvorum import main as launcher
from kvorum.cluster.handle import LAUNCHER


def kvorum(cluster, *words: str, typed: tuple[str, ...] = ()) -> str:
    """Run a command on a terminal, type the given texts at its prompts, and return its output."""
    port = str(int(cluster.endpoints[0].rpartition(":")[2]) - 1)
    options = ["--data", str(cluster.directory), "--nodes", "1", "--base-port", port]
    command = [sys.executable, str(LAUNCHER), words[0], *options, *words[1:]]
    terminal, child_side = pty.openpty()  # a password is not read from a pipe
    with subprocess.Popen(
        command,
        stdin=child_side,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        start_new_session=True,
    ) as process:
        os.close(child_side)
        assert process.stderr is not None
        for text in typed:
            while process.stderr.read(1) not in (b":", b""):
                pass
            os.write(terminal, text.encode() + b"\n")
        output, errors = process.communicate(timeout=60)
    os.close(terminal)
    assert process.returncode == 0, errors
    return output.decode()


@pytest.mark.slow
def test_roles_and_keys_are_enforced_once_authentication_is_enabled(cluster, tmp_path):
    key, newer = tmp_path / "ann.key", tmp_path / "newer.key"
    with cluster.clerk() as anonymous:
        anonymous.put("users/7", "Ann")
        kvorum(cluster, "role", "grant-permission", "reader", "read", "--prefix", "users/")
        kvorum(cluster, "user", "add", "ann", "--role", "reader", "--key", str(key))
        kvorum(cluster, "user", "add", "bob", typed=("secret", "secret"))
        kvorum(cluster, "auth", "enable")
        with pytest.raises(PermissionDenied, match="authentication is enabled"):
            anonymous.get("users/7")

    assert key.stat().st_mode & 0o077 == 0
    with Clerk(cluster.endpoints, login=key) as ann:
        assert ann.get("users/7") == b"Ann"
        with pytest.raises(PermissionDenied, match="none of the user"):
            ann.put("users/7", "Eve")
        for request, subject in [
            (op.get("pay/1"), "key b'pay/1'"),
            (op.count(), "all keys"),
            (op.delete_range("a", "b"), "range [b'a', b'b')"),
            (op.txn(then=[op.get("users/7"), op.put("pay/1", "")]), "key b'pay/1'"),
        ]:
            with pytest.raises(PermissionDenied, match=re.escape(subject)):
                ann.call(request)
        kvorum(cluster, "user", "add-key", "ann", str(newer))
        fingerprint = kvorum(cluster, "user", "list").splitlines()[1].split()[2].split(",")[0]
        kvorum(cluster, "user", "revoke-key", "ann", fingerprint)
        with pytest.raises(PermissionDenied, match="key may have been revoked"):
            ann.get("users/7")
    with Clerk(cluster.endpoints, login=str(newer)) as ann:
        assert ann.get("users/7") == b"Ann"
    with Clerk(cluster.endpoints, login=("bob", "secret")) as bob, pytest.raises(PermissionDenied):
        bob.get("users/7")
    assert json.loads(kvorum(cluster, "auth", "disable", "--json")) == {
        "done": True,
        "message": "authentication is disabled",
        "enabled": False,
    }


def test_no_user_is_added_if_its_key_or_password_cannot_be_obtained(
    cluster, tmp_path, capsys, monkeypatch
):
    port = str(int(cluster.endpoints[0].rpartition(":")[2]) - 1)
    user = ["user", "--data", str(cluster.directory), "--nodes", "1", "--base-port", port]
    monkeypatch.setattr("sys.stdin", StringIO())

    assert launcher.main([*user, "add", "eve", "--key", str(tmp_path)]) == 2
    assert launcher.main([*user, "add", "eve"]) == 2

    assert launcher.main([*user, "list", "--json"]) == 0
    assert "eve" not in [entry["name"] for entry in json.loads(capsys.readouterr().out)["users"]]


def test_admin_access_cannot_be_limited_to_a_prefix(cluster):
    with cluster.clerk() as clerk, pytest.raises(ValueError, match="cannot be limited"):
        clerk.admin.grant_permission("shop", "admin", prefix="shop/")


def test_data_files_and_backups_are_private_to_their_owner(cluster, tmp_path):
    with atomic_output(tmp_path / "backup") as output:
        output.write(b"all keys")

    files = [tmp_path / "backup", *cluster.directory.rglob("data.mdb")]

    assert [file.stat().st_mode & 0o077 for file in files] == [0, 0, 0]


def test_the_repr_of_a_target_hides_the_password(cluster):
    with Clerk(cluster.endpoints, login=("bob", "sesame")) as bob:
        assert "sesame" not in repr(bob.target)


def test_listing_users_leaves_a_new_cluster_empty():
    """A backup can be restored only into an empty cluster."""
    with Cluster(1) as new, new.clerk() as clerk:
        users = clerk.admin
        assert (users.users(), users.roles(), users.is_auth_enabled()) == ([], {}, False)
        assert not clerk.spaces()
