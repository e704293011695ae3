"""Mutants in the code that splits, merges, moves and routes to regions."""

from tests.mutants.mutant import Mutant, mutants_in

TESTS = "tests/sim/test_regions.py::"
MERGE_TESTS = "tests/sim/test_merges.py::"
TTL_TEST = f"{MERGE_TESTS}test_ttls_survive_and_are_copied_again_only_after_much_drift"
SPLIT_TEST = f"{TESTS}test_a_split_under_load_keeps_every_write_until_the_children_have_them"

in_peers = mutants_in("kv/placement/peers.py")

MUTANTS = (
    Mutant(
        "peers-follow-unconfirmed-catalog",
        "peer IDs",
        "kv/placement/placement.py",
        "        self._confirm(now_ms)\n",
        "        self._confirmed_ms = now_ms\n        self._confirm(now_ms)\n",
        "After a restart, an older catalog recreates a deleted peer that has forgotten its votes.",
        f"{TESTS}test_a_restart_with_an_older_catalog_does_not_recreate_a_deleted_peer",
    ),
    Mutant(
        "old-generation-accepted",
        "generations",
        "kv/state/sharded/region_catalog.py",
        "generation not in (0, record.generation) or ",
        "",
        "A decision of the controller undoes a later change.",
        f"{TESTS}test_a_decision_based_on_an_outdated_record_has_no_effect",
    ),
    Mutant(
        "read-ignores-seal",
        "seal",
        "kv/state/machine.py",
        "if not self.is_sealed or type(",
        "if True or type(",
        "A sealed region returns a value that its child has overwritten.",
        f"{TESTS}test_a_clerk_with_outdated_routes_does_not_read_from_the_sealed_parent",
    ),
    Mutant(
        "write-in-doubt-resubmitted",
        "exactly once",
        "kv/clerk/sharded/calls.py",
        "if isinstance(outcome, Failed) and call.token is not None:",
        "if call.token is not None:",
        "A child executes a write that its dropped parent has already executed.",
        f"{TESTS}test_a_write_in_doubt_is_not_repeated_after_its_region_is_dropped",
    ),
    in_peers(
        "child-starts-before-seal-is-flushed",
        "seal",
        "0 < sealed_index <= region.state.applied_index",
        "0 < sealed_index",
        "The children lack the writes that were still in the parent's memtable.",
        SPLIT_TEST,
    ),
    Mutant(
        "changed-keys-not-copied-again",
        "split copy",
        "storage/split.py",
        "source.changed = sorted({*source.changed, *keys}, reverse=True)",
        "pass",
        "The children lack the writes that were made during the copy.",
        SPLIT_TEST,
    ),
    Mutant(
        "parent-dropped-early",
        "retirement",
        "kv/placement/view.py",
        "each.has_committed or each.state is RegionState.SEALED",
        "True",
        "The stores delete a sealed region before its children have its keys.",
        SPLIT_TEST,
    ),
    Mutant(
        "route-replaced-before-it-drains",
        "write order",
        "kv/clerk/sharded/routes.py",
        "route.is_closed and not route.writes",
        "route.is_closed",
        "A write reaches a child before an earlier one that is still sent to the parent.",
        f"{TESTS}test_a_write_does_not_overtake_one_that_is_still_sent_to_the_parent",
    ),
    in_peers(
        "children-of-abandoned-split",
        "split copy",
        "is_final = is_decided and ",
        "is_final = ",
        "A store with an outdated catalog starts the children of a split that was abandoned.",
        f"{TESTS}test_a_store_that_missed_the_end_of_one_split_builds_the_children_of_the_next",
    ),
    in_peers(
        "merged-child-starts-after-one-seal",
        "seal",
        "all(map(_is_seal_flushed, [region, *parents]))",
        "_is_seal_flushed(region)",
        "A child and its second parent both own a key.",
        f"{MERGE_TESTS}test_a_child_waits_for_the_second_seal",
    ),
    Mutant(
        "merge-does-not-shift-deadlines",
        "split copy",
        "storage/split.py",
        "_shifted(record, source.shift_ms)",
        "record",
        "The keys of the parent whose clock is behind expire early.",
        TTL_TEST,
    ),
    Mutant(
        "merged-child-takes-later-clock",
        "split copy",
        "kv/state/sharded/region_catalog.py",
        "return min(with_ttls), shifts",
        "return max(with_ttls), shifts",
        "Keys expire early by as much as the parents' clocks drifted during the copy.",
        TTL_TEST,
    ),
    Mutant(
        "cancelled-move-removes-both-peers",
        "placement",
        "raftstore/reconcile.py",
        "if any(server in membership.removed for server in desired.voters):",
        "if False:",
        "A leader with an outdated catalog removes both the source and the target of a move.",
        "tests/raftstore/test_regions.py::test_a_move_and_its_cancellation_do_not_both_remove_a_peer",
    ),
    Mutant(
        "space-placed-on-a-minority",
        "placement",
        "kv/placement/repair_policy.py",
        "if 2 * len(nodes) > replicas:",
        "if nodes:",
        "A space with three replicas starts with one, and is lost with its store.",
        f"{TESTS}test_a_new_space_waits_for_a_majority_of_its_stores",
    ),
)
