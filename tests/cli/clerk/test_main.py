"""The output and exit codes of the `clerk` command, and its REPL."""

import json
import os
import pty
import select
import subprocess
import sys
from unittest.mock import ANY

import pytest

from kvorum import op
from kvorum.cli.clerk.main import main
from kvorum.cli.clerk.repl import GREETING, _completer
from kvorum.cli.output import ExitCode
from kvorum.messages.client import VALUE_BYTES_LIMIT
from kvorum.messages.meta import CORRUPT
from tests.support.waiting import DEADLINE_S


def test_values_are_printed_unchanged(run, stdin):
    assert run("put", "cli", "grün ") == (ExitCode.OK, b"", b"")
    stdin(b"\x00\xff\n")
    assert run("append", "cli", "-") == (ExitCode.OK, b"", b"")

    assert run("get", "cli") == (ExitCode.OK, "grün ".encode() + b"\x00\xff\n", b"")


def test_missing_key_has_its_own_exit_code(run):
    assert run("get", "cli-missing") == (
        ExitCode.NOT_FOUND,
        b"",
        b"clerk: key cli-missing does not exist\n",
    )
    run("put", "cli-empty", "")
    assert run("get", "cli-empty") == (ExitCode.OK, b"", b"")


def test_json_has_the_value_and_the_revision(private_run):
    revisions = []
    for command in ("put", "append"):
        code, output, _ = private_run("--json", command, "cli-json", "x")
        fields = json.loads(output)
        revisions.append(fields.pop("revision"))
        assert (code, fields) == (ExitCode.OK, {"key": "cli-json", "ok": True})
    assert revisions[1] == revisions[0] + 1 > 1
    _, output, _ = private_run("--json", "get", "cli-json")
    assert json.loads(output) == {"key": "cli-json", "value": "xx", "revision": revisions[1]}
    private_run("put", "cli-json", "\udcff")
    now = {"revision": revisions[1] + 1}
    _, output, _ = private_run("--json", "get", "cli-json")
    assert json.loads(output) == {"key": "cli-json", "value_base64": "/w=="} | now
    code, output, _ = private_run("get", "cli-json-missing", "--json")
    assert (code, json.loads(output)) == (
        ExitCode.NOT_FOUND,
        {"key": "cli-json-missing", "value": None} | now,
    )
    assert json.loads(private_run("count", "cli-json", "--json")[1]) == {"count": 1} | now


def test_range_can_be_sorted(run, stdin):
    for key in "213":
        run("put", f"cli-sort/{key}", f"v{key}")
    latest = b"cli-sort/3\tv3\ncli-sort/1\tv1\n"

    assert (
        run("scan", "cli-sort/", "--sort", "mod_revision", "--reverse", "--limit", "2")[1] == latest
    )
    assert run("get", "cli-sort/", "--prefix", "--sort-by", "create_revision", "--keys-only")[
        1
    ] == (b"cli-sort/2\ncli-sort/1\ncli-sort/3\n")
    stdin(b"\nscan cli-sort/ --sort mod_revision --reverse --limit 2\n")
    assert run("txn") == (ExitCode.OK, b"SUCCESS\n" + latest, b"")


def test_keys_can_be_arbitrary_bytes(run):
    assert run("put", "cli\udcff", "x") == (ExitCode.OK, b"", b"")
    _, output, _ = run("--json", "get", "cli\udcff")
    assert json.loads(output) == {"key_base64": "Y2xp/w==", "value": "x", "revision": ANY}


def test_range_is_printed_one_key_per_line(run):
    for number in (1, 2, 3):
        run("put", f"cli-range/{number}", f"v{number}")

    code, output, _ = run("scan", "cli-range/", "--limit", "2", "--reverse")
    assert (code, output) == (ExitCode.OK, b"cli-range/3\tv3\ncli-range/2\tv2\n")
    assert run("scan", "cli-range/", "--keys-only", "--limit", "1")[1] == b"cli-range/1\n"
    _, output, _ = run("--json", "scan", "--start", "cli-range/3", "--end", "cli-range/4")
    fields = json.loads(output)
    assert (fields["key"], fields["value"], fields["version"]) == ("cli-range/3", "v3", 1)
    assert fields["create_revision"] == fields["mod_revision"] > 1
    assert run("count", "cli-range/")[1] == b"3\n"
    assert run("delete-range", "cli-range/")[1] == b"3\n"
    assert run("count", "cli-range/") == (ExitCode.OK, b"0\n", b"")


