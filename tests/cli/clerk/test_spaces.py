"""`clerk space`, and `--space` on the other commands."""

import json

import pytest

from kvorum.cli.output import ExitCode


@pytest.fixture
def _jobs(clerk):
    """Create a space for the duration of a test."""
    clerk.create_space("jobs", history=50, value_bytes_max=1_000)
    yield
    clerk.drop_space("jobs")


@pytest.mark.usefixtures("_jobs")
def test_space_can_precede_or_follow_the_command(run, stdin):
    assert run("--space", "jobs", "put", "space-a", "1")[0] == ExitCode.OK
    assert run("get", "space-a")[0] == ExitCode.NOT_FOUND
    assert run("get", "space-a", "--space", "jobs")[1] == b"1"
    assert run("scan", "--space", "jobs")[1] == b"space-a\t1\n"
    assert run("count", "--space", "jobs")[1] == b"1\n"
    exported = run("export", "--space", "jobs")[1]
    assert exported == b'{"key": "space-a", "value": "1"}\n'
    assert run("del", "--prefix", "", "--yes", "--space", "jobs")[1] == b"1\n"
    stdin(exported)
    assert run("import", "--space", "jobs")[0] == ExitCode.OK
    assert run("get", "space-a", "--space", "jobs")[1] == b"1"


@pytest.mark.usefixtures("_jobs")
def test_transaction_lines_can_select_a_space(run, stdin, clerk):
    stdin(b'version("space-b") = 0\n\nput space-b 1\nput --space jobs space-b 2\n')
    assert run("txn")[1] == b"SUCCESS\nok\nok\n"
    stdin(b'value("space-b") = 2\n\nget space-b\n')
    assert run("txn", "--space", "jobs")[1] == b"SUCCESS\n2\n"
    assert clerk.get("space-b") == b"1"


@pytest.mark.usefixtures("_jobs")
def test_repl_and_its_lines_can_select_a_space(run, stdin):
    stdin(b"put space-c 1 --space jobs\nget space-c\n")
    assert run("repl") == (ExitCode.NOT_FOUND, b"ok\n", b"clerk: key space-c does not exist\n")
    stdin(b"get space-c\n")
    assert run("repl", "--space", "jobs")[1] == b"1\n"


def test_spaces_are_created_listed_and_dropped(run, monkeypatch):
    options = ("--history", "7", "--value-bytes-max", "9")
    _, output, _ = run("space", "create", "small", *options, "--json")
    create_revision = json.loads(output)["revision"]
    run("space", "create", "large")
    taken = b"clerk: space small already exists\n"
    assert run("space", "create", "small", *options) == (ExitCode.FAILED, b"", taken)
    code, _, error = run("space", "create", "small", "--history", "8")
    assert (code, b"history is 7, not 8" in error) == (ExitCode.FAILED, True)
    too_long = run("put", "k", "0123456789", "--space", "small")
    assert (too_long[0], b"the limit is 9 bytes" in too_long[2]) == (ExitCode.FAILED, True)

    assert run("space", "list")[1] == b"small\nlarge\n"
    fields = json.loads(run("space", "list", "--json")[1].splitlines()[0])
    assert fields == {
        "space": "small",
        "create_revision": create_revision,
        "history": 7,
        "value_bytes_max": 9,
    }
    monkeypatch.setattr("sys.stdout.isatty", lambda: True)
    header, small, large = run("space", "list")[1].decode().splitlines()
    assert header.split() == ["SPACE", "CREATED", "HISTORY", "MAX", "VALUE"]
    assert small.split() == ["small", f"{create_revision:,}", "7", "9"]
    assert (large.split()[2], len(large)) == ("all", len(header))

    for name in ("small", "large"):
        assert run("space", "drop", name, "--yes")[0] == ExitCode.OK
    missing = b"clerk: space small does not exist\n"
    assert run("space", "drop", "small") == (ExitCode.NOT_FOUND, b"", missing)
    assert run("get", "k", "--space", "small")[0] == ExitCode.FAILED
