"""The file descriptors of the commands that `clerk lock` and `clerk watch --exec` run."""

import os
import select
import shlex
import subprocess
import sys
from contextlib import ExitStack

import pytest

import kvorum
from kvorum.cli.clerk import session
from kvorum.cli.output import ExitCode
from kvorum.client import Target
from kvorum.cluster.embedded import startup
from kvorum.cluster.operations.processes import shut_down
from tests.support.waiting import DEADLINE_S

LIST_DESCRIPTORS = """
import os, sys
for descriptor in range(1024):
    try:
        os.fstat(descriptor)
        print(descriptor, file=sys.stderr)
    except OSError:
        pass
sys.exit(1)
"""
PROGRAM = [sys.executable, "-c", LIST_DESCRIPTORS]
COMMANDS = {
    "lock": ["lock", "descriptors", "--", *PROGRAM],
    "watch": ["watch", "descriptors", "--rev", "1", "--exec", f"exec {shlex.join(PROGRAM)}"],
}


def listed(error: bytes) -> set[int]:
    return {int(line) for line in error.splitlines() if line.isdigit()}


@pytest.mark.parametrize("name", COMMANDS)
def test_a_command_gets_inherited_descriptors_but_not_a_librarys(run, clerk, monkeypatch, name):
    clerk.put("descriptors", "")
    ours: list[int] = []
    with ExitStack() as stack:

        def open_inheritable() -> int:
            descriptor = os.open(os.devnull, os.O_RDONLY)
            stack.callback(os.close, descriptor)
            os.set_inheritable(descriptor, True)
            return descriptor

        def connect(target: Target, timeout: float) -> kvorum.Clerk:
            ours.append(open_inheritable())
            return kvorum.Clerk(target, timeout=timeout)

        inherited = open_inheritable()
        monkeypatch.setattr(session, "Clerk", connect)

        _, _, error = run(*COMMANDS[name])

    assert listed(error) & {inherited, *ours} == {inherited}


@pytest.mark.slow
@pytest.mark.parametrize(("name", "streams"), [("lock", {2}), ("watch", {0, 2})])
def test_a_command_and_an_embedded_node_share_no_descriptors(tmp_path, name, streams):
    with kvorum.open(tmp_path, timeout=60) as db:
        db.put("descriptors", "")
    shut_down(startup.load(tmp_path))
    command = ["sh", "-c", 'exec "$@" <&- >&-', "sh"]  # our own descriptors take these numbers
    command += [sys.executable, "-m", "kvorum.cli.clerk.main", f"--data={tmp_path}", "--timeout=60"]
    reader, writer = os.pipe()
    try:
        done = subprocess.run(
            command + COMMANDS[name],
            stderr=subprocess.PIPE,
            pass_fds=[writer],
            timeout=DEADLINE_S,
            check=False,
        )
        os.close(writer)

        assert (done.returncode, listed(done.stderr)) == (ExitCode.FAILED, {*streams, writer})
        assert select.select([reader], [], [], 0)[0], "the node keeps the pipe open"
    finally:
        os.close(reader)
        shut_down(startup.load(tmp_path))
