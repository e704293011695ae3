"""The heavy proofs, each run as the command that the README gives."""

import subprocess
import sys

import pytest

from tests import ROOT

SLICES = 6  # enough pieces for several workers to share; each costs one start of Python


@pytest.mark.parametrize("piece", range(SLICES))
def test_no_seed_breaks_a_law_of_raft(request: pytest.FixtureRequest, piece: int) -> None:
    """Safety after every event, liveness after healing, in every simulated world.

    A process of its own keeps the simulation free of coverage, which would slow it several times.
    """
    seeds: int = request.config.getoption("--seeds")
    first, last = seeds * piece // SLICES, seeds * (piece + 1) // SLICES
    if first < last:
        run("kvorum.sim", f"--seeds={last - first}", f"--from={first}")


@pytest.mark.parametrize("piece", range(SLICES))
def test_no_seed_breaks_a_law_of_whole_nodes(request: pytest.FixtureRequest, piece: int) -> None:
    """Linearizable and exactly once for every clerk, under all faults; half as many worlds."""
    seeds: int = request.config.getoption("--seeds") // 2
    first, last = seeds * piece // SLICES, seeds * (piece + 1) // SLICES
    if first < last:
        run("kvorum.sim", "--nodes", f"--seeds={last - first}", f"--from={first}")


def test_a_disk_may_be_full_until_the_faults_end() -> None:
    """In this world the last flush fails, and the node takes writes again after its next one."""
    run("kvorum.sim", "--nodes", "--seed=901510")


def test_a_wrong_state_is_found_though_snapshots_are_slow() -> None:
    """In this world the third node can compare hashes only if the writes wait for its snapshot."""
    run("kvorum.sim", "--nodes", "--seed=921087")


def test_a_world_wipes_no_disk_that_an_uncommitted_membership_needs() -> None:
    """In this world a late removal left two voters, and then one of them lost its disk."""
    run("kvorum.sim", "--nodes", "--seed=953942")


def test_every_planted_bug_is_caught() -> None:
    run("tests.mutants")


def run(module: str, *arguments: str) -> None:
    """Run one of our commands; if it fails, its output is the test's message."""
    command = [sys.executable, "-m", module, *arguments]
    done = subprocess.run(
        command, cwd=ROOT, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False
    )
    if done.returncode != 0:
        pytest.fail(f"{' '.join(command[1:])}\n{done.stdout}", pytrace=False)
