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
    first, last = seeds * piece // SLICES, seeds * (piece + 1) // SLICES
    if first < last:
        run("kvorum.sim", f"--seeds={last - first}", f"--from={first}")


@pytest.mark.parametrize("piece", range(SLICES))
def test_node_simulation(request: pytest.FixtureRequest, piece: int) -> None:
    """Check linearizability and exactly-once execution, for half as many seeds."""
    seeds: int = request.config.getoption("--seeds") // 2
    first, last = seeds * piece // SLICES, seeds * (piece + 1) // SLICES
    if first < last:
        run("kvorum.sim", "--nodes", f"--seeds={last - first}", f"--from={first}")


def test_disk_stays_full_until_the_faults_end() -> None:
    """Regression seed: the last flush fails, and writes resume after the next one."""
    run("kvorum.sim", "--nodes", "--seed=901510")


def test_divergence_is_detected_despite_slow_snapshots() -> None:
    """Regression seed: the third node can compare hashes only if writes wait for its snapshot."""
    run("kvorum.sim", "--nodes", "--seed=921087")


def test_no_disk_needed_by_an_uncommitted_membership_is_wiped() -> None:
    """Regression seed: a delayed removal left two voters, and one then lost its disk."""
    run("kvorum.sim", "--nodes", "--seed=953942")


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
