"""Mutants in the code that pauses and resumes long commands."""

from tests.mutants.mutant import Mutant

TESTS = "tests/kv/region/test_slices.py::"
LEASE_TEST = f"{TESTS}test_under_continuous_long_commands_only_dead_clients_lose_their_leases"

MUTANTS = (
    Mutant(
        "reader-sees-uncommitted-revision",
        "atomicity",
        "kv/state/txn.py",
        "LATEST if type(view) is WriteTxn else position_of(self.revision + 1, 0)",
        "LATEST",
        "A stale read sees half of a range delete.",
        f"{TESTS}test_readers_see_none_of_a_long_command_until_it_commits",
    ),
    Mutant(
        "watch-sees-uncommitted-revision",
        "atomicity",
        "kv/state/txn.py",
        "self._checked_position(after, offset), position_of(self.revision + 1, 0)",
        "self._checked_position(after, offset), LATEST",
        "A watch receives the events of a transaction that is later rolled back.",
        f"{TESTS}test_readers_see_none_of_a_long_command_until_it_commits",
    ),
    Mutant(
        "flush-in-mid-entry",
        "atomicity",
        "kv/region/region.py",
        "self._wants_flush = self.applier.is_mid_entry",
        "self._wants_flush = False",
        "Half of an entry reaches the disk, and a restart applies that half again.",
        f"{TESTS}test_a_flush_waits_for_the_end_of_the_entry",
    ),
    Mutant(
        "rollback-stops-early",
        "atomicity",
        "kv/state/txn.py",
        "while keyspace.undo(",
        "if keyspace.undo(",
        "Only the last batch of a rejected transaction's changes is undone.",
        f"{TESTS}test_a_rollback_undoes_every_slice",
    ),
    Mutant(
        "applied-index-advanced-early",
        "read index",
        "kv/state/machine.py",
        "        membership = self.applied.membership\n",
        "        membership, self.applied_index = self.applied.membership, log_index\n",
        "A linearizable read is served before the entry at its read index has been applied.",
        f"{TESTS}test_only_writes_and_linearizable_reads_wait_for_a_long_command",
    ),
    Mutant(
        "stale-read-waits-for-long-command",
        "atomicity",
        "kv/region/reads.py",
        "self._stale.append(",
        "self._indexed.append(",
        "A stale read queues behind a linearizable read that waits for a long command.",
        f"{TESTS}test_only_writes_and_linearizable_reads_wait_for_a_long_command",
    ),
    Mutant(
        "paused-command-outlives-snapshot",
        "atomicity",
        "kv/region/region.py",
        "        self.applier.restart(self.machine)\n",
        "",
        "A node keeps applying entries to the state that a snapshot has replaced.",
        f"{TESTS}test_a_snapshot_replaces_a_paused_command_and_clients_retry_their_paused_reads",
    ),
    Mutant(
        "no-lease-grace",
        "lease grace",
        "kv/region/region.py",
        "lease_grace_ms=self._lease_grace.ms,",
        "lease_grace_ms=0,",
        "A lease expires while its renewal waits for a long command.",
        LEASE_TEST,
    ),
    Mutant(
        "lease-grace-adds-up",
        "lease grace",
        "kv/region/applier.py",
        "grace_ms = GRACE_DELAYS * (",
        "grace_ms = self.ms + GRACE_DELAYS * (",
        "Continuous long commands keep the leases of dead clients alive.",
        LEASE_TEST,
    ),
    Mutant(
        "long-commands-starve-renewals",
        "lease grace",
        "kv/state/machine.py",
        "or cost_of(operation) is Cost.HEAVY",
        "or True",
        "A renewal is refused whenever it follows a long command in the same entry.",
        LEASE_TEST,
    ),
)
