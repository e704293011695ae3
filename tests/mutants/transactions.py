"""Mutants in the protocol of transactions across regions."""

from tests.mutants.mutant import Mutant

TESTS = "tests/sim/test_transactions.py::"
STATE = "kv/state/sharded/two_phase_commit.py"
WAIT_TEST = f"{TESTS}test_writes_and_expiry_wait_for_a_lock_but_other_keys_do_not"

MUTANTS = (
    Mutant(
        "decide-after-abort",
        "atomicity",
        STATE,
        " or transaction in self._aborts):",
        "):",
        "The decider commits a transaction whose participant has discarded its part.",
        f"{TESTS}test_a_slow_clerk_starts_again_after_an_abort[256]",
    ),
    Mutant(
        "decide-in-old-epoch",
        "atomicity",
        STATE,
        "epoch != self.epoch or ",
        "",
        "The decider commits a transaction whose abort it has forgotten.",
        f"{TESTS}test_a_slow_clerk_starts_again_after_an_abort[1]",
    ),
    Mutant(
        "decision-discarded-early",
        "atomicity",
        STATE,
        "if one != source)",
        "if False)",
        "A participant that was down is told to abort a committed transaction.",
        f"{TESTS}test_a_decision_is_kept_for_a_participant_that_is_down",
    ),
    Mutant(
        "read-passes-lock",
        "locks",
        "kv/state/machine.py",
        "if self.transactions.locks and not is_stale:",
        "if False:",
        "A read misses a transaction that has committed.",
        f"{TESTS}test_the_regions_finish_the_transaction_of_a_dead_clerk[Finish-values1]",
    ),
    Mutant(
        "write-passes-lock",
        "locks",
        STATE,
        "return self._delays(session, ",
        "return False and self._delays(session, ",
        "A prepared part is applied to another value than the one that it was checked against.",
        WAIT_TEST,
    ),
    Mutant(
        "expiry-passes-lock",
        "locks",
        STATE,
        "return self._delays(key, ",
        "return False and self._delays(key, ",
        "A key expires between the two phases.",
        WAIT_TEST,
    ),
    Mutant(
        "locks-lost-in-split",
        "locks",
        STATE,
        "not (self.locks or self.decisions)",
        "not self.decisions",
        "A participant is split before it has applied a committed transaction.",
        f"{TESTS}test_a_transaction_gets_its_results_after_a_split[participant-Finish]",
    ),
    Mutant(
        "transactions-jump-the-queue",
        "liveness",
        STATE,
        "ahead += footprint.conflicts_with(waiter.footprint)",
        "pass",
        "Readers whose locks overlap keep a writer waiting forever.",
        f"{TESTS}test_overlapping_readers_do_not_starve_a_writer",
    ),
    Mutant(
        "backup-passes-lock",
        "backup",
        "kv/commands/footprint.py",
        "(self.is_barrier and bool(other.writes))",
        "False",
        "A backup has the decider's part of a transaction, but not the participant's.",
        f"{TESTS}test_a_backup_waits_for_a_transaction_that_is_partly_applied",
    ),
    Mutant(
        "transaction-passes-backup",
        "backup",
        STATE,
        "if footprint.writes and any(",
        "if False and any(",
        "A backup has the participant's part of a transaction, but not the decider's.",
        f"{TESTS}test_a_backup_delays_only_transactions_across_regions",
    ),
)
