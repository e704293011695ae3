"""The command line `clerk`: what it prints, and its exit codes."""

import json
import os
import pty
import select
import shlex
import subprocess
import sys
from unittest.mock import ANY

import pytest

from kvorum import op
from kvorum.cli.clerk.help import EXAMPLES
from kvorum.cli.clerk.main import _parser, main
from kvorum.cli.clerk.output import DONE, MISSING, NOT_APPLIED, USAGE
from kvorum.cli.clerk.repl import GREETING, _completer
from tests import ROOT

DEADLINE_S = 20.0


def test_values_are_printed_unchanged(run, stdin):
    """Whether they came from the command line or the standard input."""
    assert run("put", "cli", "grün ") == (DONE, b"", b"")
    stdin(b"\x00\xff\n")
    assert run("append", "cli", "-") == (DONE, b"", b"")

    assert run("get", "cli") == (DONE, "grün ".encode() + b"\x00\xff\n", b"")


def test_a_missing_key_has_its_own_exit_code(run):
    """So that a script can distinguish it from an empty value."""
    assert run("get", "cli-missing") == (MISSING, b"", b"clerk: cli-missing has no value\n")
    run("put", "cli-empty", "")
    assert run("get", "cli-empty") == (DONE, b"", b"")


def test_json_has_the_value_or_the_revision(run):
    """Values that are not UTF-8 are in base64."""
    revisions = []
    for verb in ("put", "append"):
        code, told, _ = run("--json", verb, "cli-json", "x")
        found = json.loads(told)
        revisions.append(found.pop("revision"))
        assert (code, found) == (DONE, {"key": "cli-json", "ok": True})
    assert revisions[1] == revisions[0] + 1 > 1
    _, told, _ = run("--json", "get", "cli-json")
    assert json.loads(told) == {"key": "cli-json", "value": "xx", "revision": revisions[1]}
    run("put", "cli-json", "\udcff")
    now = {"revision": revisions[1] + 1}
    _, told, _ = run("--json", "get", "cli-json")
    assert json.loads(told) == {"key": "cli-json", "value_base64": "/w=="} | now
    code, told, _ = run("get", "cli-json-missing", "--json")
    assert (code, json.loads(told)) == (MISSING, {"key": "cli-json-missing", "value": None} | now)
    assert json.loads(run("count", "cli-json", "--json")[1]) == {"count": 1} | now


def test_a_range_may_be_sorted(run, stdin):
    """Also by `get --prefix`, as in etcdctl, and within a transaction."""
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
    assert run("txn") == (DONE, b"SUCCESS\n" + latest, b"")


def test_keys_may_be_any_bytes(run):
    """JSON has them in base64 if they are not UTF-8."""
    assert run("put", "cli\udcff", "x") == (DONE, b"", b"")
    _, told, _ = run("--json", "get", "cli\udcff")
    assert json.loads(told) == {"key_base64": "Y2xp/w==", "value": "x", "revision": ANY}


def test_a_range_is_printed_line_by_line(run):
    """As text, or as JSON with the revisions; only the keys, or only their number."""
    for number in (1, 2, 3):
        run("put", f"cli-range/{number}", f"v{number}")

    code, told, _ = run("scan", "cli-range/", "--limit", "2", "--reverse")
    assert (code, told) == (DONE, b"cli-range/3\tv3\ncli-range/2\tv2\n")
    assert run("scan", "cli-range/", "--keys-only", "--limit", "1")[1] == b"cli-range/1\n"
    _, told, _ = run("--json", "scan", "--start", "cli-range/3", "--end", "cli-range/4")
    found = json.loads(told)
    assert (found["key"], found["value"], found["version"]) == ("cli-range/3", "v3", 1)
    assert found["create_revision"] == found["mod_revision"] > 1
    assert run("count", "cli-range/")[1] == b"3\n"
    assert run("delete_range", "cli-range/")[1] == b"3\n"
    assert run("count", "cli-range/") == (DONE, b"0\n", b"")


def test_a_number_is_counted_up_and_down(run):
    """A shell wants to know the sum."""
    assert run("increment", "cli-number") == (DONE, b"1\n", b"")
    assert run("increment", "cli-number", "5") == (DONE, b"6\n", b"")


def test_a_change_that_was_not_made_has_a_sentence_and_a_code(run):
    """Else a script would take it for done."""
    assert run("create", "cli-once", "a")[0] == DONE
    taken = b"clerk: cli-once has a value already\n"
    assert run("create", "cli-once", "b") == (NOT_APPLIED, b"", taken)
    other = b"clerk: cli-once has another value\n"
    assert run("compare_and_set", "cli-once", "b", "c") == (NOT_APPLIED, b"", other)
    assert run("compare_and_set", "cli-once", "a", "c")[0] == DONE
    assert run("delete", "cli-once")[0] == DONE
    assert run("delete", "cli-once") == (MISSING, b"", b"clerk: cli-once has no value\n")


