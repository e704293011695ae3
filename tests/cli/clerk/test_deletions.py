"""`clerk` asks before it deletes a whole space, and says how to undo other deletions."""

import os
import shlex
import subprocess
import sys
from pathlib import Path
from uuid import uuid4

import pytest

from kvorum.cli.output import ExitCode


@pytest.fixture
def name(clerk):
    """The name of a space that the test may create."""
    name = uuid4().hex
    yield name
    clerk.drop_space(name)


@pytest.mark.parametrize(
    "line",
    [
        "del --prefix '' --space",
        "del '' --from-key --space",
        "delete-range '' --space",
        "space drop",
    ],
)
def test_deleting_a_whole_space_needs_a_confirmation(clerk, run, stdin, monkeypatch, name, line):
    clerk.create_space(name)
    clerk.space(name).put_many({"a": "", "b": ""})
    words = [*shlex.split(line), name]
    stdin(b"y\n")

    code, _, error = run(*words)

    assert code == ExitCode.INVALID
    assert b"(2 keys): add --yes" in error
    for answer, expected in (b"\n", ExitCode.FAILED), (b"y\n", ExitCode.OK):
        assert clerk.space(name).count() == 2
        stdin(answer)
        monkeypatch.setattr(sys.stdin, "isatty", lambda: True)
        assert run(*words)[0] == expected


@pytest.mark.parametrize("command", ["txn", "repl"])
def test_a_nested_deletion_needs_a_confirmation_too(clerk, run, stdin, name, command):
    clerk.create_space(name)
    clerk.space(name).put("a", "")
    stdin(b"\ndel --prefix ''\n")

    assert run(command, "--space", name)[0] == ExitCode.INVALID
    assert clerk.space(name).exists("a")


@pytest.mark.slow
@pytest.mark.parametrize("options", [{}, {"sharded": True, "shard_separator": "/"}])
def test_the_printed_command_undoes_a_deletion(clerk, run, monkeypatch, name, options):
    clerk.create_space(name, **options)
    space = clerk.space(name)
    space.put_many({"-a b/plain": "old", "-a b/rewritten": "old"})
    space.put("-a b/expiring", "old", ttl=600)
    space.put("-a b/leased", "old", lease=clerk.grant(600))
    monkeypatch.setattr(sys.stderr, "isatty", lambda: True)

    _, output, error = run("del", "--space", name, "--prefix", "--", "-a b/")

    assert output == b"4\n"
    space.put("-a b/rewritten", "new")
    monkeypatch.setenv("PATH", str(Path(sys.executable).parent), prepend=os.pathsep)
    command = error.decode().splitlines()[-1]
    error = subprocess.run(["sh", "-c", command], capture_output=True, check=True).stderr
    assert b"skipped 1 existing and 1 leased" in error
    assert [item.value for item in space.scan()] == [b"old", b"old", b"new"]
    assert 500 < space.ttl("-a b/expiring") <= 600


@pytest.mark.parametrize("options", [{"history": 0}, {"sharded": True}])
def test_no_command_is_printed_that_would_fail(clerk, run, monkeypatch, name, options):
    clerk.create_space(name, **options)
    clerk.space(name).put_many({"a1": "", "a2": ""})
    monkeypatch.setattr(sys.stderr, "isatty", lambda: True)

    _, _, error = run("del", "--space", name, "--prefix", "a")

    assert b"kvorum backup restore" in error
