"""`clerk export` and `clerk import`."""

import json
import time

import pytest

from kvorum.cli.clerk import transfer
from kvorum.cli.files import atomic_output
from kvorum.cli.output import ExitCode

TEXT = '{"key": "move/ü", "value": "a\\nb"}\n'.encode()
BYTES = b'{"key_base64": "bW92ZS//", "value_base64": "/w=="}\n'
LARGEST_VALUE = bytes(1_572_864)  # each zero byte takes six characters in JSON


@pytest.fixture
def keys(run):
    """Put one key that is valid UTF-8, and one that is not."""
    run("put", "move/ü", "a\nb")
    run("put", "move/\udcff", "\udcff")


@pytest.mark.usefixtures("keys")
def test_export_uses_base64_only_for_binary_data(run):
    code, output, summary = run("export", "move/")
    assert (code, output) == (ExitCode.OK, TEXT + BYTES)
    assert summary.startswith(b"exported 2 keys in ")


@pytest.mark.usefixtures("keys")
def test_import_restores_an_export_and_is_idempotent(run, stdin):
    run("del", "--prefix", "move/")
    for _ in range(2):
        stdin(TEXT + b"\n" + BYTES.strip())
        code, output, _ = run("import", "--json")
        assert (code, json.loads(output)["keys"]) == (ExitCode.OK, 2)
    assert run("export", "move/", "-o", "-")[1] == TEXT + BYTES


@pytest.mark.usefixtures("keys")
def test_scan_output_can_be_imported(run, stdin):
    _, output, _ = run("scan", "move/", "--json")
    stdin(output)
    assert run("import", "-")[0] == ExitCode.OK


def test_ttl_survives_a_round_trip(run, clerk, stdin):
    clerk.put("move-ttl", "1", ttl=600)
    exported = run("export", "move-ttl")[1]
    assert 500 < json.loads(exported)["ttl"] <= 600
    assert 500 < json.loads(exported)["expires_at"] - time.time() < 610
    clerk.delete("move-ttl")

    stdin(exported)
    assert run("import")[0] == ExitCode.OK
    assert 500 < clerk.ttl("move-ttl") <= 600


@pytest.mark.parametrize("options", [[], ["--missing"]])
def test_an_import_skips_leased_and_expired_keys_and_keeps_other_ends(run, clerk, stdin, options):
    now = time.time()
    lines: dict[str, dict[str, object]] = {
        "end/leased": {"leased": True},
        "end/expired": {"ttl": 600, "expires_at": now - 1},
        "end/running": {"ttl": 6_000, "expires_at": now + 600},
        "end/only a ttl": {"ttl": 600},
        "end/clock behind": {"ttl": 600, "expires_at": now + 6_000},
    }
    clerk.delete_prefix("end/")
    stdin("\n".join(json.dumps({"key": key, "value": "", **lines[key]}) for key in lines).encode())

    counts = json.loads(run("import", "--json", *options)[1])

    assert (counts["keys"], counts["leased"], counts["expired"]) == (3, 1, 1)
    assert [500 < clerk.ttl(item.key) < 610 for item in clerk.scan("end/")] == [True] * 3


def test_largest_value_survives_a_round_trip(run, clerk, tmp_path):
    clerk.put("move-long", LARGEST_VALUE)
    file = str(tmp_path / "long")
    run("export", "move-long", "--output", file)
    clerk.delete("move-long")
    assert run("import", file)[0] == ExitCode.OK
    assert clerk.get("move-long") == LARGEST_VALUE


@pytest.mark.usefixtures("keys")
def test_failed_export_leaves_the_previous_file(run, tmp_path, monkeypatch):
    file = tmp_path / "backup"
    assert run("export", "move/", "-o", str(file), "--json")[0] == ExitCode.OK
    assert file.read_bytes() == TEXT + BYTES

    monkeypatch.setattr(transfer, "_format_line", interrupt)
    assert run("export", "move/", "-o", str(file))[0] == ExitCode.INTERRUPTED
    assert file.read_bytes() == TEXT + BYTES
    assert list(tmp_path.iterdir()) == [file]
    assert run("export", "-o", str(tmp_path / "none" / "backup"))[0] == ExitCode.INVALID


@pytest.mark.usefixtures("keys")
def test_terminal_shows_a_progress_bar(run, tmp_path, monkeypatch):
    monkeypatch.setenv("TERM", "xterm")
    monkeypatch.setattr("sys.stderr.isatty", lambda: True)
    file = tmp_path / "shown"
    for command in (("export", "move/", "-o", str(file)), ("import", str(file))):
        code, output, shown = run(*command)
        assert (code, output) == (ExitCode.OK, b"")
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
        *(b'{"key": "x", "value": "", "ttl": "1"}', b'{"key": "x", "value": "", "ttl": 0}'),
        b'{"key": "x", "value": "", "ttl": 1, "expires_at": "soon"}',
    ],
)
def test_invalid_line_is_reported_after_importing_earlier_ones(run, stdin, line):
    run("del", "move-ok")
    stdin(b'{"key": "move-ok", "value": ""}\n' + line + b"\n")
    code, _, errors = run("import")
    progress, reason = errors.splitlines()
    assert code == ExitCode.INVALID
    assert progress.startswith(b"clerk: stopped after at least 1 key;")
    assert reason.startswith(b"clerk: line 2: ")
    assert run("get", "move-ok")[0] == ExitCode.OK


def test_oversized_line_is_rejected(run, stdin, monkeypatch):
    monkeypatch.setattr(transfer, "LINE_BYTES_MAX", 100)
    stdin(b'{"key": "move-x", "value": "' + b"x" * 1000)
    error = b"clerk: line 1: the line is too long for any valid key and value\n"
    assert run("import")[2].endswith(error)


def test_interrupted_import_reports_its_progress(run, stdin, monkeypatch):
    monkeypatch.setattr(transfer, "CHUNK_KEYS", 1)
    parse, read = transfer._parse_line, []

    def once(line: bytes):
        read.append(line)
        return parse(line) if len(read) == 1 else interrupt()

    monkeypatch.setattr(transfer, "_parse_line", once)
    stdin(b'{"key": "move-c", "value": "c"}\n' * 3)
    code, _, error = run("import")
    assert code == ExitCode.INTERRUPTED
    assert error.startswith(b"clerk: stopped after at least 1 key;")
    assert run("get", "move-c")[1] == b"c"


def interrupt(*_: object) -> None:
    """Simulate Ctrl-C."""
    raise KeyboardInterrupt


def test_two_commands_cannot_write_the_same_file(tmp_path):
    file = tmp_path / "backup"
    (tmp_path / "backup.part").write_bytes(b"left by a killed command")
    with atomic_output(file) as output:
        output.write(b"complete")
        with pytest.raises(OSError, match="another command"), atomic_output(file):
            pass
    assert file.read_bytes() == b"complete"