def test_users_of_etcdctl_find_their_verbs(run):
    """Short names, and --prefix before or after the key."""
    for number in (1, 2):
        assert run("put", f"cli-etcd/{number}", "1")[0] == DONE
    assert run("incr", "cli-etcd/1")[1] == b"2\n"
    assert run("cas", "cli-etcd/2", "1", "3")[0] == DONE
    assert run("compare-and-set", "cli-etcd/2", "3", "4")[0] == DONE
    both = b"cli-etcd/1\t2\ncli-etcd/2\t4\n"
    assert run("get", "--prefix", "cli-etcd/")[1] == both
    assert run("get", "cli-etcd/", "--prefix", "--keys-only", "--limit", "1")[1] == b"cli-etcd/1\n"
    assert run("get", "cli-etcd/2", "--rev", "1") == (
        *(MISSING, b"", b"clerk: cli-etcd/2 has no value\n"),
    )
    assert run("del", "cli-etcd/1") == (DONE, b"", b"")
    assert run("del", "--prefix", "cli-etcd/")[1] == b"1\n"


def test_a_write_tells_what_was_there_before(run):
    """--previous, or etcdctl's --prev-kv."""
    assert run("put", "cli-prev", "a", "--previous") == (DONE, b"", b"")
    assert run("put", "--prev-kv", "cli-prev", "7")[1] == b"a"
    _, told, _ = run("incr", "cli-prev", "--previous", "--json")
    found = json.loads(told)
    assert (found["ok"], found["previous"]["value"], found["previous"]["version"]) == (True, "7", 2)
    assert run("del", "cli-prev", "--previous")[1] == b"8"
    assert run("del", "cli-prev", "--previous")[::2] == (MISSING, b"clerk: cli-prev has no value\n")


def test_a_terminal_shows_a_scan_in_columns(run, clerk, monkeypatch):
    """Values are cut to its width, and control characters do nothing there."""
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


def test_the_examples_of_the_help_make_sense(capsys):
    """The parser takes each of them."""
    parser = _parser()
    for name in EXAMPLES:
        with pytest.raises(SystemExit):
            main([name, "--help"])
        assert "examples:\nclerk " in capsys.readouterr().out
        commands = [line for line in EXAMPLES[name] if "clerk " in line]
        for command in commands:
            words = shlex.split(command.partition("clerk ")[2])
            end = next((at for at, word in enumerate(words) if word[0] in "<|&"), None)
            assert parser.parse_args(words[:end]).run


def test_an_endless_value_is_refused(run, stdin):
    """The command stops reading when the value is too long."""
    stdin(b"x" * 3_000_000)
    code, _, complaint = run("put", "cli-endless", "-")
    assert code == NOT_APPLIED
    assert b"the value is larger than the cluster takes" in complaint
    assert len(sys.stdin.buffer.read()) > 1_000_000


