"""A cluster that serves only its users, from the first `access limit` to a revoked key."""

import json
import os
import pty
import subprocess
import sys
from io import StringIO

import pytest

from kvorum import Clerk, Cluster, PermissionDenied
from kvorum.cli.files import atomic_output
from kvorum.cli.kvorum import main as launcher
from kvorum.cluster.testing import LAUNCHER


@pytest.fixture(scope="module")
def cluster():
    """One node is enough: what holds on one holds on all."""
    with Cluster(1) as made:
        yield made


def kvorum(cluster, *words: str, typed: tuple[str, ...] = ()) -> str:
    """What a command prints; each text is typed when it asks for one."""
    port = str(int(cluster.endpoints[0].rpartition(":")[2]) - 1)
    options = ["--data", str(cluster.directory), "--nodes", "1", "--base-port", port]
    command = [sys.executable, str(LAUNCHER), words[0], *options, *words[1:]]
    terminal, theirs = pty.openpty()  # a password is not read from a pipe
    with subprocess.Popen(
        command,
        stdin=theirs,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        start_new_session=True,
    ) as process:
        os.close(theirs)
        assert process.stderr is not None
        for text in typed:
            while process.stderr.read(1) not in (b":", b""):
                pass
            os.write(terminal, text.encode() + b"\n")
        output, errors = process.communicate(timeout=60)
    os.close(terminal)
    assert process.returncode == 0, errors
    return output.decode()


def test_only_users_are_served_once_access_is_auth_enabled(cluster, tmp_path):
    """A role is given, a key is changed without a pause, and nobody locks the operator out."""
    key, newer = tmp_path / "ann.key", tmp_path / "newer.key"
    with cluster.clerk() as anybody:
        anybody.put("users/7", "Ann")
        kvorum(cluster, "role", "grant-permission", "reader", "read", "--prefix", "users/")
        kvorum(cluster, "user", "add", "ann", "--role", "reader", "--key", str(key))
        kvorum(cluster, "user", "add", "bob", typed=("secret", "secret"))
        kvorum(cluster, "auth", "enable")
        with pytest.raises(PermissionDenied, match="serves only users"):
            anybody.get("users/7")

    assert key.stat().st_mode & 0o077 == 0
    with Clerk(cluster.endpoints, login=key) as ann:
        assert ann.get("users/7") == b"Ann"
        with pytest.raises(PermissionDenied, match="no role"):
            ann.put("users/7", "Eve")
        kvorum(cluster, "user", "add-key", "ann", str(newer))
        fingerprint = kvorum(cluster, "user", "list").splitlines()[1].split()[2].split(",")[0]
        kvorum(cluster, "user", "revoke-key", "ann", fingerprint)
        with pytest.raises(PermissionDenied, match="not its password"):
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


def test_no_user_is_added_whose_secret_nobody_has(cluster, tmp_path, capsys, monkeypatch):
    """The file for its key cannot be written, or the input ends before a password."""
    port = str(int(cluster.endpoints[0].rpartition(":")[2]) - 1)
    user = ["user", "--data", str(cluster.directory), "--nodes", "1", "--base-port", port]
    monkeypatch.setattr("sys.stdin", StringIO())

    assert launcher.main([*user, "add", "eve", "--key", str(tmp_path)]) == 2
    assert launcher.main([*user, "add", "eve"]) == 2

    assert launcher.main([*user, "list", "--json"]) == 0
    assert "eve" not in [found["name"] for found in json.loads(capsys.readouterr().out)["users"]]


def test_there_is_no_administrator_of_a_prefix(cluster):
    """It would administrate everything."""
    with cluster.clerk() as clerk, pytest.raises(ValueError, match="everything"):
        clerk.admin.grant_permission("shop", "admin", prefix="shop/")


def test_other_users_of_the_machine_read_no_values(cluster, tmp_path):
    """Neither in a data directory that they may enter, nor in a backup."""
    with atomic_output(tmp_path / "backup") as output:
        output.write(b"all keys")

    files = [tmp_path / "backup", *cluster.directory.rglob("data.mdb")]

    assert [file.stat().st_mode & 0o077 for file in files] == [0, 0, 0]


def test_a_printed_target_shows_no_password(cluster):
    """Programs log what they connect to."""
    with Clerk(cluster.endpoints, login=("bob", "sesame")) as bob:
        assert "sesame" not in repr(bob.target)


def test_to_look_at_the_users_leaves_a_new_cluster_empty():
    """A backup is restored only into an empty one."""
    with Cluster(1) as new, new.clerk() as clerk:
        users = clerk.admin
        assert (users.users(), users.roles(), users.is_auth_enabled()) == ([], {}, False)
        assert not clerk.spaces()