def test_incr_prints_the_new_value(run):
    assert run("increment", "cli-number") == (ExitCode.OK, b"1\n", b"")
    assert run("increment", "cli-number", "5") == (ExitCode.OK, b"6\n", b"")
    assert run("incr", "cli-number", "-16") == (ExitCode.OK, b"-10\n", b"")
    assert run("incr", "--typo")[0] == ExitCode.INVALID
    run("put", "cli-number", "text")
    assert run("incr", "cli-number")[0] == ExitCode.FAILED


def test_rejected_write_has_a_message_and_an_exit_code(run):
    assert run("create", "cli-once", "a")[0] == ExitCode.OK
    taken = b"clerk: key cli-once already exists\n"
    assert run("create", "cli-once", "b") == (ExitCode.FAILED, b"", taken)
    other = b"clerk: key cli-once does not have the expected value\n"
    assert run("cas", "cli-once", "b", "c") == (ExitCode.FAILED, b"", other)
    assert run("cas", "cli-once", "a", "c")[0] == ExitCode.OK
    assert run("delete", "cli-once") == (ExitCode.OK, b"1\n", b"")
    assert run("delete", "cli-once") == (ExitCode.OK, b"0\n", b"")


def test_command_aliases_and_prefix_flag(run):
    before = json.loads(run("put", "cli-before", "", "--json")[1])["revision"]
    for number in (1, 2):
        assert run("put", f"cli-etcd/{number}", "1")[0] == ExitCode.OK
    assert run("incr", "cli-etcd/1")[1] == b"2\n"
    assert run("cas", "cli-etcd/2", "1", "3")[0] == ExitCode.OK
    assert run("compare-and-set", "cli-etcd/2", "3", "4")[0] == ExitCode.OK
    both = b"cli-etcd/1\t2\ncli-etcd/2\t4\n"
    assert run("get", "--prefix", "cli-etcd/")[1] == both
    assert run("get", "cli-etcd/", "--prefix", "--keys-only", "--limit", "1")[1] == b"cli-etcd/1\n"
    assert run("get", "cli-etcd/2", "--rev", str(before)) == (
        *(ExitCode.NOT_FOUND, b"", b"clerk: key cli-etcd/2 does not exist\n"),
    )
    assert run("del", "cli-etcd/1") == (ExitCode.OK, b"1\n", b"")
    assert run("del", "--prefix", "cli-etcd/")[1] == b"1\n"


def test_write_can_print_the_previous_value(run):
    assert run("put", "cli-prev", "a", "--previous") == (ExitCode.OK, b"", b"")
    assert run("put", "--prev-kv", "cli-prev", "7")[1] == b"a"
    _, output, _ = run("incr", "cli-prev", "--previous", "--json")
    fields = json.loads(output)
    assert (fields["ok"], fields["previous"]["value"], fields["previous"]["version"]) == (
        True,
        "7",
        2,
    )
    assert run("del", "cli-prev", "--previous")[1] == b"1\ncli-prev\t8\n"
    assert run("del", "cli-prev", "--previous") == (ExitCode.OK, b"0\n", b"")


def test_terminal_shows_a_scan_in_escaped_columns(run, clerk, monkeypatch):
    clerk.put("cli-wide/1", "x" * 100)
    clerk.put("cli-wide/long", "日本語" * 20)
    clerk.put("cli-wide/\udcff".encode(errors="surrogateescape"), "\x1b[31m\n")
    monkeypatch.setenv("COLUMNS", "40")
    monkeypatch.setattr("sys.stdout.isatty", lambda: True)
    assert run("scan", "cli-wide/")[1].decode().splitlines() == [
        "cli-wide/1     " + "x" * 24 + "…",
        "cli-wide/long  " + "日本語" * 4 + "…",
        r"cli-wide/\xff  \x1b[31m\n",
    ]
    assert len(json.loads(run("scan", "cli-wide/1", "--json")[1])["value"]) == 100


