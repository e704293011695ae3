"""`clerk txn`: its input format and its output."""

import json

import pytest

from kvorum.cli.clerk.txn import parse_compare
from kvorum.cli.output import ExitCode
from kvorum.kv.commands.transaction import (
    CREATE_REVISION,
    LEASE,
    MOD_REVISION,
    VALUE,
    VERSION,
    Compare,
)

EQUAL, NOT_EQUAL, LESS, GREATER = range(4)


@pytest.mark.parametrize(
    ("line", "compare"),
    [
        ('value("a") = "1"', (VALUE, EQUAL, b"a", b"1")),
        ("val(a)=1", (VALUE, EQUAL, b"a", b"1")),
        ("value('a (b)') != \"it's\"", (VALUE, NOT_EQUAL, b"a (b)", b"it's")),
        (r'value("say \"a\"") = ""', (VALUE, EQUAL, b'say "a"', b"")),
        ('value("\udcff") = "\udcfe"', (VALUE, EQUAL, b"\xff", b"\xfe")),
        ('version("a") > "0"', (VERSION, GREATER, b"a", 0)),
        ('create("a") = 0', (CREATE_REVISION, EQUAL, b"a", 0)),
        ('mod ( "a" ) < 12', (MOD_REVISION, LESS, b"a", 12)),
        ('lease("a") = 0', (LEASE, EQUAL, b"a", 0)),
    ],
)
def test_compares_use_etcdctl_syntax(line, compare):
    target, relation, key, operand = compare
    assert parse_compare(line) == Compare(target, relation, key, key + b"\0", operand)


@pytest.mark.parametrize(
    "line", ["a = 1", 'size("a") = 1', 'value("a") == "1"', 'version("a") > x', 'value("") = ""']
)
def test_invalid_compare_is_rejected(line):
    with pytest.raises(ValueError, match=r"\w"):
        parse_compare(line)


def test_output_names_the_branch_and_lists_its_results(run, stdin):
    script = b"""# only the first time
version("txn-a") = 0

put txn-a 'a value'
incr txn-n 5

get txn-a
get txn-none
get txn- --prefix --limit 1
"""
    stdin(script)
    assert run("txn", "-") == (ExitCode.OK, b"SUCCESS\nok\n5\n", b"")
    stdin(script)
    error = b"clerk: key txn-none does not exist\n"
    assert run("txn") == (ExitCode.OK, b"FAILURE\na value\ntxn-a\ta value\n", error)


def test_json_lists_the_results_in_order(run, tmp_path):
    file = tmp_path / "transaction"
    file.write_bytes(b"\nput txn-\xff x\ndel txn-none\nget txn-\xff\nscan txn-\xff\n")
    _, output, _ = run("txn", str(file), "--json")
    fields = json.loads(output)
    revision, results = fields["revision"], fields["results"]
    (item,) = results.pop()["items"]
    key = {"key_base64": "dHhuLf8="}
    assert fields["succeeded"]
    assert results == [
        key | {"ok": True, "revision": revision},
        {"key": "txn-none", "result": 0, "ok": True, "revision": revision},
        key | {"value": "x", "revision": revision},
    ]
    assert item == key | {
        "value": "x",
        "version": 1,
        "create_revision": revision,
        "mod_revision": revision,
    }


@pytest.mark.parametrize(
    ("script", "message"),
    [
        (b"put txn-b 1\n", "line 1: expected a compare such as "),
        (b"\nput txn-b 1\nput txn-b\n", "line 3: missing argument VALUE"),
        (b"\nput txn-b 1\nstatus\n", "line 3: status cannot be used in a transaction"),
        (b"\nput txn-b 1\n\n\nput txn-b 2", "line 5: a transaction has only three sections"),
        (b"\n" + b"put txn-b 1\n" * 1025, "line 1026: a section can have at most 1024"),
    ],
    ids=["compare", "value", "command", "section", "length"],
)
def test_invalid_line_is_reported_and_nothing_is_applied(run, stdin, script, message):
    stdin(script)
    code, output, error = run("txn")
    assert (code, output) == (ExitCode.INVALID, b"")
    assert error.decode().startswith(f"clerk: {message}")
    stdin(b"")
    assert run("count", "txn-b")[1] == b"0\n"


def test_terminal_prompts_allow_corrections_and_ctrl_d_cancels(run, monkeypatch):

    def type_in(*lines: str) -> None:
        typed = iter(lines)

        def read() -> str:
            try:
                return next(typed)
            except StopIteration:
                raise EOFError from None

        monkeypatch.setattr("builtins.input", read)

    monkeypatch.setattr("sys.stdin.isatty", lambda: True)
    type_in("", "putt txn-c 1", "put txn-c 1", "", "")
    code, output, prompts = run("txn")
    assert (code, output) == (ExitCode.OK, b"SUCCESS\nok\n")
    assert [line.partition(b" ")[0] for line in prompts.splitlines()] == [
        *(b"compares,", b"success", b"clerk:", b"failure")
    ]
    type_in("", "put txn-c 2", "")
    assert run("txn")[0] == ExitCode.FAILED
    assert run("get", "txn-c")[1] == b"1"


def test_repl_script_continues_after_a_transaction(run, stdin):
    stdin(b"txn\n\nput txn-d 1\n\n\nget txn-d\n")
    assert run("repl") == (ExitCode.OK, b"SUCCESS\nok\n1\n", b"")


def test_ttls_can_be_set_and_read(run, stdin):
    stdin(b"\nput txn-t 1 --ttl 60\nttl txn-t\npersist txn-t\nttl txn-t\nttl txn-none\n")
    code, output, errors = run("txn")
    _, _, remaining, *rest = output.split()

    assert (code, round(float(remaining)), rest) == (ExitCode.OK, 60, [b"ok", b"none"])
    assert errors == b"clerk: key txn-none does not exist\n"