def test_status_shows_every_node(run, cluster):
    """In the table and in JSON."""
    code, told, _ = run("status")
    lines = told.decode().splitlines()
    assert (code, lines[0].split()[:3]) == (DONE, ["node", "role", "term"])
    assert [line.split()[0] for line in lines[1:]] == list(cluster.names)
    assert "leader" in told.decode()
    _, told, _ = run("--json", "status")
    found = json.loads(told)
    assert list(found) == ["cluster", "leader", "term", "nodes"]
    assert list(found["nodes"][0]) == [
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
    assert (found["nodes"][0]["name"], found["nodes"][0]["client"]) == (
        "node1",
        cluster.endpoints[0],
    )


def test_without_a_server_the_exit_code_is_1(capfd):
    """The call was not applied; also for status, since there is no leader."""
    nobody = ["--endpoints", "127.0.0.1:1", "--timeout", "0.2"]
    assert main([*nobody, "put", "k", "v"]) == NOT_APPLIED
    assert capfd.readouterr().err.endswith("in time (key b'k'); asked 127.0.0.1:1\n")
    assert main([*nobody, "status"]) == NOT_APPLIED
    assert "no answer" in capfd.readouterr().out
    assert main([*nobody, "status", "--json"]) == NOT_APPLIED
    found = json.loads(capfd.readouterr().out)
    assert (found["leader"], found["nodes"][0]["alive"]) == (None, False)


def test_an_impossible_command_is_refused(run, tmp_path):
    """With exit code 2 and one sentence."""
    sentence = b"clerk: a key is empty: it must have at least one byte\n"
    assert run("put", "", "v") == (USAGE, b"", sentence)
    assert main(["--config", str(tmp_path / "none.yaml"), "status"]) == USAGE
    for nowhere in ("nowhere", ""):
        assert main(["--endpoints", nowhere, "status"]) == USAGE
    for timeout in ("0", "-1", "nan", "inf"):
        assert run("--timeout", timeout, "get", "k")[0] == USAGE
    assert run("fly") == (USAGE, b"", b"clerk: there is no verb 'fly'; see `clerk --help`\n")


def test_the_repl_goes_on_after_errors(run, stdin):
    """It reads one command a line, with quotes as in a shell."""
    lines = b"""put 'a key' "a value"\nget 'a key'\nget\nget none\nput '' x\nput 'open\n\nquit\n!"""
    stdin(lines)
    code, told, complaints = run("repl")

    assert (code, told) == (DONE, b"ok\na value\n")
    assert complaints.splitlines() == [
        b"clerk: the following arguments are required: KEY; see `clerk get --help`",
        b"clerk: none has no value",
        b"clerk: a key is empty: it must have at least one byte",
        b"clerk: No closing quotation",
    ]
    stdin(b"put repl 1\n")
    assert run("repl")[0] == DONE


def test_the_repl_has_a_prompt_on_a_terminal(cluster):
    """Tab completes, and Ctrl-D ends it."""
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
        os.chdir(ROOT)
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
    assert os.waitpid(pid, 0)[1] == DONE
    os.close(terminal)


def test_ctrl_c_cancels_a_line_at_the_prompt_and_ends_a_script(run, monkeypatch):
    """The test raises KeyboardInterrupt, since a signal may arrive too early."""
    told: list[str | BaseException]
    told = [KeyboardInterrupt(), "put repl-c 1", "get repl-c", EOFError(), KeyboardInterrupt()]

    def read(_prompt: str) -> str:
        line = told.pop(0)
        if isinstance(line, BaseException):
            raise line
        return line

    monkeypatch.setattr("builtins.input", read)
    monkeypatch.setattr("sys.stdin.isatty", lambda: True)
    assert run("repl") == (DONE, f"{GREETING}\n\nok\n1\n\n".encode(), b"")
    monkeypatch.setattr("sys.stdin.isatty", lambda: False)
    assert run("repl") == (130, b"", b"")


def test_tab_completes_verbs_and_keys(clerk):
    """The first word is a verb, the others are keys of the cluster, quoted as a shell needs it."""
    for key in ("tab-colour", "tab-count", "tab d"):
        clerk.put(key, "")
    complete = _completer(clerk, ["get", "put"], lambda: begins)
    begins = 0
    assert [complete("g", 0), complete("g", 1)] == ["get ", None]
    begins = 4
    assert [complete("tab-co", state) for state in range(3)] == ["tab-colour ", "tab-count ", None]
    assert complete("tab ", 0) == "'tab d' "


def test_both_names_of_the_command_work(cluster):
    """`python -m kvorum.cli.clerk.main` is the same as `clerk`."""
    command = [
        sys.executable,
        "-m",
        "kvorum.cli.clerk.main",
        "--endpoints",
        cluster.endpoints[0],
    ]
    done = subprocess.run([*command, "put", "m", "v"], capture_output=True, check=False)
    assert (done.returncode, done.stderr) == (DONE, b"")
    done = subprocess.run([*command, "get", "m"], capture_output=True, check=False)
    assert (done.returncode, done.stdout) == (DONE, b"v")


def test_no_option_is_ignored(run):
    """An empty default is a default, and a count obeys the filters."""
    run("put", "cli-options/1", "")
    revision = json.loads(run("put", "cli-options/2", "", "--json")[1])["revision"]
    count = "get", "cli-options/", "--prefix", "--count-only"

    assert run("get", "cli-options/3", "--default", "") == (DONE, b"", b"")
    assert run(*count, "--min-create-revision", str(revision))[1] == b"1\n"


def test_a_transaction_says_that_a_scan_ends_before_its_limit(run, stdin, clerk):
    """It returns one page."""
    clerk.txn(then=[op.put(f"cli-cut/{number}", "") for number in range(1_001)])
    stdin(b"\nscan cli-cut/ --limit 1001\nscan cli-cut/ --limit 2\ndel cli-cut/ --prefix\n")

    cut, whole, _ = json.loads(run("txn", "--json")[1])["results"]

    assert (cut["more"], whole["more"]) == (True, False)
