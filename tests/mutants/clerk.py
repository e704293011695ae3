"""Mutants of the clerk: where a request goes, when it is resent, and what its outcome is."""

from tests.mutants.mutant import Mutant

SELECTOR = "kv/clerk/selector.py"
WRITE_QUEUE = "kv/clerk/write_queue.py"

LIVENESS = "tests/kv/clerk/test_liveness.py::"
RETRIES = "tests/kv/clerk/test_retries.py::"
CORE = "tests/kv/clerk/test_core.py::"
QUEUE = "tests/kv/clerk/test_write_queue.py::"

MUTANTS = (
    Mutant(
        "timeout-resets-timers",
        "liveness",
        SELECTOR,
        "if self._result_at >= self._timed_out_at:",
        "if True:",
        "A clerk with a short timeout never leaves a frozen leader.",
        f"{LIVENESS}test_a_clerk_leaves_a_failed_leader",
    ),
    Mutant(
        "any-result-postpones-resend",
        "liveness",
        SELECTOR,
        "wait.is_in_line and wait.sent_at >= self._earliest_answered",
        "wait.is_in_line",
        "A lost request is never resent while others succeed.",
        f"{LIVENESS}test_a_lost_message_delays_only_its_own_call",
    ),
    Mutant(
        "renewal-waits-in-line",
        "liveness",
        SELECTOR,
        "wait.is_in_line and wait.sent_at",
        "wait.sent_at",
        "A lost renewal is not resent until a long pipeline has drained.",
        f"{RETRIES}test_a_lost_renewal_is_resent_while_other_requests_are_delayed",
    ),
    Mutant(
        "pipeline-resent",
        "retry storm",
        SELECTOR,
        "wait.on_progress(self._result_at)",
        "pass",
        "Requests are resent although they only wait for their turn.",
        f"{RETRIES}test_a_long_pipeline_is_not_resent_while_it_drains",
    ),
    Mutant(
        "resend-interval-unbounded",
        "liveness",
        SELECTOR,
        "min(wait.resends, RESEND_DOUBLINGS_MAX)",
        "wait.resends",
        "After a long outage, a request is not resent for as long again.",
        f"{RETRIES}test_the_resend_interval_doubles_up_to_a_limit",
    ),
    Mutant(
        "slow-leader-left",
        "retry storm",
        SELECTOR,
        "if needs_leader and leader == self.endpoint:",
        "if False:",
        "A slow leader gets every request again, by way of a follower.",
        f"{CORE}test_a_silent_leader_is_neither_left_nor_sent_the_request_again",
    ),
    Mutant(
        "stale-reads-follow-leader",
        "load",
        SELECTOR,
        "now - self._result_at >= SLOW_FOLLOWER_S",
        "self._is_overdue(now)",
        "A backup moves to the leader after one slow page.",
        f"{RETRIES}test_stale_reads_stay_at_a_slow_follower_unless_it_returns_nothing_at_all",
    ),
    Mutant(
        "broken-follower-kept",
        "liveness",
        SELECTOR,
        " or len(self.servers.endpoints) == 1:",
        " or True:",
        "One follower's bug fails all calls of the clerks that start there.",
        f"{RETRIES}test_a_follower_whose_handshake_hits_a_bug_is_left",
    ),
    Mutant(
        "sent-write-reported-failed",
        "outcomes",
        WRITE_QUEUE,
        "Unknown(code) if call.unresolved_sends else Failed(code)",
        "Failed(code)",
        "A write that timed out is reported as failed, and then executed.",
        f"{QUEUE}test_a_sent_write_is_unknown_at_its_deadline_and_becomes_a_noop",
    ),
    Mutant(
        "refusal-clears-other-attempt",
        "outcomes",
        WRITE_QUEUE,
        "if not is_certain or len(matches) != 1:",
        "if not is_certain or not matches:",
        "A refusal is credited to an attempt that may have been executed.",
        f"{QUEUE}test_refusing_a_shorter_second_transmission_leaves_all_of_the_first_in_doubt",
    ),
    Mutant(
        "write-in-doubt-renumbered",
        "exactly once",
        WRITE_QUEUE,
        "[call for call in self._calls if call.unresolved_sends]",
        "[]",
        "A write that an expired session has executed runs again in the next one.",
        f"{QUEUE}test_a_new_session_renumbers_unsent_writes_and_reports_sent_ones_as_unknown",
    ),
    Mutant(
        "writes-resent-behind-refusal",
        "outcomes",
        WRITE_QUEUE,
        "sequence if is_followed else 0",
        "0",
        "Overlapping writes without permission have unknown outcomes.",
        f"{RETRIES}test_overlapping_writes_that_are_refused_certainly_fail",
    ),
)
