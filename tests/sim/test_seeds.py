"""Runs the seeded simulations and the mutants through their command lines."""

import subprocess
import sys

import pytest

from tests import ROOT

SLICES = 6  # enough to share among pytest workers; each costs one interpreter start


@pytest.mark.parametrize("piece", range(SLICES))
def test_core_simulation(request: pytest.FixtureRequest, piece: int) -> None:
    """Run in a subprocess, because coverage would slow the simulation several times."""
    seeds: int = request.config.getoption("--seeds")
    start, end = seeds * piece // SLICES, seeds * (piece + 1) // SLICES
    if start < end:
        run("kvorum.sim", f"--seeds={end - start}", f"--from={start}")


@pytest.mark.parametrize("piece", range(SLICES))
def test_node_simulation(request: pytest.FixtureRequest, piece: int) -> None:
    """Check linearizability and exactly-once execution, for a third of the `--seeds` count."""
    seeds: int = request.config.getoption("--seeds") // 3
    start, end = seeds * piece // SLICES, seeds * (piece + 1) // SLICES
    if start < end:
        run("kvorum.sim", "--nodes", f"--seeds={end - start}", f"--from={start}")


def test_every_mutant_is_caught() -> None:
    run("tests.mutants")


def run(module: str, *arguments: str) -> None:
    """Run a module, and fail the test with its output if it exits non-zero."""
    command = [sys.executable, "-m", module, *arguments]
    process = subprocess.run(
        command, cwd=ROOT, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False
    )
    if process.returncode != 0:
        pytest.fail(f"{' '.join(command[1:])}\n{process.stdout}", pytrace=False)
