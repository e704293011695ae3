"""Mutants in the code that splits, moves and routes to regions."""

from tests.mutants.mutant import Mutant

TESTS = "tests/sim/test_regions.py::"
SPLIT_TEST = f"{TESTS}test_a_split_under_load_keeps_every_write_until_the_children_have_them"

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
        "kv/state/regions.py",
        "generation not in (0, record.generation) or ",
        "",
        "A decision of the controller undoes a later change.",
        f"{TESTS}test_a_decision_based_on_an_outdated_record_has_no_effect",
    ),
    Mutant(
        "read-ignores-seal",
        "seal",
        "kv/region/reads.py",
        "    if not machine.is_sealed:\n        return None\n",
        "    return None\n",
        "A sealed region returns a value that its child has overwritten.",
        f"{TESTS}test_a_clerk_with_outdated_routes_does_not_read_from_the_sealed_parent",
    ),
    Mutant(
        "write-in-doubt-resubmitted",
        "exactly once",
        "kv/client/shards.py",
        "if isinstance(outcome, Failed) and call.token is not None:",
        "if call.token is not None:",
        "A child executes a write that its dropped parent has already executed.",
        f"{TESTS}test_a_write_in_doubt_is_not_repeated_after_its_region_is_dropped",
    ),
    Mutant(
        "child-starts-before-seal-is-flushed",
        "seal",
        "kv/placement/replicas.py",
        "0 < sealed_index <= region.state.applied_index",
        "0 < sealed_index",
        "The children lack the writes that were still in the parent's memtable.",
        SPLIT_TEST,
    ),
    Mutant(
        "changed-keys-not-copied-again",
        "split copy",
        "storage/split.py",
        "self._changed.update(dict.fromkeys(keys))",
        "pass",
        "The children lack the writes that were made during the copy.",
        SPLIT_TEST,
    ),
    Mutant(
        "parent-dropped-early",
        "retirement",
        "kv/placement/controller.py",
        "is_needed = not all(map(self._is_established, children))",
        "is_needed = False",
        "The stores delete a sealed region before its children have its keys.",
        SPLIT_TEST,
    ),
    Mutant(
        "route-replaced-before-it-drains",
        "write order",
        "kv/client/routes.py",
        "route.is_closed and not route.writes",
        "route.is_closed",
        "A write reaches a child before an earlier one that is still sent to the parent.",
        f"{TESTS}test_a_write_does_not_overtake_one_that_is_still_sent_to_the_parent",
    ),
    Mutant(
        "children-of-abandoned-split",
        "split copy",
        "kv/placement/replicas.py",
        "is_seal_flushed = is_decided and ",
        "is_seal_flushed = ",
        "A store with an outdated catalog starts the children of a split that was abandoned.",
        f"{TESTS}test_a_store_that_missed_the_end_of_one_split_builds_the_children_of_the_next",
    ),
    Mutant(
        "space-placed-on-a-minority",
        "placement",
        "kv/placement/controller.py",
        "if 2 * len(nodes) > self._replicas(record):",
        "if nodes:",
        "A space with three replicas starts with one, and is lost with its store.",
        f"{TESTS}test_a_new_space_waits_for_a_majority_of_its_stores",
    ),
)