def test_oversized_value_is_rejected_without_reading_all_of_it(run, stdin):
    stdin(b"x" * (VALUE_BYTES_LIMIT + 2_000_000))
    code, _, error = run("put", "cli-endless", "-")
    assert code == ExitCode.FAILED
    assert b"the value is too large" in error
    assert len(sys.stdin.buffer.read()) > 1_000_000


def test_status_shows_every_node(run, cluster):
    code, output, _ = run("status")
    lines = output.decode().splitlines()
    assert (code, lines[0].split()[:3]) == (ExitCode.OK, ["NODE", "ROLE", "TERM"])
    assert [line.split()[0] for line in lines[1:]] == list(cluster.names)
    assert "leader" in output.decode()
    _, output, _ = run("--json", "status")
    fields = json.loads(output)
    assert list(fields) == ["cluster", "leader", "term", "nodes"]
    assert list(fields["nodes"][0]) == [
        *(
            "name",
            "id",
            "alive",
            "pid",
            "role",
            "term",
            "commit",
            "applied",
            "last",
            "reason",
            "client",
        )
    ]
    assert (fields["nodes"][0]["name"], fields["nodes"][0]["client"]) == (
        "node1",
        cluster.endpoints[0],
    )


def test_status_warns_of_an_alarm_outside_its_table(run, clerk):
    clerk.admin.set_alarm(CORRUPT, 1, active=True)
    try:
        code, output, errors = run("status")
    finally:
        clerk.admin.set_alarm(CORRUPT, 1, active=False)
    assert (code, len(output.splitlines())) == (ExitCode.OK, 2)
    assert b"the CORRUPT alarm is active" in errors
    assert run("status") == (ExitCode.OK, ANY, b"")


@pytest.mark.slow
def test_unreachable_cluster_exits_with_1(capfd):
    options = ["--endpoints", "127.0.0.1:1", "--timeout", "0.2"]
    assert main([*options, "put", "k", "v"]) == ExitCode.FAILED
    assert "tried 127.0.0.1:1" in capfd.readouterr().err
    assert main([*options, "status"]) == ExitCode.FAILED
    assert "unreachable" in capfd.readouterr().out
    assert main([*options, "status", "--json"]) == ExitCode.FAILED
    fields = json.loads(capfd.readouterr().out)
    assert (fields["leader"], fields["nodes"][0]["alive"]) == (None, False)


def test_invalid_arguments_exit_with_2(run, tmp_path):
    message = b"clerk: a key must not be empty\n"
    assert run("put", "", "v") == (ExitCode.INVALID, b"", message)
    assert main(["--config", str(tmp_path / "none.yaml"), "status"]) == ExitCode.INVALID
    for invalid in ("host:port", ""):
        assert main(["--endpoints", invalid, "status"]) == ExitCode.INVALID
    for timeout in ("0", "-1", "nan", "inf"):
        assert run("--timeout", timeout, "get", "k")[0] == ExitCode.INVALID
    code, _, error = run("grant")
    assert code == ExitCode.INVALID
    assert b"Did you mean 'clerk lease grant'?" in error


def test_piped_repl_continues_after_errors_and_exits_with_the_first(run, stdin):
    lines = b"""put 'a key' "a value"\nget 'a key'\nget\nget none\nput '' x\nput 'open\n\nquit\n!"""
    stdin(lines)
    code, output, errors = run("repl")

    assert (code, output) == (ExitCode.INVALID, b"ok\na value\n")
    assert errors.splitlines() == [
        b"clerk: Missing argument 'KEY'.",
        b"clerk: key none does not exist",
        b"clerk: a key must not be empty",
        b"clerk: No closing quotation",
    ]
    stdin(b"put repl 1\n")
    assert run("repl")[0] == ExitCode.OK


