"""Starts node processes from a fork server that has already imported the node's modules.

The cluster tests start more than a thousand nodes, and the imports take most of a node's startup
time. The tests of the launcher and of `kvorum.cluster.testing` start nodes in fresh interpreters.
"""

import multiprocessing
import os
import runpy
import signal
import subprocess
import sys
import threading
import traceback
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

_CONTEXT = multiprocessing.get_context("forkserver")
_CONTEXT.set_forkserver_preload(
    ["kvorum.actors.node.wiring", "kvorum.gateways.web.server", "pkgutil", __name__]
)


class ForkedProcess:
    """Runs a module as `python -m` would, with the methods of `subprocess.Popen`.

    The process appends its standard error to `log`, and exits when the test process does.
    """

    def __init__(self, module: str, arguments: Sequence[str], log: Path) -> None:
        log.touch()
        self._process = _CONTEXT.Process(target=_run, args=(module, arguments, log), daemon=True)
        self._process.start()
        assert self._process.pid is not None
        self.pid = self._process.pid

    def poll(self) -> int | None:
        """Return the exit code, or None if the process is running."""
        return self._process.exitcode

    def wait(self, seconds: float) -> int:
        """Wait for the process to exit and return its exit code."""
        self._process.join(seconds)
        if (code := self.poll()) is None:
            raise subprocess.TimeoutExpired(self._process.name, seconds)
        return code

    def send_signal(self, number: signal.Signals) -> None:
        """Send a signal, unless the process has exited."""
        if self.poll() is None:
            with suppress(ProcessLookupError):
                os.kill(self.pid, number)


def _run(module: str, arguments: Sequence[str], log: Path) -> None:
    with log.open("ab") as file:
        os.dup2(file.fileno(), sys.stderr.fileno())
    threading.Thread(target=_exit_with_tests, daemon=True).start()
    sys.argv[1:] = arguments
    try:
        runpy.run_module(module, run_name="__main__")
    except Exception:  # noqa: BLE001 - reported as the interpreter would
        traceback.print_exc()
        sys.exit(1)


def _exit_with_tests() -> None:
    tests = multiprocessing.parent_process()
    assert tests is not None
    tests.join()
    os.kill(os.getpid(), signal.SIGKILL)
