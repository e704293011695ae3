"""A shared cluster, and subprocesses that use it, for the tests of recipes and of jobs."""

import inspect
import os
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import nullcontext
from pathlib import Path

import pytest

from kvorum import Clerk, Cluster
from tests.support.eager import eager_tasks


class Program:
    """A task from programs.py, running in its own process."""

    def __init__(
        self, path: Path, endpoints: str, task: str, name: str, calls: int, fault: signal.Signals
    ) -> None:
        arguments = [endpoints, task, name, str(calls), str(int(fault))]
        self._process = subprocess.Popen(
            [sys.executable, str(path), *arguments], stderr=subprocess.PIPE, text=True
        )
        self._is_stopped = False

    def wait(self) -> None:
        """Wait until the process has stopped itself or exited."""
        if self._is_stopped or self._process.returncode is not None:
            return
        _, status = os.waitpid(self._process.pid, os.WUNTRACED)
        if os.WIFSTOPPED(status):
            self._is_stopped = True
        else:
            self._process.returncode = os.waitstatus_to_exitcode(status)

    def pause(self) -> None:
        self._process.send_signal(signal.SIGSTOP)
        self.wait()

    def resume(self) -> None:
        self._process.send_signal(signal.SIGCONT)
        self._is_stopped = False

    @property
    def exit_code(self) -> int | None:
        return self._process.poll()

    def terminate(self) -> None:
        self._process.terminate()

    def kill(self) -> None:
        with self._process:
            self._process.kill()

    def join(self) -> str:
        """Wait for the process to exit, and return the last line of its standard error."""
        _, errors = self._process.communicate(timeout=60)
        return (errors.splitlines() or [""])[-1]


Run = Callable[..., Program]


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    """Run each test that uses asyncio a second time, with eager tasks."""
    test = metafunc.function
    if inspect.iscoroutinefunction(test) or "asyncio" in test.__code__.co_names:
        metafunc.parametrize("_tasks", ["lazy", "eager"], indirect=True)


@pytest.fixture(autouse=True)
def _tasks(request) -> Iterator[None]:
    kind = getattr(request, "param", None)
    with eager_tasks() if kind == "eager" else nullcontext():
        if kind:  # both runs use the same keys
            request.getfixturevalue("clerk").delete_prefix("")
        yield


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    """Start three nodes. Tests must leave them running."""
    with Cluster(nodes=3) as resource:
        yield resource


@pytest.fixture
def clerk(cluster: Cluster) -> Iterator[Clerk]:
    with cluster.clerk(timeout=30) as resource:
        yield resource


@pytest.fixture
def run(cluster: Cluster, programs_path: Path) -> Iterator[Run]:
    """Return a function that starts a program, which signals itself after `calls` requests."""
    programs: list[Program] = []

    def run(
        task: str, name: str, calls: int = 0, fault: signal.Signals = signal.SIGSTOP
    ) -> Program:
        programs.append(
            Program(programs_path, ",".join(cluster.endpoints), task, name, calls, fault)
        )
        return programs[-1]

    try:
        yield run
    finally:
        for program in programs:
            program.kill()
