"""Leader election: campaigning, voting and stepping down (§5.2, §5.4.1).

A follower that reaches its election timeout becomes a candidate, and wins with the votes of a
majority. Two optional extensions keep a network partition from causing needless elections:

- PreVote (thesis §9.6): a server increments its term only after a majority has confirmed that it
  could win. A partitioned server therefore cannot depose the leader when it reconnects.
- CheckQuorum (thesis §6.2): a leader steps down if a majority stops responding. In return, servers
  ignore vote requests while they are in contact with a leader (thesis §4.2.3).
"""

from ..messages.peer import NOBODY, PreVote, PreVoteReply, RequestVote, RequestVoteReply, TimeoutNow
from . import membership, reads, snapshot, timeouts, transfer
from .roles import become_candidate, become_leader, become_pre_candidate, reset_to_follower
from .state.quorum import VoteResult, joint_vote_result
from .state.record import Raft, Refusal, Role, RoleChangeCause, RoleChangeReason, header, send


def on_tick(raft: Raft) -> None:
    """Advance the election and heartbeat timers by one tick.

    A leader sends heartbeats and checks its quorum when those are due. Any other server starts an
    election when its election timeout expires.
    """
    raft.election_elapsed += 1
    if raft.role is Role.LEADER:
        _tick_leader(raft)
    else:
        if raft.forwarded:
            reads.expire(raft)
        if raft.election_elapsed >= timeouts.election_timeout(raft):
            raft.role_change_reason = RoleChangeReason(
                RoleChangeCause.ELECTION_TIMEOUT, raft.election_elapsed
            )
            raft.awaits_election = False
            reset_to_follower(raft)
            campaign(raft)


def campaign(raft: Raft, *, leadership_transfer: bool = False) -> None:
    """Start an election, unless this server is not eligible to lead right now.

    Args:
        raft: The server that should campaign.
        leadership_transfer: Whether the leader requested this election with TimeoutNow. If so,
            PreVote is skipped and the leader's lease is ignored.
    """
    if raft.role is Role.LEADER or not _may_campaign(raft):
        return
    if _must_honor_lease(raft) and not leadership_transfer:
        return
    if raft.config.pre_vote and not leadership_transfer:
        become_pre_candidate(raft)
        for server in _other_voters(raft):
            send(raft, PreVote(*header(raft, server), *_last_entry_id(raft)))
        _count_pre_votes(raft)
    else:
        _request_votes(raft, leadership_transfer=leadership_transfer)


def on_timeout_now(raft: Raft, message: TimeoutNow) -> None:
    """Campaign immediately, because the leader is transferring leadership (thesis §3.10)."""
    if raft.role is Role.FOLLOWER and raft.leader_id == message.source:
        raft.role_change_reason = RoleChangeReason(
            RoleChangeCause.TIMEOUT_NOW, server=message.source
        )
        campaign(raft, leadership_transfer=True)


def has_active_leader(raft: Raft) -> bool:
    """Return whether this server considers a leader active, and so must ignore vote requests.

    With CheckQuorum, a follower considers its leader active for the minimum election timeout after
    each message from that leader (thesis §4.2.3). A leader considers itself active until it steps
    down. Without CheckQuorum, the result is always False.
    """
    if _must_honor_lease(raft):
        return True  # even if a higher term has since cleared leader_id
    if not raft.config.check_quorum or raft.leader_id == NOBODY:
        return False
    return raft.role is Role.LEADER or raft.election_elapsed < raft.config.election_ticks_min


def on_pre_vote(raft: Raft, message: PreVote) -> None:
    """Tell a pre-candidate whether it could get this server's vote (thesis §9.6).

    The reply is not a promise: no vote is recorded, and the election timer keeps running.

    The exception is when disks are slow. The candidate's RequestVote then leaves long after its
    PreVote, and a server that campaigned meanwhile would split the vote. So this server waits for
    the candidate, but only once per term, in case the candidate cannot receive the reply.
    """
    granted = raft.role is not Role.LEADER and _is_up_to_date(raft, message)
    has_slow_disks = raft.delays.own_write or raft.delays.quorum_write
    if granted and has_slow_disks and raft.deferred_term < raft.current_term:
        raft.deferred_term = raft.current_term
        raft.awaits_election = True
        raft.election_elapsed = 0
    send(raft, PreVoteReply(*header(raft, message.source), granted))


