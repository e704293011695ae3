"""Plant one bug in a copy of the source and see what catches it: tests first, then worlds."""

import json
import os
import shutil
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Sequence
from enum import Enum
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple

from tests import ROOT, preloaded
from tests.mutants.mutant import SIMULATION, Mutant, bugged, plant

COPIED = (
    *("messages", "raft", "raftstore", "kv", "storage", "sim", "bench", "tests", "docs"),
    *("__init__.py", "pyproject.toml"),
)
LEFT_OUT = shutil.ignore_patterns("__pycache__", "mutants")

OPTIONS = ("-x", "-q", "-p", "no:cacheprovider")
WITHOUT_PLUGINS = {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}  # loading them takes longer than a test
TESTS = ("tests/paper", "tests/raft", "tests/messages", "tests/verify", "tests/scenarios")
TEST_SECONDS_MAX = 180
WORLD_SECONDS_MAX = 5


class Outcome(Enum):
    """How a command ended."""

    PASSED = "passed"
    FAILED = "failed"
    HUNG = "hung"  # killed at its deadline; this counts as noticed too


class Verdict(NamedTuple):
    """The test or world that caught a mutant, or None, and how long the hunt took."""

    mutant: Mutant
    catcher: str | None
    seconds: float


class BrokenHuntError(Exception):
    """A command failed for a reason that has nothing to do with a mutant."""


def copy_source(folder: Path) -> Path:
    """Copy what the hunts run, without tests that only compare the text of the source."""
    tree = folder / "kvorum"
    tree.mkdir()
    for name in COPIED:
        source = ROOT / name
        if source.is_dir():
            shutil.copytree(source, tree / name, symlinks=True, ignore=LEFT_OUT)
        else:
            shutil.copy2(source, tree / name)
    (tree / "build/editable").mkdir(parents=True)
    (tree / "build/editable/kvorum").symlink_to("../..")
    return tree


def check_unbugged(tree: Path, mutants: Sequence[Mutant], seeds_first: int) -> None:
    """Check that each bug has its place, and that the expected tests pass without it."""
    for mutant in mutants:
        bugged(mutant, (tree / mutant.file).read_text())
    catchers = {mutant.catcher for mutant in mutants}
    nodes = sorted(catchers - {SIMULATION})
    if nodes and _run_tests(tree, *nodes) is not Outcome.PASSED:
        raise BrokenHuntError("an expected catcher fails without any bug")
    if SIMULATION in catchers and _run_worlds(tree, seeds_first) is not Outcome.PASSED:
        raise BrokenHuntError("the simulation fails without any bug")


def hunt(original: Path, mutant: Mutant, seeds_first: int, seeds_max: int) -> Verdict:
    """Run the expected test, and only if it passes, all tests, then very many worlds."""
    started = time.monotonic()
    with TemporaryDirectory(prefix="kvorum-mutant-") as folder:
        tree = shutil.copytree(original, Path(folder) / "kvorum", symlinks=True)
        plant(mutant, tree)
        catcher = _expected_catcher(mutant, tree, seeds_first)
        if catcher is None:
            catcher = _other_catcher(original, tree, seeds_max)
    return Verdict(mutant, catcher, time.monotonic() - started)


def _expected_catcher(mutant: Mutant, tree: Path, seeds: int) -> str | None:
    if mutant.catcher == SIMULATION:
        outcome = _run_worlds(tree, seeds)
    else:
        outcome = _run_tests(tree, mutant.catcher)
    if outcome is Outcome.PASSED:
        return None
    return mutant.catcher if outcome is Outcome.FAILED else f"{mutant.catcher} (hung)"


def _other_catcher(original: Path, tree: Path, seeds: int) -> str | None:
    if _run_tests(tree, *TESTS) is not Outcome.PASSED:
        if _run_tests(original, *TESTS) is not Outcome.PASSED:
            raise BrokenHuntError("the tests fail without any bug")
        return "another test"
    if _run_worlds(tree, seeds) is not Outcome.PASSED:
        return f"{SIMULATION} of {seeds} worlds"
    return None


class PreloadedPytest(threading.local):
    """A process of preloaded.py for each thread that hunts; it ends with this one."""

    def __init__(self) -> None:
        command = [sys.executable, "-P", preloaded.__file__]
        environment = os.environ | WITHOUT_PLUGINS
        environment.pop("PYTHONPATH", None)  # each tree has its own
        self._process = subprocess.Popen(
            command, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
        )

    def run(self, tree: Path, *arguments: str) -> int:
        """The exit code of pytest in that tree."""
        assert self._process.stdin
        assert self._process.stdout
        request = json.dumps([str(tree), TEST_SECONDS_MAX, arguments])
        print(request, file=self._process.stdin, flush=True)
        return int(self._process.stdout.readline())


PYTEST = PreloadedPytest()


def _run_tests(tree: Path, *nodes: str) -> Outcome:
    code = PYTEST.run(tree, *OPTIONS, *nodes)
    if code == -signal.SIGALRM:
        return Outcome.HUNG
    return _outcome(code, " ".join(nodes), (tree / preloaded.OUTPUT).read_text())


def _run_worlds(tree: Path, seeds: int) -> Outcome:
    command = "kvorum.sim", "--jobs=1", f"--seeds={seeds}"
    try:
        done = subprocess.run(
            (sys.executable, "-m", *command),
            cwd=tree,
            env=os.environ | {"PYTHONPATH": str(tree / "build/editable")},
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=seeds * WORLD_SECONDS_MAX,
            check=False,
        )
    except subprocess.TimeoutExpired:
        return Outcome.HUNG
    return _outcome(done.returncode, " ".join(command), done.stdout)


def _outcome(code: int, command: str, output: str) -> Outcome:
    if code not in {0, 1}:  # such as 4, pytest's for a test that does not exist
        raise BrokenHuntError(f"{command}: exit {code}\n{output}")
    return Outcome.FAILED if code else Outcome.PASSED
