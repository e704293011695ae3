"""Runs the seeded simulations and the mutants through their command lines."""

import subprocess
import sys

import pytest

pytestmark = pytest.mark.exhaustive

SLICES = 6  # enough to share among pytest workers; each costs one interpreter start

RARE_EVENTS = (
    "keys expired by TTL",
    "nested transactions",
    "writes rejected by an alarm",
    "reads cancelled",
    "reads of cold data",
    "turns without a read index",
    "corrupt states detected",
    "snapshots installed",
    "pauses inside a transaction",
    "revisions split between responses",
    "transactions completed by follow-up reads",
)

NODE_SEEDS_MIN = 100
"""Enough seeds for each of the rare events to occur."""

REGION_EVENTS = (
    "commits across regions",
    "commits with the system region",
    "parts finished by ABORT",
    "parts finished by COMMIT",
    "reads queued for a lock",
    "controller: SplitRegion",
    "controller: StartMerge",
    "controller: MovePeer",
    "controller: DropRegion",
    "deletions in several regions",
    "keys expired by TTL",
    "messages delayed by region",
    "messages dropped by region",
    "nodes removed",
    "nodes wiped",
    "peers damaged",
    "recoveries without a zone",
    "spaces dropped",
    "writes shared by two regions",
)

REGION_SEEDS_MIN = 200
"""Only about one seed in 30 has a part that is finished by COMMIT."""

LASTING_FAULTS = (
    *("slow disks", "slow links", "stalled disks", "full disks", "exhausted disks"),
    *("partitions", "one-way partitions", "crashed nodes"),
)

LIVENESS_SEEDS_MIN = {"--nodes": 100, "--regions": 30}
"""Several of the `LASTING_FAULTS` occur in fewer than one seed in ten."""


@pytest.mark.slow
@pytest.mark.parametrize("options", ["--seeds=30", "--nodes --seeds=15", "--regions --seeds=6"])
def test_short_simulation(options: str) -> None:
    run("kvorum.sim", *options.split())


@pytest.mark.parametrize("piece", range(SLICES))
def test_core_simulation(request: pytest.FixtureRequest, piece: int) -> None:
    seeds: int = request.config.getoption("--seeds")
    start, end = seeds * piece // SLICES, seeds * (piece + 1) // SLICES
    if start < end:
        run("kvorum.sim", f"--seeds={end - start}", f"--from={start}")


def test_node_simulation_passes_and_exercises_every_feature(request: pytest.FixtureRequest) -> None:
    """Check linearizability and exactly-once execution, for a third of the `--seeds` count."""
    seeds = max(NODE_SEEDS_MIN, request.config.getoption("--seeds") // 3)

    assert missing_events("--nodes", seeds, RARE_EVENTS) == set()


def test_region_simulation_passes_and_exercises_every_feature(
    request: pytest.FixtureRequest,
) -> None:
    seeds = max(REGION_SEEDS_MIN, request.config.getoption("--seeds") // 10)

    assert missing_events("--regions", seeds, REGION_EVENTS) == set()


@pytest.mark.parametrize("flag", ["--nodes", "--regions"])
def test_a_majority_makes_progress_under_every_lasting_fault(
    request: pytest.FixtureRequest, flag: str
) -> None:
    seeds = max(LIVENESS_SEEDS_MIN[flag], request.config.getoption("--seeds") // 20)
    faults = LASTING_FAULTS if flag == "--nodes" else ("regions without a quorum",)
    events = tuple(f"lasting faults: {fault}" for fault in faults)

    assert missing_events(f"{flag} --liveness", seeds, events) == set()


def test_every_mutant_is_caught() -> None:
    run("tests.mutants")


def missing_events(flags: str, seeds: int, events: tuple[str, ...]) -> set[str]:
    """Run a simulation, and return those of the events that never occurred."""
    lines = run("kvorum.sim", *flags.split(), f"--seeds={seeds}").splitlines()
    counts = {name: count for count, _, name in (line.strip().partition(" ") for line in lines)}
    return {name for name in events if counts.get(name, "0") == "0"}


def run(module: str, *arguments: str) -> str:
    """Run a module and return its output. Fail the test if it exits non-zero."""
    command = [sys.executable, "-m", module, *arguments]
    process = subprocess.run(
        command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False
    )
    if process.returncode != 0:
        pytest.fail(f"{' '.join(command[1:])}\n{process.stdout}", pytrace=False)
    return process.stdout
