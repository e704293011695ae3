"""Applications that run with options of the interpreter, such as `-bb` or `-X lazy_imports=all`."""

import subprocess
import sys

import pytest

pytestmark = pytest.mark.slow

STRICT_APPLICATION = """
import logging, sys, threading, kvorum
from kvorum.jobs import Queue

def handle(job):
    try:
        raise KeyError("the cause")
    except KeyError as error:
        logging.exception("the handler's own record")
        raise ValueError("the effect") from error

if __name__ == "__main__":
    with kvorum.Clerk(sys.argv[1], timeout=60) as db, db.lock("strict"):
        queue = Queue(db, "strict", max_attempts=1)
        queue.put("job")
        with queue.work(handle, processes=True, background=True):
            while not queue.counts().dead:
                threading.Event().wait(0.01)
        print(*[letter.error for letter in queue.dead_letters()])
"""


def test_locks_and_child_processes_work_while_warnings_are_errors(cluster, tmp_path):
    script = tmp_path / "application.py"
    script.write_text(STRICT_APPLICATION)
    command = [sys.executable, "-bb", "-Werror", script, ",".join(cluster.endpoints)]

    error = subprocess.check_output(command, text=True, timeout=120)

    assert "KeyError: 'the cause'" in error and error.endswith("ValueError: the effect\n")
