"""`clerk txn`: how it reads a transaction, and what it prints."""

import json

import pytest

from kvorum.cli.clerk.output import DONE, NOT_APPLIED, USAGE
from kvorum.cli.clerk.txn import compare_of
from kvorum.kv.commands.transaction import (
    CREATE_REVISION,
    LEASE,
    MOD_REVISION,
    VALUE,
    VERSION,
    Compare,
)

EQUAL, OTHER, LESS, MORE = range(4)


@pytest.mark.parametrize(
    ("line", "compare"),
    [
        ('value("a") = "1"', (VALUE, EQUAL, b"a", b"1")),
        ("val(a)=1", (VALUE, EQUAL, b"a", b"1")),
        ("value('a (b)') != \"it's\"", (VALUE, OTHER, b"a (b)", b"it's")),
        (r'value("say \"a\"") = ""', (VALUE, EQUAL, b'say "a"', b"")),
        ('value("\udcff") = "\udcfe"', (VALUE, EQUAL, b"\xff", b"\xfe")),
        ('version("a") > "0"', (VERSION, MORE, b"a", 0)),
        ('create("a") = 0', (CREATE_REVISION, EQUAL, b"a", 0)),
        ('mod ( "a" ) < 12', (MOD_REVISION, LESS, b"a", 12)),
        ('lease("a") = 0', (LEASE, EQUAL, b"a", 0)),
    ],
)
def test_compares_are_written_as_in_etcdctl(line, compare):
    """Quotes may be left out, and numbers may have them."""
    what, relation, key, operand = compare
    assert compare_of(line) == Compare(what, relation, key, key + b"\0", operand)


@pytest.mark.parametrize(
    "line", ["a = 1", 'size("a") = 1', 'value("a") == "1"', 'version("a") > x', 'value("") = ""']
)
def test_what_is_no_compare_is_refused(line):
    """Each with a sentence."""
    with pytest.raises(ValueError, match=r"\w"):
        compare_of(line)


def test_one_of_two_parts_is_done(run, stdin):
    """The first word tells which one; then comes what its operations print in the repl."""
    script = b"""# only the first time
version("txn-a") = 0

put txn-a 'a value'
incr txn-n 5

get txn-a
get txn-none
get txn- --prefix --limit 1
"""
    stdin(script)
    assert run("txn") == (DONE, b"SUCCESS\nok\n5\n", b"")
    stdin(script)
    complaint = b"clerk: txn-none has no value\n"
    assert run("txn") == (DONE, b"FAILURE\na value\ntxn-a\ta value\n", complaint)


def test_json_has_the_objects_of_all_operations(run, tmp_path):
    """In their order; a transaction may lie in a file, and have no compares."""
    file = tmp_path / "transaction"
    file.write_bytes(b"\nput txn-\xff x\ndel txn-none\nget txn-\xff\nscan txn-\xff\n")
    _, told, _ = run("txn", str(file), "--json")
    found = json.loads(told)
    revision, results = found["revision"], found["results"]
    (item,) = results.pop()["items"]
    key = {"key_base64": "dHhuLf8="}
    assert found["succeeded"]
    assert results == [
        key | {"ok": True, "revision": revision},
        {"key": "txn-none", "ok": False, "revision": revision},
        key | {"value": "x", "revision": revision},
    ]
    assert item == key | {
        "value": "x",
        "version": 1,
        "create_revision": revision,
        "mod_revision": revision,
    }


@pytest.mark.parametrize(
    ("script", "sentence"),
    [
        (b"put txn-b 1\n", "line 1: put txn-b 1 is no compare such as "),
        (b"\nput txn-b 1\nput txn-b\n", "line 3: the following arguments are required: VALUE"),
        (b"\nput txn-b 1\nstatus\n", "line 3: status cannot be a part of a transaction"),
        (b"\nput txn-b 1\n\n\nput txn-b 2", "line 5: a transaction has three parts"),
        (b"\n" + b"put txn-b 1\n" * 1025, "line 1026: a part of a transaction has up to 1024"),
    ],
)
def test_a_wrong_line_is_named_and_nothing_is_done(run, stdin, script, sentence):
    """Whatever stands before it."""
    stdin(script)
    code, told, complaint = run("txn")
    assert (code, told) == (USAGE, b"")
    assert complaint.decode().startswith(f"clerk: {sentence}")
    stdin(b"")
    assert run("count", "txn-b")[1] == b"0\n"


def test_a_person_is_asked_for_each_part(run, monkeypatch):
    """And may correct a wrong line; Ctrl-D does nothing of what was typed."""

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
    code, told, asked = run("txn")
    assert (code, told) == (DONE, b"SUCCESS\nok\n")
    assert [line.partition(b" ")[0] for line in asked.splitlines()] == [
        *(b"what", b"what", b"clerk:", b"what")
    ]
    type_in("", "put txn-c 2", "")
    assert run("txn")[0] == NOT_APPLIED
    assert run("get", "txn-c")[1] == b"1"


def test_in_a_script_of_the_repl_the_next_command_follows(run, stdin):
    """An empty line ends the third part, as it ends the others."""
    stdin(b"txn\n\nput txn-d 1\n\n\nget txn-d\n")
    assert run("repl") == (DONE, b"SUCCESS\nok\n1\n", b"")
