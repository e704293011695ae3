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
        assert not db.with_codec("json").compare_and_set("number", 1, 2)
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


LAZY_APPLICATION = """
import sys, threading
import kvorum
from kvorum.jobs import Queue, Scheduler
import missing_but_unused

def handle(job):
    job.done(kvorum.op.put("mode of the child", sys.get_lazy_imports()))

if __name__ == "__main__":
    with kvorum.open("data", timeout=60) as db:
        assert sys.get_lazy_imports() == "all"
        loaded = set(sys.modules)
        with db.lock("lock"):
            Queue(db, "jobs").put("job")
            Scheduler(db).jobs()
        assert set(sys.modules) == loaded, set(sys.modules) - loaded  # a fork could interrupt that
        with db.watch(key="mode of the child") as watch:
            with Queue(db, "jobs").work(handle, processes=True, background=True):
                assert next(watch).value == b"all"
"""


@pytest.mark.parametrize("has_variable", [False, True])
def test_an_application_can_make_all_imports_lazy(tmp_path, monkeypatch, has_variable):
    (tmp_path / "application.py").write_text(LAZY_APPLICATION)
    options = [] if has_variable else ["-Xlazy_imports=all"]
    if has_variable:  # the supervisor and the node inherit it
        monkeypatch.setenv("PYTHON_LAZY_IMPORTS", "all")

    command = [sys.executable, *options, "application.py"]
    subprocess.run(command, cwd=tmp_path, check=True, timeout=120)


def test_the_installed_command_chooses_libsodium_first_although_imports_are_lazy(monkeypatch):
    monkeypatch.setenv("PYTHON_LAZY_IMPORTS", "all")
    monkeypatch.setenv("PYTHONVERBOSE", "1")
    program = "from kvorum.launcher import main; main()"
    command = [sys.executable, "-c", program, "node", "run", "--help"]

    log = subprocess.run(command, capture_output=True, text=True, check=True, timeout=120).stderr

    _, _, last_start = log.rpartition("import _frozen_importlib # frozen")
    assert last_start.index("import 'kvorum.platforms.sodium'") < last_start.index("import 'zmq'")
