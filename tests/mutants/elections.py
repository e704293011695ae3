"""Mutants in elections, leadership transfer and quorum checks (§5.1, §5.2)."""

from tests.mutants.mutant import SIMULATION, Mutant, mutants_in

in_roles = mutants_in("raft/roles.py")
in_election = mutants_in("raft/election.py")
in_core = mutants_in("raft/core.py")

MUTANTS = (
    in_roles(
        "no-noop-at-start-of-term",
        "first commit",
        'membership.append_own(raft, NOOP, (b"",))',
        "pass",
        "A new leader cannot commit entries of earlier terms until the next proposal.",
        "tests/paper/test_5_2_elections.py::test_leader_starts_term_with_noop_entry",
    ),
    in_election(
        "two-votes-in-a-term",
        "one vote",
        "can_vote = raft.voted_for == NOBODY and raft.leader_id == NOBODY",
        "can_vote = True",
        "A server votes for two candidates in one term, and both can become leader.",
        "tests/paper/test_5_2_elections.py"
        "::test_server_votes_once_per_term_first_come_first_served",
    ),
    in_election(
        "votes-for-shorter-log",
        "§5.4.1",
        "return candidate_log >= (raft.log.last_term, raft.log.last_index)",
        "return candidate_log >= (raft.log.last_term, 0)",
        "A candidate that lacks committed entries is elected.",
        "tests/paper/test_5_4_safety.py::test_voter_rejects_candidate_whose_log_is_less_up_to_date",
    ),
    in_election(
        "votes-for-longer-older-log",
        "§5.4.1",
        "candidate_log = (message.last_log_term, message.last_log_index)\n"
        "    return candidate_log >= (raft.log.last_term, raft.log.last_index)",
        "return message.last_log_index >= raft.log.last_index",
        "A candidate with a longer but older log is elected without the committed entries.",
        "tests/paper/test_5_4_safety.py::test_voter_rejects_candidate_whose_log_is_less_up_to_date",
    ),
    Mutant(
        "half-is-a-majority",
        "§5.2",
        "raft/state/quorum.py",
        "return len(voters) // 2 + 1",
        "return (len(voters) + 1) // 2",
        "In a cluster of four, two disjoint pairs of servers can each form a majority.",
        "tests/paper/test_5_2_elections.py::test_candidate_wins_with_the_votes_of_a_majority",
    ),
    in_roles(
        "vote-kept-into-a-new-term",
        "§5.1",
        "raft.current_term = term\n        raft.voted_for = NOBODY",
        "raft.current_term = term",
        "A vote from an old term carries over into a new one.",
        SIMULATION,
    ),
    in_core(
        "higher-term-ignored",
        "§5.1",
        "become_follower(raft, message.term, NOBODY)  # §5.1",
        "return",
        "A deposed leader never steps down.",
        "tests/paper/test_5_1_terms.py::test_leader_steps_down_on_higher_term",
    ),
    in_core(
        "no-reply-to-stale-candidate",
        "§5.1",
        "election.reject_stale_candidate(raft, message)",
        "return",
        "A candidate from an older term never learns the current one.",
        "tests/paper/test_5_1_terms.py::test_stale_leader_or_candidate_is_sent_current_term",
    ),
    in_core(
        "no-reply-to-stale-leader",
        "disruption",
        "replication.reject_stale_leader(raft, message.source)",
        "return",
        "A server that lost an election in a higher term can never rejoin.",
        "tests/paper/test_5_1_terms.py::test_stale_leader_or_candidate_is_sent_current_term",
    ),
    in_roles(
        "timeouts-not-randomized",
        "stable leader",
        "raft.random.randrange(ticks_min, ticks_max)",
        "raft.random.randrange(ticks_max, ticks_max + 1)",
        "All servers time out together, and split votes repeat forever.",
        "tests/paper/test_5_2_elections.py::test_election_timeouts_are_random_in_a_fixed_interval",
    ),
    in_roles(
        "pre-vote-raises-the-term",
        "stable leader",
        "_become(raft, Role.PRE_CANDIDATE, NOBODY)",
        "raft.current_term += 1\n"
        "    raft.voted_for = NOBODY\n"
        "    _become(raft, Role.PRE_CANDIDATE, NOBODY)",
        "A partitioned server keeps raising its term, and deposes the leader when it rejoins.",
        "tests/paper/test_thesis_9_6_pre_vote.py::test_pre_vote_changes_neither_term_nor_vote",
    ),
    Mutant(
        "pre-vote-off-by-default",
        "stable leader",
        "raft/state/record.py",
        "pre_vote: bool = True",
        "pre_vote: bool = False",
        "With default settings, a server with a faulty link can disrupt the cluster.",
        "tests/paper/test_6_membership.py::test_pre_vote_and_check_quorum_are_on_by_default",
    ),
    in_election(
        "pre-vote-for-any-log",
        "stable leader",
        "granted = raft.role is not Role.LEADER and _is_up_to_date(raft, message)",
        "granted = raft.role is not Role.LEADER",
        "A server with an outdated log wins a pre-vote and raises the term needlessly.",
        "tests/paper/test_thesis_9_6_pre_vote.py::test_pre_vote_is_denied_to_an_outdated_log",
    ),
    in_election(
        "leader-without-quorum-check",
        "stable leader",
        "if raft.config.check_quorum and not quorum_active:",
        "if raft.config.check_quorum and not raft.progress:",
        "A leader partitioned from the majority keeps its clients waiting forever.",
        "tests/paper/test_6_membership.py::test_leader_steps_down_without_a_quorum",
    ),
    in_election(
        "votes-despite-active-leader",
        "disruption",
        "return raft.role is Role.LEADER or raft.election_elapsed < raft.config.election_ticks_min",
        "return False",
        "One server that has lost contact with a healthy leader can depose it.",
        "tests/paper/test_6_membership.py::test_voter_ignores_candidates_while_leader_is_active",
    ),
    in_core(
        "removed-server-campaigns",
        "disruption",
        "    if message.source in committed.removed and message.source not in"
        " committed.outgoing:\n"
        "        return True\n",
        "",
        "A removed server raises the term of the remaining members.",
        "tests/paper/test_6_membership.py::test_removed_server_cannot_raise_the_term",
    ),
    in_election(
        "stalled-disk-keeps-leading",
        "disk stall",
        "    if _disk_delays_group(raft) and _handle_disk_stall(raft):\n        return\n",
        "",
        "A leader with a stalled disk remains leader but can apply nothing.",
        "tests/paper/test_thesis_10_2_1_parallel_writes.py"
        "::test_leader_whose_disk_stalls_transfers_leadership",
    ),
    in_election(
        "stalled-leader-waits-for-a-successor",
        "disk stall",
        "if raft.write_elapsed >= deadline:",
        "if raft.write_elapsed < 0:",
        "A stalled leader without a successor never steps down.",
        "tests/paper/test_thesis_10_2_1_parallel_writes.py"
        "::test_leader_whose_disk_stalls_steps_down_without_a_successor",
    ),
    Mutant(
        "transfer-without-deadline",
        "transfer",
        "raft/transfer.py",
        "if raft.transfer_elapsed >= timeouts.for_writes(raft, raft.config.transfer_ticks_max):",
        "if raft.transfer_elapsed < 0:",
        "Proposals are refused forever if the transferee is dead.",
        "tests/paper/test_thesis_3_10_transfer.py::test_proposals_resume_when_a_transfer_times_out",
    ),
    Mutant(
        "transfer-to-a-lagging-server",
        "transfer",
        "raft/transfer.py",
        "if progress is None or progress.match_index != raft.log.last_index:",
        "if progress is None:",
        "The transferee campaigns with an outdated log, leaving the group without a leader.",
        "tests/paper/test_thesis_3_10_transfer.py"
        "::test_target_is_brought_up_to_date_before_it_campaigns",
    ),
    in_core(
        "proposals-during-a-transfer",
        "transfer",
        "    if raft.transferee:\n        return Refusal.TRANSFERRING\n",
        "",
        "New entries keep the transferee from ever catching up.",
        "tests/paper/test_thesis_3_10_transfer.py::test_leader_refuses_proposals_during_a_transfer",
    ),
    in_core(
        "outgoing-voter-ignored",
        "disruption",
        "if message.source in committed.removed and message.source not in committed.outgoing:",
        "if message.source in committed.removed:",
        "During joint consensus, the only server that can win both majorities is ignored.",
        "tests/scenarios/test_scenarios.py::test_transcript[joint_outgoing_leads]",
    ),
    Mutant(
        "sleeps-through-its-timeout",
        "§5.2",
        "raftstore/store.py",
        "return max(0, timeouts.election_timeout(raft) - raft.election_elapsed - 2)",
        "return max(0, timeouts.election_timeout(raft) - raft.election_elapsed)",
        "A follower sleeps past its election timeout, and campaigns one tick late.",
        SIMULATION,
    ),
    Mutant(
        "sleeps-through-its-quorum-check",
        "disruption",
        "raftstore/store.py",
        "return min(heartbeat, timeouts.quorum_timeout(raft) - raft.election_elapsed)",
        "return heartbeat",
        "A leader that has lost its majority notices only at the next heartbeat.",
        "tests/raftstore/test_idle.py::test_a_leader_wakes_to_check_its_quorum",
    ),
)
