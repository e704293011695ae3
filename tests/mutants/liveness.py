"""Mutants that stall a cluster only for as long as a fault lasts."""

from tests.mutants.mutant import Mutant

TESTS = "tests/sim/test_liveness.py::"
CHANGES = "tests/sim/test_changes_under_faults.py::"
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
        "isolated-leader-keeps-leading",
        "liveness",
        "raft/election.py",
        "quorum_active = _is_quorum_active(raft)",
        "quorum_active = _is_quorum_active(raft) or True",
        "A leader that receives nothing commits nothing, but its heartbeats prevent an election.",
        f"{TESTS}test_a_majority_makes_progress_beside_an_isolated_minority[inbound]",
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
    Mutant(
        "merge-sealed-under-two-leaders",
        "liveness",
        "kv/placement/change_policy.py",
        "ONE_LEADER_REPORTS = 10",
        "ONE_LEADER_REPORTS = 0",
        "Each leader misses the other's seal, so only one store builds the child.",
        f"{CHANGES}test_a_merge_keeps_serving_if_the_link_between_its_leaders_breaks[before]",
    ),
)
