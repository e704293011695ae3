"""Conventions that hold across the `clerk` command: help, completion, environment and passwords."""

import getpass
import json
import shlex
from itertools import takewhile

import click
import pytest

from kvorum import Clerk, OutcomeUnknown
from kvorum.cli.clerk.main import main, root
from kvorum.cli.commands import Command
from kvorum.cli.output import ExitCode
from kvorum.messages.meta import CORRUPT, NOSPACE
from tests.cli.command_tree import leaf_commands


@pytest.fixture
def bob(clerk):
    """Enable authentication, with one user: bob, whose password is sesame."""
    clerk.admin.grant_permission("root", "admin")
    clerk.admin.add_user("bob", "sesame", roles=["root"])
    with clerk.as_user(("bob", "sesame")) as bob:
        bob.admin.enable_auth()
        yield
        bob.admin.disable_auth()
    clerk.admin.delete_user("bob")
    clerk.admin.delete_role("root")


@pytest.mark.parametrize("words", list(leaf_commands(root)), ids=" ".join)
def test_help_has_json_exit_codes_and_valid_examples(words, capsys):
    assert main([*words, "--help"]) == 0
    options, _, rest = capsys.readouterr().out.partition("Examples:")
    assert "--json" in options
    assert "130" in rest.partition("Exit codes:")[2]

    command: click.Command = root
    for word in words:
        assert isinstance(command, click.Group)
        command = command.commands[word]
    assert isinstance(command, Command)
    name = shlex.join(("clerk", *words))
    assert name in command.examples[0]
    for example in command.examples:
        if name in example and "$(" not in example:
            arguments = shlex.split(example.partition(name)[2])
            command.make_context(
                name, list(takewhile(lambda word: word[0] not in "<>|&", arguments))
            )


@pytest.mark.parametrize("shell", ["bash", "zsh", "fish"])
def test_completion_script_is_available(shell, capsys):
    assert main(["completion", shell]) == 0
    assert "_CLERK_COMPLETE" in capsys.readouterr().out


@pytest.mark.parametrize(
    ("typed", "expected"),
    [
        ("clerk lease ti", "plain,timetolive"),
        ("clerk get --from", "plain,--from-key"),
        ("clerk --json --endp", "plain,--endpoints"),
        ("clerk --config c", "file,c"),
        ("clerk get a --consistency = st", "plain,stale"),
    ],
)
def test_commands_and_options_are_completed(typed, expected, monkeypatch, capfd):
    monkeypatch.setenv("_CLERK_COMPLETE", "bash_complete")
    monkeypatch.setenv("COMP_WORDS", typed)
    monkeypatch.setenv("COMP_CWORD", str(typed.count(" ")))
    assert main([]) == 0
    assert capfd.readouterr().out.split() == [expected]


def test_zsh_keeps_the_option_when_it_completes_a_value_after_an_equals_sign(monkeypatch, capfd):
    monkeypatch.setenv("_CLERK_COMPLETE", "zsh_complete")
    monkeypatch.setenv("COMP_WORDS", "clerk get a --consistency=st")
    monkeypatch.setenv("COMP_CWORD", "3")
    assert main([]) == 0
    assert capfd.readouterr().out.split() == ["plain", "--consistency=stale", "_"]


@pytest.mark.parametrize(
    ("guess", "suggestion"), [("set", "clerk put"), ("member list", "kvorum member")]
)
def test_a_command_of_another_tool_gets_a_suggestion(guess, suggestion, capsys):
    assert main(guess.split()) == ExitCode.INVALID
    assert f"Did you mean '{suggestion}'?" in capsys.readouterr().err


def test_write_out_json_is_the_same_as_json(private_run):
    assert private_run("-w", "json", "get", "none") == private_run("get", "none", "--json")
    assert json.loads(private_run("put", "", "v", "--write-out=json")[1])["done"] is False


def test_unknown_outcome_exits_with_3(run, monkeypatch):
    def time_out(*_: object) -> None:
        raise OutcomeUnknown("timed out")

    monkeypatch.setattr(Clerk, "call", time_out)
    assert run("put", "k", "v") == (ExitCode.UNKNOWN, b"", b"clerk: timed out\n")


def test_endpoints_variable_can_be_a_url_with_a_space(cluster, clerk, monkeypatch):
    clerk.create_space("from-url")
    monkeypatch.setenv("KVORUM_ENDPOINTS", f"kvorum://{cluster.endpoints[0]}/from-url")
    assert main(["put", "k", "v", "--timeout", "30"]) == ExitCode.OK
    assert clerk.space("from-url").get("k") == b"v"
    clerk.drop_space("from-url")


