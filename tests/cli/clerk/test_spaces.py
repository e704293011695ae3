"""`clerk space`, and `--space` for every other verb."""

import json

import pytest

from kvorum.cli.clerk.output import DONE, MISSING, NOT_APPLIED


@pytest.fixture
def _jobs(clerk):
    """A space, which is empty again after the test."""
    clerk.create_space("jobs", history=50, value_bytes_max=1_000)
    yield
    clerk.drop_space("jobs")


@pytest.mark.usefixtures("_jobs")
def test_each_verb_takes_a_space(run, stdin):
    """Before or after it."""
    assert run("--space", "jobs", "put", "space-a", "1")[0] == DONE
    assert run("get", "space-a")[0] == MISSING
    assert run("get", "space-a", "--space", "jobs")[1] == b"1"
    assert run("scan", "--space", "jobs")[1] == b"space-a\t1\n"
    assert run("count", "--space", "jobs")[1] == b"1\n"
    exported = run("export", "--space", "jobs")[1]
    assert exported == b'{"key": "space-a", "value": "1"}\n'
    assert run("del", "--prefix", "", "--space", "jobs")[1] == b"1\n"
    stdin(exported)
    assert run("import", "--space", "jobs")[0] == DONE
    assert run("get", "space-a", "--space", "jobs")[1] == b"1"


@pytest.mark.usefixtures("_jobs")
def test_a_transaction_reaches_into_spaces(run, stdin, clerk):
    """Each of its lines may name one; else it is about that of the transaction."""
    stdin(b'version("space-b") = 0\n\nput space-b 1\nput --space jobs space-b 2\n')
    assert run("txn")[1] == b"SUCCESS\nok\nok\n"
    stdin(b'value("space-b") = 2\n\nget space-b\n')
    assert run("txn", "--space", "jobs")[1] == b"SUCCESS\n2\n"
    assert clerk.get("space-b") == b"1"


@pytest.mark.usefixtures("_jobs")
def test_a_line_of_the_repl_may_name_a_space(run, stdin):
    """And the repl itself."""
    stdin(b"put space-c 1 --space jobs\nget space-c\n")
    assert run("repl") == (DONE, b"ok\n", b"clerk: space-c has no value\n")
    stdin(b"get space-c\n")
    assert run("repl", "--space", "jobs")[1] == b"1\n"


def test_spaces_are_created_listed_and_dropped(run, monkeypatch):
    """With a table for a person, and names for a script."""
    options = ("--history", "7", "--value-bytes-max", "9")
    _, told, _ = run("space", "create", "small", *options, "--json")
    create_revision = json.loads(told)["revision"]
    run("space", "create", "large")
    taken = b"clerk: space small exists already\n"
    assert run("space", "create", "small") == (NOT_APPLIED, b"", taken)
    too_long = run("put", "k", "0123456789", "--space", "small")
    assert (too_long[0], b"at most 9 bytes" in too_long[2]) == (NOT_APPLIED, True)

    assert run("space", "list")[1] == b"small\nlarge\n"
    found = json.loads(run("space", "list", "--json")[1].splitlines()[0])
    assert found == {
        "space": "small",
        "create_revision": create_revision,
        "history": 7,
        "value_bytes_max": 9,
    }
    monkeypatch.setattr("sys.stdout.isatty", lambda: True)
    titles, small, large = run("space", "list")[1].decode().splitlines()
    assert titles.split() == ["space", "create_revision", "history", "value_bytes_max"]
    assert small.split() == ["small", str(create_revision), "7", "9"]
    assert (large.split()[2], len(large)) == ("all", len(titles))

    for name in ("small", "large"):
        assert run("space", "drop", name)[0] == DONE
    missing = b"clerk: space small does not exist\n"
    assert run("space", "drop", "small") == (MISSING, b"", missing)
    assert run("get", "k", "--space", "small")[0] == NOT_APPLIED
