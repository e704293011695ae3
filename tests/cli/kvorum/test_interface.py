"""Conventions that hold across the `kvorum` command: help, completion and the environment."""

import json
import shlex
import subprocess
import sys
from collections.abc import Iterator
from io import StringIO

import pytest

from kvorum import Clerk, Cluster
from kvorum.cli.kvorum import selection
from kvorum.cli.kvorum.main import main, root
from tests.cli.command_tree import leaf_commands


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with Cluster(1) as running:
        yield running


@pytest.fixture
def remote(cluster: Cluster, monkeypatch, tmp_path) -> Cluster:
    """A real cluster that commands can find only through KVORUM_ENDPOINTS."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("KVORUM_ENDPOINTS", cluster.endpoints[0])
    return cluster


@pytest.mark.parametrize("words", list(leaf_commands(root)), ids=" ".join)
def test_help_has_an_example_json_and_exit_codes(words, capsys):
    assert main([*words, "--help"]) == 0
    options, _, rest = capsys.readouterr().out.partition("Examples:")
    examples, _, exit_codes = rest.partition("Exit codes:")
    assert "--json" in options
    assert shlex.join(("kvorum", *words)) in examples
    assert "130" in exit_codes


def test_unknown_command_gets_a_suggestion(capsys):
    assert main(["kill", "node1"]) == 2
    assert "Did you mean 'kvorum fault kill'?" in capsys.readouterr().err
    assert main(["members"]) == 2
    assert "Did you mean 'kvorum member'?" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("guess", "suggestion"),
    [
        ("start", "'kvorum up' or 'kvorum node start'"),
        ("stop", "'kvorum down' or 'kvorum node stop'"),
        ("get greeting", "'clerk get'"),
        ("put greeting hello", "'clerk put'"),
        ("del greeting", "'clerk del'"),
    ],
)
def test_a_newcomers_guess_gets_a_suggestion(guess, suggestion, capsys):
    assert main(guess.split()) == 2
    assert f"Did you mean {suggestion}?" in capsys.readouterr().err


@pytest.mark.parametrize("shell", ["bash", "zsh", "fish"])
def test_completion_script_is_available(shell, capsys):
    assert main(["completion", shell]) == 0
    assert "_KVORUM_COMPLETE" in capsys.readouterr().out


@pytest.mark.parametrize(
    ("typed", "expected"),
    [("kvorum member rep", ["replace"]), ("kvorum fault kill n", ["node1", "node2", "node3"])],
)
@pytest.mark.usefixtures("sandbox")
def test_commands_and_node_names_are_completed(typed, expected, monkeypatch, capfd):
    with monkeypatch.context() as patch:
        patch.setenv("_KVORUM_COMPLETE", "bash_complete")
        patch.setenv("COMP_WORDS", typed)
        patch.setenv("COMP_CWORD", str(typed.count(" ")))
        assert main([]) == 0
    assert [line.partition(",")[2] for line in capfd.readouterr().out.split()] == expected


@pytest.mark.slow
def test_config_and_data_can_come_from_the_environment(sandbox, tmp_path, monkeypatch, capsys):
    (tmp_path / "shop.yaml").write_text("cluster: shop")
    monkeypatch.setenv("KVORUM_CONFIG", str(tmp_path / "shop.yaml"))
    monkeypatch.setenv("KVORUM_DATA", str(sandbox.data))
    assert main(["up", "-d", "--nodes", "1", "--base-port", str(sandbox.base_port)]) == 0
    capsys.readouterr()
    assert main(["status", "--json"]) == 0
    assert json.loads(capsys.readouterr().out)["cluster"] == "shop"


@pytest.mark.slow
def test_config_of_another_program_is_ignored(sandbox, tmp_path, capsys):
    (tmp_path / "config.yaml").write_text("database: {url: postgres://db}")
    assert sandbox.up() == 0
    assert "ignoring config.yaml" in capsys.readouterr().err
    assert sandbox.run("status") == 0


def test_etcd_gateway_without_its_extra_is_one_sentence(sandbox, monkeypatch, capsys):
    monkeypatch.setattr(selection, "find_spec", lambda name: name != "ngh2")
    expected = "kvorum: the etcd gateway is not installed: run `pip install 'kvorum[etcd]'`\n"
    for words in (("up", "--etcd"), ("node", "run", "node1", "--etcd"), ("etcd", "gateway")):
        assert sandbox.run(*words) == 2
        assert capsys.readouterr().err == expected


@pytest.mark.slow
def test_node_imports_no_client_terminal_ui_or_etcd_extra():
    imports = "kvorum.cli.kvorum.main, kvorum.cli.kvorum.node, kvorum.actors.node.wiring"
    program = f"import sys, {imports}; print(*sys.modules)"
    modules = subprocess.check_output([sys.executable, "-c", program], text=True).split()
    assert not {"rich", "ngh2", "cryptography", "google.protobuf", "h11"} & set(modules)
    assert not {"kvorum.client", "asyncio"} & set(modules)


def test_status_and_member_list_work_with_only_endpoints(remote, capsys):
    assert main(["status", "--json"]) == 0
    assert json.loads(capsys.readouterr().out)["leader"] == "node1"
    assert main(["member", "list", "--json"]) == 0
    (member,) = json.loads(capsys.readouterr().out)["members"]
    assert (member["role"], member["client"]) == ("leader", remote.endpoints[0])


@pytest.mark.usefixtures("remote")
def test_member_change_does_not_fall_back_to_the_local_cluster(capsys):
    assert main(["member", "remove", "node1"]) == 2
    assert "KVORUM_ENDPOINTS" in capsys.readouterr().err


@pytest.mark.usefixtures("remote")
def test_granting_an_unknown_role_is_an_error(tmp_path, capsys):
    assert main(["user", "add", "eve", "--role", "raeder", "--key", "eve.key"]) == 2
    assert not (tmp_path / "eve.key").exists()
    assert main(["user", "add", "eve", "--key", "-"]) == 0
    assert json.loads(capsys.readouterr().out)["user"] == "eve"
    assert main(["user", "grant-role", "eve", "raeder"]) == 2
    assert "unknown role raeder" in capsys.readouterr().err


def test_passwords_come_from_stdin_or_the_environment_and_are_never_printed(
    remote, monkeypatch, capsys
):
    monkeypatch.setattr("sys.stdin", StringIO("sesame1\nsesame2\n"))
    assert main(["role", "grant-permission", "root", "admin"]) == 0
    assert main(["user", "add", "ann", "--role", "root"]) == 0
    monkeypatch.setenv("KVORUM_USER", "ann")
    monkeypatch.setenv("KVORUM_PASSWORD", "sesame1")
    monkeypatch.setenv("KVORUM_NEW_PASSWORD", "sesame2")
    assert main(["user", "passwd", "ann"]) == 0
    assert main(["auth", "enable", "--password-stdin"]) == 0
    try:
        assert main(["user", "list"]) == 1  # KVORUM_PASSWORD is outdated
        with Clerk(remote.endpoints, login=("ann", "sesame2")) as clerk:
            clerk.put("a", "1")
    finally:
        assert main(["auth", "disable", "--user", "ann:sesame2"]) == 0
    assert "sesame" not in "".join(capsys.readouterr())


def test_errors_hide_the_password_of_a_misplaced_url(capsys):
    url = "kvorum://ann:sesame@host:1"
    assert main(["status", url, "--json"]) == main(["status", "--config", url]) == 2
    output = "".join(capsys.readouterr())
    assert "sesame" not in output and output.count("ann:***@host") == 3


def test_user_add_accepts_a_password_after_a_colon(remote, capsys):
    assert main(["user", "add", "bob:sesame"]) == 0
    assert capsys.readouterr().out == "added user bob\n"
    with Clerk(remote.endpoints, login=("bob", "sesame"), timeout=30) as clerk:
        clerk.spaces()