@pytest.mark.slow
def test_config_is_selected_by_option_variable_or_stdin(tmp_path, stdin, monkeypatch, capsys):
    def contacted(*options: str) -> str:
        main(["status", "--json", "--timeout", "0.05", *options])
        return str(json.loads(capsys.readouterr().out)["nodes"][0]["client"])

    config = "nodes: [{name: a, id: 1, host: 127.0.0.1, client_port: 1, peer_port: 2}]"
    monkeypatch.chdir(tmp_path)
    (tmp_path / "config.yaml").write_text("database: {url: postgres://db}")
    (tmp_path / "shop.yaml").write_text(config)
    monkeypatch.setattr("kvorum.config.settings.BASE_PORT", 3)
    assert contacted() == "127.0.0.1:4"  # the unrelated config.yaml is ignored
    monkeypatch.setenv("KVORUM_CONFIG", "shop.yaml")
    assert contacted() == "127.0.0.1:1"
    monkeypatch.setenv("KVORUM_ENDPOINTS", "127.0.0.1:3")
    assert contacted() == "127.0.0.1:3"
    stdin(config.encode())
    assert contacted("--config", "-") == "127.0.0.1:1"


def test_mistyped_data_directory_is_rejected(tmp_path, monkeypatch, capsys):
    monkeypatch.setenv("KVORUM_DATA", str(tmp_path / "typo"))
    assert main(["get", "k"]) == ExitCode.INVALID
    assert "no cluster.key" in capsys.readouterr().err


@pytest.mark.usefixtures("bob")
def test_password_in_the_user_option_is_never_printed(run, stdin, monkeypatch):
    stdin(b"put pw-a 1\nget pw-a --user bob:sesame\n")
    monkeypatch.setattr("sys.stdin.isatty", lambda: True)
    code, output, errors = run("--user", "bob:sesame", "repl")
    assert (code, b"clerk> ok\n" in output) == (ExitCode.OK, True)
    assert b"--user cannot be used in a REPL" in errors
    assert b"sesame" not in output + errors


@pytest.mark.usefixtures("bob")
def test_password_comes_from_stdin_or_the_environment(run, stdin, monkeypatch):
    monkeypatch.setenv("KVORUM_USER", "bob")
    monkeypatch.setenv("KVORUM_PASSWORD", "not sesame")
    code, output, errors = run("put", "pw-b", "1")
    assert (code, b"sesame" in output + errors) == (ExitCode.FAILED, False)

    stdin(b"sesame\nthe value")
    assert run("put", "pw-b", "-", "--password-stdin")[0] == ExitCode.OK

    monkeypatch.setenv("KVORUM_PASSWORD", "sesame")
    assert run("get", "pw-b")[1] == b"the value"


@pytest.mark.usefixtures("bob")
def test_password_option_works_as_in_etcdctl(run, cluster):
    assert run("--user", "bob", "--password", "sesame", "put", "pw-c", "1")[0] == ExitCode.OK
    url = f"kvorum://bob@{cluster.endpoints[0]}"
    assert run("get", "pw-c", "--endpoints", url, "--password=sesame")[1] == b"1"
    assert run("get", "pw-c", "--password=sesame")[2].endswith(b"pass --user NAME\n")
    assert run("endpoint", "health")[0] == ExitCode.OK  # needs no login


def test_missing_terminal_is_reported_instead_of_prompting(run, monkeypatch):
    monkeypatch.setattr("getpass.getpass", getpass.fallback_getpass)  # type: ignore[attr-defined]
    code, _, error = run("--user", "bob", "get", "k")
    assert (code, error.count(b"\n"), b"--password-stdin" in error) == (ExitCode.INVALID, 1, True)


def test_administrative_commands_reach_the_cluster(run, clerk):
    assert run("move-leader", "1")[0] == ExitCode.OK
    revision = clerk.put("compacted", "1")
    later = clerk.put("compacted", "2")
    assert run("compaction", str(later))[0] == ExitCode.OK
    assert run("get", "compacted", "--rev", str(revision))[0] == ExitCode.FAILED


@pytest.mark.usefixtures("bob")
def test_alarm_disarm_ends_every_alarm_and_needs_a_login(run, clerk):
    login = "--user", "bob:sesame"
    with clerk.as_user(("bob", "sesame")) as bob:
        bob.admin.set_alarm(NOSPACE, 1, active=True)
        bob.admin.set_alarm(CORRUPT, 2, active=True)

    assert run("alarm", "disarm")[0] == ExitCode.FAILED
    assert run("alarm", "disarm", *login)[1] == b"disarmed NOSPACE\ndisarmed CORRUPT\n"
    assert json.loads(run("alarm", "disarm", "--json", *login)[1]) == {"disarmed": []}