def test_repl_prompts_and_completes_on_a_terminal(cluster):
    command = [
        sys.executable,
        "-m",
        "kvorum.cli.clerk.main",
        "--endpoints",
        cluster.endpoints[0],
        "repl",
    ]
    pid, terminal = pty.fork()
    if pid == 0:
        os.environ["TERM"] = "dumb"
        os.execv(sys.executable, command)
    shown = bytearray()

    def wait_for(words: bytes) -> None:
        while words not in shown:
            assert select.select([terminal], [], [], DEADLINE_S)[0], f"no {words!r}: {shown!r}"
            shown.extend(os.read(terminal, 4096))
        del shown[: shown.index(words) + len(words)]

    wait_for(GREETING.encode())
    wait_for(b"clerk> ")
    os.write(terminal, b"pu\tonly-key 'red apple'\n")
    wait_for(b"ok\r\nclerk> ")
    os.write(terminal, b"get only-\t\n")
    wait_for(b"red apple\r\nclerk> ")
    os.write(terminal, b"\x04")
    wait_for(b"\r\n")
    assert os.waitpid(pid, 0)[1] == ExitCode.OK
    os.close(terminal)


def test_ctrl_c_cancels_a_line_at_the_prompt_but_ends_a_script(run, monkeypatch):
    inputs: list[str | BaseException]
    inputs = [KeyboardInterrupt(), "put repl-c 1", "get repl-c", EOFError(), KeyboardInterrupt()]

    def read(_prompt: str) -> str:
        line = inputs.pop(0)
        if isinstance(line, BaseException):
            raise line
        return line

    monkeypatch.setattr("builtins.input", read)
    monkeypatch.setattr("sys.stdin.isatty", lambda: True)
    assert run("repl") == (ExitCode.OK, f"{GREETING}\n\nok\n1\n\n".encode(), b"")
    monkeypatch.setattr("sys.stdin.isatty", lambda: False)
    assert run("repl") == (130, b"", b"")


def test_tab_completes_commands_and_keys(clerk):
    for key in ("tab-colour", "tab-count", "tab d"):
        clerk.put(key, "")
    complete = _completer(clerk, ["get", "put"], lambda: offset)
    offset = 0
    assert [complete("g", 0), complete("g", 1)] == ["get ", None]
    offset = 4
    assert [complete("tab-co", state) for state in range(3)] == ["tab-colour ", "tab-count ", None]
    assert complete("tab ", 0) == "'tab d' "


@pytest.mark.slow
def test_command_runs_as_a_module(cluster):
    command = [
        sys.executable,
        "-m",
        "kvorum.cli.clerk.main",
        "--endpoints",
        cluster.endpoints[0],
    ]
    process = subprocess.run([*command, "put", "m", "v"], capture_output=True, check=False)
    assert (process.returncode, process.stderr) == (ExitCode.OK, b"")
    process = subprocess.run([*command, "get", "m"], capture_output=True, check=False)
    assert (process.returncode, process.stdout) == (ExitCode.OK, b"v")


def test_empty_default_and_count_filters_take_effect(run):
    run("put", "cli-options/1", "")
    revision = json.loads(run("put", "cli-options/2", "", "--json")[1])["revision"]
    count = "get", "cli-options/", "--prefix", "--count-only"

    assert run("get", "cli-options/3", "--default", "") == (ExitCode.OK, b"", b"")
    assert run(*count, "--min-create-revision", str(revision))[1] == b"1\n"


def test_transaction_returns_more_than_one_page_of_keys(run, stdin, clerk):
    clerk.txn(then=[op.put(f"cli-cut/{number}", "") for number in range(1_001)])
    stdin(b"\nscan cli-cut/ \nscan cli-cut/ --limit 2\ndel cli-cut/ --prefix --prev-kv\n")

    whole, limited, deleted = json.loads(run("txn", "--json")[1])["results"]

    assert (len(whole["items"]), len(limited["items"])) == (1_001, 2)
    assert deleted["previous"] == whole["items"]
