"""Mutants that break the rules for what must be durable before a message reveals it."""

from tests.mutants.mutant import SIMULATION, Mutant, mutants_in

in_core = mutants_in("raft/core.py")
in_ready = mutants_in("raft/ready.py")

MUTANTS = (
    Mutant(
        "vote-sent-before-durable",
        "durable vote",
        "raft/state/record.py",
        "if raft.hard_state_is_durable:\n        raft.outbox",
        "if True:\n        raft.outbox",
        "A vote is sent before it is durable, so the voter can vote again after a crash.",
        "tests/paper/test_5_1_terms.py::test_vote_is_not_sent_before_it_is_durable",
    ),
    Mutant(
        "own-vote-counted-before-durable",
        "durable vote",
        "raft/roles.py",
        "_become(raft, Role.CANDIDATE, NOBODY)\n    raft.votes = {}",
        "_become(raft, Role.CANDIDATE, NOBODY)\n    raft.votes = {raft.server_id: True}",
        "A candidate wins with its own vote, which a crash would undo.",
        "tests/paper/test_5_1_terms.py::test_own_vote_counts_only_once_durable",
    ),
    in_core(
        "vote-lost-at-restart",
        "one vote",
        "voted_for=hard_state.voted_for,",
        "voted_for=NOBODY,",
        "A restarted server votes a second time in the same term.",
        "tests/paper/test_5_1_terms.py::test_term_and_the_vote_survive_a_crash",
    ),
    Mutant(
        "acknowledged-before-durable",
        "durable log",
        "raft/snapshot.py",
        "if match_index <= raft.log.stable_index:\n        send(raft, reply)",
        "if match_index <= raft.log.last_index:\n        send(raft, reply)",
        "A follower acknowledges entries that are only in memory, so a crash loses a commit.",
        "tests/paper/test_5_3_replication.py::test_follower_acknowledges_only_durable_entries",
    ),
    in_ready(
        "leader-counts-unwritten-entries",
        "durable log",
        "match_index = raft.log.stable_index",
        "match_index = raft.log.last_index",
        "A leader counts entries that were appended after the completed write started.",
        "tests/paper/test_thesis_10_2_1_parallel_writes.py"
        "::test_leader_counts_itself_only_up_to_the_completed_write",
    ),
    in_core(
        "accepts-messages-from-itself",
        "durable log",
        "    if message.source == raft.server_id:\n        return  #",
        "    if message.source == raft.server_id:\n        pass  #",
        "A message with the leader's own ID acknowledges entries that are not on its disk.",
        "tests/raft/test_core.py::test_leader_ignores_acks_that_claim_its_own_id",
    ),
    Mutant(
        "overwritten-counts-as-durable",
        "durable log",
        "raft/membership.py",
        "raft.writing_last = min(raft.writing_last, first - 1)",
        "",
        "ABA: the write of an overwritten entry marks its replacement as durable.",
        "tests/paper/test_thesis_10_2_1_parallel_writes.py"
        "::test_completed_write_does_not_count_for_replacement_entries",
    ),
    Mutant(
        "truncation-keeps-stable",
        "durable log",
        "raft/state/log.py",
        "self.stable_index = min(self.stable_index, first - 1)",
        "",
        "The entry that replaces a conflicting one counts as durable and is never written.",
        "tests/paper/test_5_3_replication.py"
        "::test_follower_keeps_matching_entries_and_replaces_conflicting_ones",
    ),
    Mutant(
        "ack-survives-truncation",
        "durable log",
        "raft/membership.py",
        "isinstance(message, AppendEntriesReply) and message.match_index >= first:",
        "isinstance(message, AppendEntriesReply) and message.match_index < 0:",
        "An acknowledgement is sent although its entries were truncated.",
        "tests/paper/test_thesis_10_2_1_parallel_writes.py"
        "::test_pending_ack_is_dropped_when_its_entries_are_replaced",
    ),
    in_ready(
        "applied-before-durable",
        "durable log",
        "last = min(raft.commit_index, log.stable_index)",
        "last = raft.commit_index",
        "After a crash, the saved state is ahead of the log.",
        "tests/paper/test_thesis_10_2_1_parallel_writes.py"
        "::test_entries_are_applied_only_once_locally_durable",
    ),
    in_ready(
        "two-writes-in-flight",
        "durable vote",
        "    if raft.writing is not None:\n        return None\n",
        "",
        "A second write is issued while the first is still in flight.",
        "tests/paper/test_thesis_10_2_1_parallel_writes.py"
        "::test_entries_queued_behind_a_write_are_batched",
    ),
    in_core(
        "restart-commits-its-whole-log",
        "restart",
        "commit_index = max(hard_state.commit_index, last_applied)",
        "commit_index = log.last_index",
        "A restarted server treats all entries on its disk as committed.",
        SIMULATION,
    ),
    in_core(
        "restart-skips-the-replay",
        "restart",
        "applying_index=last_applied,",
        "applying_index=commit_index,",
        "Entries that were committed but not applied before a restart are never applied.",
        SIMULATION,
    ),
    in_core(
        "restart-loses-commit-index",
        "restart",
        "commit_index = max(hard_state.commit_index, last_applied)",
        "commit_index = last_applied",
        "A restarted server serves reads from a state older than its previous commit index.",
        SIMULATION,
    ),
)