def on_request_vote(raft: Raft, message: RequestVote) -> None:
    """Grant at most one vote per term, to the first up-to-date candidate (§5.2, §5.4.1)."""
    can_vote = raft.voted_for == NOBODY and raft.leader_id == NOBODY
    granted = (can_vote or raft.voted_for == message.source) and _is_up_to_date(raft, message)
    if granted:
        raft.voted_for = message.source
        raft.election_elapsed = 0
    send(raft, RequestVoteReply(*header(raft, message.source), granted))


def reject_stale_candidate(raft: Raft, message: RequestVote | PreVote) -> None:
    """Reject a vote request from an older term. The reply carries the current term (§5.1)."""
    reply = RequestVoteReply if isinstance(message, RequestVote) else PreVoteReply
    send(raft, reply(*header(raft, message.source), False))


def on_pre_vote_reply(raft: Raft, message: PreVoteReply) -> None:
    """Record a pre-vote, and start the real election once a majority has pre-voted yes."""
    if raft.role is Role.PRE_CANDIDATE:
        raft.votes.setdefault(message.source, message.vote_granted)
        _count_pre_votes(raft)


def on_request_vote_reply(raft: Raft, message: RequestVoteReply) -> None:
    """Record a vote, and become leader once a majority has voted for this server."""
    if raft.role is Role.CANDIDATE:
        raft.votes.setdefault(message.source, message.vote_granted)
        count_votes(raft)


def on_durable_vote(raft: Raft) -> None:
    """Count a candidate's vote for itself, now that the vote has been written to disk.

    Counting the vote earlier is unsafe: after a crash, the server could vote again in the same
    term.
    """
    if raft.role is Role.CANDIDATE and raft.hard_state_is_durable:
        raft.votes[raft.server_id] = True
        count_votes(raft)


def count_votes(raft: Raft) -> None:
    """Tally the votes: become leader if the election is won, or follower if it is lost.

    Even with a majority, a candidate waits until its vote for itself is durable.
    """
    result = _tally(raft)
    if result is VoteResult.WON and raft.votes.get(raft.server_id):
        raft.role_change_reason = RoleChangeReason(RoleChangeCause.ELECTED)
        become_leader(raft)
    elif result is VoteResult.LOST:
        raft.role_change_reason = RoleChangeReason(RoleChangeCause.ELECTION_LOST)
        reset_to_follower(raft)


def forget_leader(raft: Raft) -> Refusal | None:
    """Make a follower forget its leader, because the caller knows that the leader is down.

    The follower can then grant votes without waiting for an election timeout.

    Returns:
        `Refusal.LEASE_READS` if lease reads are enabled, because an early vote could elect a new
        leader while the old leader's lease is still valid. Otherwise None.
    """
    if raft.config.lease_reads:
        return Refusal.LEASE_READS
    if raft.role is Role.FOLLOWER and raft.leader_id != NOBODY:
        reset_to_follower(raft)
    return None


def step_down(raft: Raft) -> None:
    """Make a leader a follower, because the caller knows that only another server could commit."""
    if raft.role is Role.LEADER:
        raft.role_change_reason = RoleChangeReason(RoleChangeCause.CANNOT_COMMIT)
        reset_to_follower(raft)


def _tick_leader(raft: Raft) -> None:
    transfer.on_tick(raft)
    membership.leave_joint(raft)  # retry, in case a leadership transfer postponed it
    snapshot.on_tick(raft)
    if raft.election_elapsed >= (timeout := timeouts.quorum_timeout(raft)):
        raft.election_elapsed = 0
        # Called even without check_quorum, because it also resets recent_active.
        quorum_active = _is_quorum_active(raft)
        if raft.config.check_quorum and not quorum_active:
            raft.role_change_reason = RoleChangeReason(RoleChangeCause.QUORUM_LOST, timeout)
            reset_to_follower(raft)
            return
    if _disk_delays_group(raft) and _handle_disk_stall(raft):
        return
    raft.heartbeat_elapsed += 1
    if raft.heartbeat_elapsed >= raft.config.heartbeat_ticks:
        raft.heartbeat_elapsed = 0
        reads.broadcast_heartbeat(raft)
        transfer.try_timeout_now(raft)


