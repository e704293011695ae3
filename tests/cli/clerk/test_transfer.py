"""`clerk export` and `clerk import`: what they write and read."""

import json

import pytest

from kvorum.cli.clerk import transfer
from kvorum.cli.clerk.output import DONE, INTERRUPTED, NOT_APPLIED, USAGE
from kvorum.cli.files import atomic_output

TEXT = '{"key": "move/ü", "value": "a\\nb"}\n'.encode()
BYTES = b'{"key_base64": "bW92ZS//", "value_base64": "/w=="}\n'


@pytest.fixture
def keys(run):
    """Two keys, one of them text."""
    run("put", "move/ü", "a\nb")
    run("put", "move/\udcff", "\udcff")


@pytest.mark.usefixtures("keys")
def test_text_is_readable_and_the_rest_is_in_base64(run):
    """One object a line; the summary does not get between."""
    code, told, summary = run("export", "move/")
    assert (code, told) == (DONE, TEXT + BYTES)
    assert summary.startswith(b"exported 2 keys in ")


@pytest.mark.usefixtures("keys")
def test_an_import_restores_what_was_exported(run, stdin):
    """Also if it is done twice."""
    run("del", "--prefix", "move/")
    for _ in range(2):
        stdin(TEXT + b"\n" + BYTES.strip())
        code, told, _ = run("import", "--json")
        assert (code, json.loads(told)["keys"]) == (DONE, 2)
    assert run("export", "move/")[1] == TEXT + BYTES


@pytest.mark.usefixtures("keys")
def test_a_scan_can_be_imported_too(run, stdin):
    """What else the objects say is ignored."""
    _, told, _ = run("scan", "move/", "--json")
    stdin(told)
    assert run("import")[0] == DONE


def test_a_value_that_appends_made_long_is_restored(run, clerk, tmp_path):
    """It is longer than a put may be."""
    for _ in range(2):
        clerk.append("move-long", b"x" * 900_000)
    file = str(tmp_path / "long")
    run("export", "move-long", "--output", file)
    clerk.delete("move-long")
    assert run("import", file)[0] == DONE
    assert clerk.get("move-long") == b"x" * 1_800_000


@pytest.mark.usefixtures("keys")
def test_a_file_is_replaced_by_a_complete_export_only(run, tmp_path, monkeypatch):
    """A backup that fails leaves the one before."""
    file = tmp_path / "backup"
    assert run("export", "move/", "-o", str(file), "--json")[0] == DONE
    assert file.read_bytes() == TEXT + BYTES

    monkeypatch.setattr(transfer, "_line", interrupt)
    assert run("export", "move/", "-o", str(file))[0] == INTERRUPTED
    assert file.read_bytes() == TEXT + BYTES
    assert list(tmp_path.iterdir()) == [file]
    assert run("export", "-o", str(tmp_path / "none" / "backup"))[0] == NOT_APPLIED


@pytest.mark.usefixtures("keys")
def test_a_terminal_shows_how_far_it_is(run, tmp_path, monkeypatch):
    """What is written is the same."""
    monkeypatch.setenv("TERM", "xterm")
    monkeypatch.setattr("sys.stderr.isatty", lambda: True)
    file = tmp_path / "shown"
    for command in (("export", "move/", "-o", str(file)), ("import", str(file))):
        code, told, shown = run(*command)
        assert (code, told) == (DONE, b"")
        bar, _, summary = shown.decode().rpartition("ed 2 keys in ")
        assert "━" in bar
        assert " 2 keys" in bar
        assert summary
    assert file.read_bytes() == TEXT + BYTES


@pytest.mark.parametrize(
    "line",
    [
        *(b"hello", b"[]", b'{"key": "x"}', b'{"key": "x", "value": 1}', b"[" * 100_000),
        *(b'{"key": "", "value": ""}', b'{"key": "x", "value_base64": "x"}', b"\xff"),
    ],
)
def test_a_broken_line_is_named(run, stdin, line):
    """What stands before it is imported."""
    run("del", "move-ok")
    stdin(b'{"key": "move-ok", "value": ""}\n' + line + b"\n")
    code, _, complaints = run("import")
    done, broken = complaints.splitlines()
    assert code == USAGE
    assert done.startswith(b"clerk: at least 1 of the keys are imported")
    assert broken.startswith(b"clerk: line 2: ")
    assert run("get", "move-ok")[0] == DONE


def test_an_endless_line_is_refused(run, stdin, monkeypatch):
    """Not read to its end."""
    monkeypatch.setattr(transfer, "LINE_BYTES_MAX", 100)
    stdin(b'{"key": "move-x", "value": "' + b"x" * 1000)
    complaint = b"clerk: line 1: it is longer than any key and value\n"
    assert run("import")[2].endswith(complaint)


def test_an_interrupted_import_tells_how_far_it_came(run, stdin, monkeypatch):
    """Everything up to there is in the store."""
    monkeypatch.setattr(transfer, "CHUNK_KEYS", 1)
    pair, read = transfer._pair, []

    def once(line: bytes):
        read.append(line)
        return pair(line) if len(read) == 1 else interrupt()

    monkeypatch.setattr(transfer, "_pair", once)
    stdin(b'{"key": "move-c", "value": "c"}\n' * 3)
    code, _, complaint = run("import")
    assert code == INTERRUPTED
    assert complaint.startswith(b"clerk: at least 1 of the keys are imported")
    assert run("get", "move-c")[1] == b"c"


def interrupt(*_: object) -> None:
    """What Ctrl-C does."""
    raise KeyboardInterrupt


def test_two_commands_do_not_write_one_file(tmp_path):
    """The first one would give the file's name to what the second one has begun."""
    file = tmp_path / "backup"
    (tmp_path / "backup.part").write_bytes(b"of a command that was killed")
    with atomic_output(file) as output:
        output.write(b"complete")
        with pytest.raises(OSError, match="another command"), atomic_output(file):
            pass
    assert file.read_bytes() == b"complete"
