"""Mutants in log matching, the commit rule and flow control (§5.3, §5.4)."""

from tests.mutants.mutant import Mutant, mutants_in

in_replication = mutants_in("raft/replication.py")
in_progress = mutants_in("raft/state/progress.py")

MUTANTS = (
    in_replication(
        "figure-8",
        "commit rule",
        "if index <= raft.commit_index or raft.log.term_at(index) != raft.current_term:",
        "if index <= raft.commit_index:",
        "An entry of an earlier term is committed by counting, and overwritten later.",
        "tests/paper/test_5_4_safety.py"
        "::test_entry_of_an_earlier_term_on_a_majority_is_not_committed",
    ),
    in_replication(
        "truncates-without-conflict",
        "log matching",
        "if term != entry.term:",
        "if term is not None or offset == len(entries) - 1:",
        "A late, shorter append erases entries that were acknowledged.",
        "tests/paper/test_5_3_replication.py"
        "::test_follower_keeps_matching_entries_and_replaces_conflicting_ones",
    ),
    in_replication(
        "keeps-conflicting-entries",
        "log matching",
        "if term != entry.term:",
        "if term is None:",
        "A follower acknowledges entries that differ from the leader's.",
        "tests/paper/test_5_3_replication.py"
        "::test_follower_keeps_matching_entries_and_replaces_conflicting_ones",
    ),
    in_replication(
        "no-consistency-check",
        "log matching",
        "if raft.log.term_at(message.prev_log_index) != message.prev_log_term:",
        "if raft.log.term_at(message.prev_log_index) is None:",
        "Entries are appended after a conflicting entry, and the logs diverge for good.",
        "tests/paper/test_5_3_replication.py"
        "::test_follower_rejects_append_that_fails_consistency_check",
    ),
    in_replication(
        "late-append-below-the-commit",
        "log matching",
        "if message.prev_log_index < raft.commit_index:",
        "if message.prev_log_index < 0:",
        "A duplicate append below the compaction point is rejected forever.",
        "tests/paper/test_5_3_replication.py"
        "::test_append_below_commit_index_is_acknowledged_but_not_merged",
    ),
    in_replication(
        "commit-index-decreases",
        "monotonicity",
        "raft.commit_index = max(raft.commit_index, min(message.leader_commit, last_new))",
        "raft.commit_index = min(message.leader_commit, last_new)",
        "A delayed append lowers the commit index.",
        "tests/paper/test_5_3_replication.py::test_stale_commit_index_is_ignored",
    ),
    in_replication(
        "commits-unverified-entries",
        "monotonicity",
        "min(message.leader_commit, last_new))",
        "min(message.leader_commit, raft.log.last_index))",
        "A follower commits entries beyond those known to match the leader's.",
        "tests/paper/test_5_3_replication.py"
        "::test_follower_commits_only_entries_verified_against_the_leader",
    ),
    Mutant(
        "heartbeat-commits-past-match",
        "monotonicity",
        "raft/reads.py",
        "commit = min(progress.match_index, raft.commit_index)",
        "commit = raft.commit_index",
        "A heartbeat makes a follower commit entries that may conflict with the leader's.",
        "tests/paper/test_5_4_safety.py::test_deposed_leaders_uncommitted_entries_are_replaced",
    ),
    in_progress(
        "match-index-decreases",
        "monotonicity",
        "if index <= self.match_index:\n            return False",
        "if index == self.match_index:\n            return False",
        "A delayed ack lowers a follower's match index.",
        "tests/paper/test_5_3_replication.py::test_stale_ack_does_not_lower_match_index",
    ),
    in_replication(
        "match-beyond-the-log",
        "monotonicity",
        "    if match_index > raft.log.last_index:\n"
        "        return  # a faulty peer: it cannot hold entries that we never sent\n",
        "",
        "A faulty peer makes the leader count entries that do not exist.",
        "tests/paper/test_5_3_replication.py::test_ack_beyond_the_leaders_log_commits_nothing",
    ),
    Mutant(
        "applied-index-decreases",
        "monotonicity",
        "raft/ready.py",
        "raft.last_applied = max(raft.last_applied, index)",
        "raft.last_applied = index",
        "A delayed report lowers the applied index.",
        "tests/paper/test_5_3_replication.py::test_stale_apply_report_does_not_lower_applied_index",
    ),
    in_replication(
        "lost-append-never-resent",
        "§5.3",
        "    if progress.match_index < raft.log.last_index or progress.state is"
        " ProgressState.PROBE:\n"
        "        progress.probe_due = True\n",
        "",
        "A follower whose last append was lost lags until the next proposal.",
        "tests/paper/test_5_3_replication.py::test_lost_append_is_retransmitted",
    ),
    in_replication(
        "rejection-does-not-back-up",
        "§5.3",
        "progress.next_index = max(progress.match_index, possible_match) + 1",
        "",
        "The leader probes the same index forever.",
        "tests/paper/test_5_3_replication.py::test_leader_repairs_each_log_of_figure_7",
    ),
    in_replication(
        "stale-rejection-rewinds",
        "§5.3",
        "if message.prev_log_index > progress.match_index:",
        "if message:",
        "A delayed rejection interrupts a healthy pipeline.",
        "tests/paper/test_5_3_replication.py::test_stale_rejection_does_not_lower_next_index",
    ),
    in_replication(
        "follower-skips-nothing",
        "§5.3",
        "possible_match = raft.log.last_possible_match(message.prev_log_index,"
        " message.prev_log_term)",
        "possible_match = min(message.prev_log_index - 1, raft.log.last_index)",
        "A long divergent log is repaired at one entry per round trip.",
        "tests/paper/test_5_3_replication.py::test_rejection_skips_whole_terms",
    ),
    in_replication(
        "commit-sent-only-with-the-next-entry",
        "§5.3",
        "reads.send_heartbeat(raft, server, 0)",
        "continue",
        "Followers learn of the latest commit only at the next heartbeat.",
        "tests/paper/test_5_3_replication.py"
        "::test_leader_applies_a_committed_entry_and_sends_the_commit_index",
    ),
    in_progress(
        "unbounded-window",
        "flow control",
        "return len(self.inflight) >= messages_max or self.inflight_bytes >= bytes_max",
        "return False",
        "A slow follower's unacknowledged appends fill the leader's memory.",
        "tests/scenarios/test_scenarios.py::test_transcript[full_window]",
    ),
    in_progress(
        "window-never-opens-again",
        "flow control",
        "self.inflight_bytes -= self.inflight.popleft()[1]",
        "self.inflight.popleft()",
        "Replication to a follower stops for good after a few megabytes.",
        "tests/raft/state/test_progress.py::test_full_window_pauses_the_pipeline",
    ),
    Mutant(
        "unbounded-append",
        "flow control",
        "raft/state/log.py",
        "return max(first, min(last, self.truncated_index + count))",
        "return last",
        "One message carries the whole log, and exceeds the frame limit.",
        "tests/raft/test_replication.py::test_append_is_bounded_in_bytes",
    ),
    Mutant(
        "unbounded-uncommitted-entries",
        "flow control",
        "raft/core.py",
        "return Refusal.OVERLOADED",
        "pass",
        "A leader without a majority accepts proposals until it runs out of memory.",
        "tests/raft/test_core.py::test_uncommitted_entries_are_bounded",
    ),
    Mutant(
        "pipeline-survives-a-lost-link",
        "flow control",
        "raft/core.py",
        "progress.become_probe()",
        "return",
        "Appends that were dropped with a lost connection are not resent.",
        "tests/scenarios/test_scenarios.py::test_transcript[heartbeat_ends_probe]",
    ),
    Mutant(
        "conflict-below-the-log",
        "§5.3",
        "raft/state/log.py",
        "return min(index, self.truncated_index - 1)",
        "return min(index, self.truncated_index)",
        "The leader probes forever at the start of its log, where the follower conflicts.",
        "tests/raft/test_replication.py"
        "::test_follower_that_conflicts_before_the_log_gets_a_snapshot",
    ),
    in_replication(
        "append-of-too-many-entries",
        "flow control",
        "progress.next_index + ENTRIES_MAX - 1",
        "progress.next_index + ENTRIES_MAX",
        "No peer can decode the append, and it is resent forever.",
        "tests/raft/test_replication.py::test_append_has_no_more_entries_than_a_peer_accepts",
    ),
    in_replication(
        "window-cut-off-by-compaction",
        "flow control",
        "if progress.next_index <= raft.log.truncated_index:",
        "if not progress.inflight and progress.next_index <= raft.log.truncated_index:",
        "The entries after a full window were compacted, and the leader fails an assertion.",
        "tests/raft/test_replication.py::test_paused_follower_gets_a_snapshot_after_compaction",
    ),
)
