"""Mutants that stall a cluster only for as long as a fault lasts."""

from tests.mutants.mutant import Mutant

TESTS = "tests/sim/test_liveness.py::"
SLOW_TEST = f"{TESTS}test_a_slow_majority_elects_and_keeps_a_leader"

MUTANTS = (
    Mutant(
        "timeouts-ignore-slow-disks",
        "liveness",
        "raft/timeouts.py",
        "writes = MARGIN * (raft.delays.own_write + raft.delays.quorum_write)",
        "writes = 0",
        "Every candidate times out before its votes are durable.",
        f"{SLOW_TEST}[disks]",
    ),
    Mutant(
        "timeouts-ignore-slow-links",
        "liveness",
        "raft/timeouts.py",
        "min(MARGIN * raft.delays.round_trip, ",
        "min(0, ",
        "Every candidate times out before its votes arrive.",
        f"{SLOW_TEST}[links]",
    ),
    Mutant(
        "sealed-while-waiting",
        "liveness",
        "kv/placement/change_policy.py",
        "if all(map(_is_drained, view.partners(region))):",
        "if True:",
        "A merge seals one parent, while the other waits for a region without a quorum.",
        f"{TESTS}test_regions_serve_and_merge_beside_one_without_a_quorum",
    ),
)
