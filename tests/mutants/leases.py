"""Mutants in the leases of sharded spaces."""

from tests.mutants.mutant import Mutant, mutants_in

TESTS = "tests/sim/test_leases.py::"

in_leased_keys = mutants_in("kv/state/sharded/leased_keys.py")

MUTANTS = (
    in_leased_keys(
        "lagging-replica-ends-lease",
        "leases",
        "if pin < system.next_pin:",
        "if True:",
        "A leader deletes the keys of a lease that its system replica has not seen yet.",
        f"{TESTS}test_a_lagging_leader_deletes_only_the_keys_of_the_earlier_grant",
    ),
    in_leased_keys(
        "reused-lease-loses-keys",
        "leases",
        "if msgpack.decode(row[VALUE]) != command.pin:",
        "if False:",
        "The end of a lease deletes the keys of a later lease with the same ID.",
        f"{TESTS}test_a_lagging_leader_deletes_only_the_keys_of_the_earlier_grant",
    ),
    in_leased_keys(
        "reused-lease-keeps-keys",
        "liveness",
        " and state.pin == pin:",
        ":",
        "The keys of an ended lease stay, because its ID has been granted again.",
        f"{TESTS}test_a_lagging_leader_deletes_only_the_keys_of_the_earlier_grant",
    ),
    in_leased_keys(
        "lease-passes-lock",
        "locks",
        "if txn.machine.transactions.delays_expiry(key, txn.now_ms):",
        "if False:",
        "The end of a lease deletes a locked key.",
        f"{TESTS}test_a_locked_key_is_deleted_once_it_is_unlocked",
    ),
    in_leased_keys(
        "locked-key-outlives-lease",
        "liveness",
        "if is_complete:",
        "if True:",
        "A key that was locked when its lease ended is never deleted.",
        f"{TESTS}test_a_locked_key_is_deleted_once_it_is_unlocked",
    ),
    in_leased_keys(
        "new-leader-ignores-leases",
        "liveness",
        "= index.ATTACHMENTS",
        "= None",
        "A leader deletes only the keys that were attached during its term.",
        f"{TESTS}test_keys_keep_their_lease_across_a_split_and_a_restart",
    ),
    Mutant(
        "write-overtakes-pin",
        "order",
        "kv/clerk/sharded/calls.py",
        "if needed:",
        "if False:",
        "A write overtakes an earlier one that has a lease.",
        f"{TESTS}test_a_write_does_not_overtake_one_that_waits_for_its_pin",
    ),
)
