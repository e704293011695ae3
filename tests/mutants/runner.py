"""Applies one mutant to a copy of the source, and finds a test or simulation that fails."""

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

from tests import ROOT
from tests.mutants.mutant import SIMULATION, Mutant, apply_mutant, mutate
from tests.support import preloaded

COPIED = (
    *("messages", "raft", "raftstore", "kv", "storage", "sim", "bench", "tests", "docs"),
    *("actors", "client", "concurrency", "host", "jobs", "net"),
    *("__init__.py", "config", "platforms", "pyproject.toml"),
)
IGNORED = shutil.ignore_patterns("__pycache__", "mutants")

OPTIONS = ("-x", "-q", "-p", "no:cacheprovider")
WITHOUT_PLUGINS = {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}  # loading them takes longer than a test
TESTS = (
    *("tests/paper", "tests/raft", "tests/messages", "tests/sim", "tests/scenarios"),
    "--ignore=tests/sim/test_seeds.py",  # it runs this harness
)
TEST_SECONDS_MAX = 180
SEED_SECONDS_MAX = 5


class Outcome(Enum):
    """How a command ended."""

    PASSED = "passed"
    FAILED = "failed"
    HUNG = "hung"  # killed at its timeout, which counts as caught


class Verdict(NamedTuple):
    """What caught a mutant (None if it survived), and how long that took."""

    mutant: Mutant
    catcher: str | None
    seconds: float


class HarnessError(Exception):
    """A command failed for a reason unrelated to any mutant."""


def copy_source(folder: Path) -> Path:
    """Copy the source into `folder`, omitting tests/mutants, which any mutant would fail."""
    tree = folder / "kvorum"
    tree.mkdir()
    for name in COPIED:
        source = ROOT / name
        if source.is_dir():
            shutil.copytree(source, tree / name, symlinks=True, ignore=IGNORED)
        else:
            shutil.copy2(source, tree / name)
    (tree / "build/editable").mkdir(parents=True)
    (tree / "build/editable/kvorum").symlink_to("../..")
    return tree


def check_baseline(tree: Path, mutants: Sequence[Mutant], seeds_first: int) -> None:
    """Check that every mutant applies, and that the tests meant to catch them pass without them."""
    for mutant in mutants:
        mutate(mutant, (tree / mutant.file).read_text())
    catchers = {mutant.catcher for mutant in mutants}
    nodes = sorted(catchers - {SIMULATION})
    if nodes and _run_tests(tree, *nodes) is not Outcome.PASSED:
        raise HarnessError("an expected catcher fails on unmodified source")
    if SIMULATION in catchers and _run_simulation(tree, seeds_first) is not Outcome.PASSED:
        raise HarnessError("the simulation fails on unmodified source")


def run_mutant(original: Path, mutant: Mutant, seeds_first: int, seeds_max: int) -> Verdict:
    """Run the test expected to catch the mutant. If it passes, try TESTS, then more seeds."""
    started = time.monotonic()
    with TemporaryDirectory(prefix="kvorum-mutant-") as folder:
        tree = shutil.copytree(
            original, Path(folder) / "kvorum", symlinks=True, copy_function=os.link
        )
        (tree / preloaded.OUTPUT).unlink(missing_ok=True)
        apply_mutant(mutant, tree)
        catcher = _expected_catcher(mutant, tree, seeds_first)
        if catcher is None:
            catcher = _other_catcher(original, tree, seeds_max)
    return Verdict(mutant, catcher, time.monotonic() - started)


def _expected_catcher(mutant: Mutant, tree: Path, seeds: int) -> str | None:
    if mutant.catcher == SIMULATION:
        outcome = _run_simulation(tree, seeds)
    else:
        outcome = _run_tests(tree, mutant.catcher)
    if outcome is Outcome.PASSED:
        return None
    return mutant.catcher if outcome is Outcome.FAILED else f"{mutant.catcher} (hung)"


def _other_catcher(original: Path, tree: Path, seeds: int) -> str | None:
    if _run_tests(tree, *TESTS) is not Outcome.PASSED:
        if _run_tests(original, *TESTS) is not Outcome.PASSED:
            raise HarnessError("the tests fail on unmodified source")
        return "another test"
    if _run_simulation(tree, seeds) is not Outcome.PASSED:
        return f"{SIMULATION} with {seeds} seeds"
    return None


class PreloadedPytest(threading.local):
    """One pytest fork server (`preloaded`) per thread. It exits with this process."""

    def __init__(self) -> None:
        command = [sys.executable, "-P", preloaded.__file__]
        environment = os.environ | WITHOUT_PLUGINS
        environment.pop("PYTHONPATH", None)  # each tree has its own
        self._process = subprocess.Popen(
            command, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
        )

    def run(self, tree: Path, *arguments: str) -> int:
        """Run pytest in `tree` and return its exit code."""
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


def _run_simulation(tree: Path, seeds: int) -> Outcome:
    command = "kvorum.sim", "--jobs=1", f"--seeds={seeds}"
    try:
        process = subprocess.run(
            (sys.executable, "-m", *command),
            cwd=tree,
            env=os.environ | {"PYTHONPATH": str(tree / "build/editable")},
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=seeds * SEED_SECONDS_MAX,
            check=False,
        )
    except subprocess.TimeoutExpired:
        return Outcome.HUNG
    return _outcome(process.returncode, " ".join(command), process.stdout)


def _outcome(code: int, command: str, output: str) -> Outcome:
    if code not in {0, 1}:  # for example 4, which pytest returns for an unknown test
        raise HarnessError(f"{command}: exit {code}\n{output}")
    return Outcome.FAILED if code else Outcome.PASSED