def _disk_delays_group(raft: Raft) -> bool:
    """Return whether this leader's disk has stalled, and another leader would do better.

    That is certain if the followers have long since committed entries without this server. If they
    have not, they may be just as slow, or too few.
    """
    stall = timeouts.disk_stall(raft)
    return raft.write_elapsed >= stall and raft.write_overtaken >= stall // 2


def _handle_disk_stall(raft: Raft) -> bool:
    """Give up leadership because this leader's disk has stalled.

    The leader first tries a leadership transfer. If the stall continues, the leader steps down.

    Returns:
        True if this server stepped down.
    """
    deadline = timeouts.disk_stall(raft) + raft.config.transfer_ticks_max
    if raft.write_elapsed >= deadline:
        raft.role_change_reason = RoleChangeReason(RoleChangeCause.DISK_STALLED, raft.write_elapsed)
        reset_to_follower(raft)
        return True
    if not raft.transferee:
        successor = transfer.best_successor(raft)
        if successor != NOBODY:
            transfer.transfer_leader(raft, successor)
    return False


def _is_quorum_active(raft: Raft) -> bool:
    """Return whether a majority has responded to this leader since the last check (CheckQuorum).

    This also clears each follower's `recent_active` flag for the next check.
    """
    active = {server: progress.recent_active for server, progress in raft.progress.items()}
    active[raft.server_id] = True
    for progress in raft.progress.values():
        progress.recent_active = False
    voters, outgoing, *_ = raft.membership
    return joint_vote_result(voters, outgoing, active) is VoteResult.WON


def _must_honor_lease(raft: Raft) -> bool:
    """Return whether this server must not vote or campaign yet, because of a leader lease.

    A leader with a lease serves reads on the assumption that no other leader can be elected.
    """
    return raft.config.lease_reads and raft.clock < raft.no_vote_before


def _may_campaign(raft: Raft) -> bool:
    """Return whether this server is fit to lead, and so may start an election.

    The server must be a voter, and must have applied every committed membership change. Its disk
    must not be stalled, and it must not be installing a snapshot.
    """
    if not membership.is_promotable(raft) or membership.has_unapplied_change(raft):
        return False
    stalled = raft.write_elapsed >= timeouts.disk_stall(raft)
    installing = raft.receiving is not None and raft.receiving.verified
    return not stalled and not installing


def _is_up_to_date(raft: Raft, message: RequestVote | PreVote) -> bool:
    """Return whether the candidate's log is at least as up-to-date as this server's (§5.4.1)."""
    candidate_log = (message.last_log_term, message.last_log_index)
    return candidate_log >= (raft.log.last_term, raft.log.last_index)


def _count_pre_votes(raft: Raft) -> None:
    result = _tally(raft)
    if result is VoteResult.WON:
        _request_votes(raft, leadership_transfer=False)
    elif result is VoteResult.LOST:
        raft.role_change_reason = RoleChangeReason(RoleChangeCause.ELECTION_LOST)
        reset_to_follower(raft)


def _request_votes(raft: Raft, *, leadership_transfer: bool) -> None:
    become_candidate(raft)
    for server in _other_voters(raft):
        send(raft, RequestVote(*header(raft, server), *_last_entry_id(raft), leadership_transfer))


def _tally(raft: Raft) -> VoteResult:
    voters, outgoing, *_ = raft.membership
    return joint_vote_result(voters, outgoing, raft.votes)


def _other_voters(raft: Raft) -> list[int]:
    voters, outgoing, *_ = raft.membership
    return sorted({*voters, *outgoing} - {raft.server_id})


def _last_entry_id(raft: Raft) -> tuple[int, int]:
    return raft.log.last_index, raft.log.last_term
