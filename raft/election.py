"""Leader election: campaigns, votes, and when a leader must step down (§5.2, §5.4.1)."""

from ..messages.peer import NOBODY, PreVote, PreVoteReply, RequestVote, RequestVoteReply, TimeoutNow
from . import membership, reads, snapshot, transfer
from .roles import become_candidate, become_leader, become_pre_candidate, reset_to_follower
from .state.quorum import VoteResult, joint_vote_result
from .state.record import Raft, Refusal, Role, RoleChangeCause, RoleChangeReason, header, send


def on_tick(raft: Raft) -> None:
    """One tick: a leader sends heartbeats, all others wait for the election timeout."""
    raft.election_elapsed += 1
    if raft.role is Role.LEADER:
        _tick_leader(raft)
    else:
        reads.expire(raft)
        if raft.election_elapsed >= raft.election_timeout:
            raft.role_change_reason = RoleChangeReason(
                RoleChangeCause.ELECTION_TIMEOUT, raft.election_elapsed
            )
            reset_to_follower(raft)
            campaign(raft)


def campaign(raft: Raft, *, leadership_transfer: bool = False) -> None:
    """Start an election, unless this server could not win or should not lead now."""
    if raft.role is Role.LEADER or not _may_campaign(raft):
        return
    if _must_honor_lease(raft) and not leadership_transfer:
        return
    if raft.config.pre_vote and not leadership_transfer:
        become_pre_candidate(raft)
        for server in _other_voters(raft):
            send(raft, PreVote(*header(raft, server), *_last(raft)))
        _count_pre_votes(raft)
    else:
        _request_votes(raft, leadership_transfer=leadership_transfer)


def on_timeout_now(raft: Raft, message: TimeoutNow) -> None:
    """The leader asks this server to take over (thesis §3.10): campaign at once."""
    if raft.role is Role.FOLLOWER and raft.leader_id == message.source:
        raft.role_change_reason = RoleChangeReason(
            RoleChangeCause.TIMEOUT_NOW, server=message.source
        )
        campaign(raft, leadership_transfer=True)


def has_active_leader(raft: Raft) -> bool:
    """Whether a leader was heard within the shortest timeout: then give no votes (thesis §4.2.3).

    A leader hears itself: check_quorum makes it step down, not another server's campaign.
    """
    if _must_honor_lease(raft):
        return True  # even if a later term made us forget the leader
    if not raft.config.check_quorum or raft.leader_id == NOBODY:
        return False
    return raft.role is Role.LEADER or raft.election_elapsed < raft.config.election_ticks_min


def on_pre_vote(raft: Raft, message: PreVote) -> None:
    """Say whether we would vote for this candidate; this changes no state (thesis §9.6)."""
    granted = raft.role is not Role.LEADER and _is_up_to_date(raft, message)
    send(raft, PreVoteReply(*header(raft, message.source), granted))


def on_request_vote(raft: Raft, message: RequestVote) -> None:
    """Give one vote a term, first come first served, to an up-to-date log (§5.2, §5.4.1)."""
    free = raft.voted_for == NOBODY and raft.leader_id == NOBODY
    granted = (free or raft.voted_for == message.source) and _is_up_to_date(raft, message)
    if granted:
        raft.voted_for = message.source
        raft.election_elapsed = 0
    send(raft, RequestVoteReply(*header(raft, message.source), granted))


def reject_stale_candidate(raft: Raft, message: RequestVote | PreVote) -> None:
    """Tell a candidate of an old term that there is a later one (§5.1)."""
    reply = RequestVoteReply if isinstance(message, RequestVote) else PreVoteReply
    send(raft, reply(*header(raft, message.source), False))


def on_pre_vote_reply(raft: Raft, message: PreVoteReply) -> None:
    """Start the real election as soon as a majority would vote for us."""
    if raft.role is Role.PRE_CANDIDATE:
        raft.votes.setdefault(message.source, message.vote_granted)
        _count_pre_votes(raft)


def on_request_vote_reply(raft: Raft, message: RequestVoteReply) -> None:
    """Become leader as soon as a majority has voted for us."""
    if raft.role is Role.CANDIDATE:
        raft.votes.setdefault(message.source, message.vote_granted)
        count_votes(raft)


def on_durable_vote(raft: Raft) -> None:
    """Count our own vote, now that it is durable: else a crash could let us vote twice (D1)."""
    if raft.role is Role.CANDIDATE and raft.hard_state_is_durable:
        raft.votes[raft.server_id] = True
        count_votes(raft)


def count_votes(raft: Raft) -> None:
    """Become leader, give up, or go on waiting; a leader's own vote must be durable."""
    result = _ballot(raft)
    if result is VoteResult.WON and raft.votes.get(raft.server_id):
        raft.role_change_reason = RoleChangeReason(RoleChangeCause.ELECTED)
        become_leader(raft)
    elif result is VoteResult.LOST:
        raft.role_change_reason = RoleChangeReason(RoleChangeCause.ELECTION_LOST)
        reset_to_follower(raft)


def forget_leader(raft: Raft) -> Refusal | None:
    """The driver knows that the leader is gone: give votes without waiting for the timeout."""
    if raft.config.lease_reads:
        return Refusal.LEASE_READS
    if raft.role is Role.FOLLOWER and raft.leader_id != NOBODY:
        reset_to_follower(raft)
    return None


def _tick_leader(raft: Raft) -> None:
    transfer.on_tick(raft)
    membership.leave_joint(raft)  # it may have waited for a transfer that failed
    snapshot.on_tick(raft)
    if raft.election_elapsed >= raft.config.election_ticks_max:
        raft.election_elapsed = 0
        quorum_active = _is_quorum_active(
            raft
        )  # also without check_quorum: it resets recent_active
        if raft.config.check_quorum and not quorum_active:
            raft.role_change_reason = RoleChangeReason(
                RoleChangeCause.QUORUM_LOST, raft.config.election_ticks_max
            )
            reset_to_follower(raft)
            return
    if raft.write_elapsed >= raft.config.disk_stall_ticks_max and _handle_disk_stall(raft):
        return
    raft.heartbeat_elapsed += 1
    if raft.heartbeat_elapsed >= raft.config.heartbeat_ticks:
        raft.heartbeat_elapsed = 0
        reads.broadcast_heartbeat(raft)
        transfer.try_timeout_now(raft)


def _handle_disk_stall(raft: Raft) -> bool:
    """M8: a leader whose disk stalls transfers leadership, or steps down if that takes too long."""
    overdue = raft.config.disk_stall_ticks_max + raft.config.transfer_ticks_max
    if raft.write_elapsed >= overdue:
        raft.role_change_reason = RoleChangeReason(RoleChangeCause.DISK_STALLED, raft.write_elapsed)
        reset_to_follower(raft)  # even without a successor
        return True
    if not raft.transferee:
        successor = transfer.best_successor(raft)
        if successor != NOBODY:
            transfer.transfer_leader(raft, successor)
    return False


def _is_quorum_active(raft: Raft) -> bool:
    """Whether a majority has answered since the last call."""
    heard = {server: progress.recent_active for server, progress in raft.progress.items()}
    heard[raft.server_id] = True
    for progress in raft.progress.values():
        progress.recent_active = False
    voters, outgoing, *_ = raft.membership
    return joint_vote_result(voters, outgoing, heard) is VoteResult.WON


def _must_honor_lease(raft: Raft) -> bool:
    """R2: whether a leader may hold a lease that relies on this server to elect no other."""
    return raft.config.lease_reads and raft.clock < raft.no_vote_before


def _may_campaign(raft: Raft) -> bool:
    if not membership.is_promotable(raft) or membership.has_unapplied_change(raft):
        return False
    stalled = raft.write_elapsed >= raft.config.disk_stall_ticks_max
    installing = raft.receiving is not None and raft.receiving.verified
    return not stalled and not installing


def _is_up_to_date(raft: Raft, message: RequestVote | PreVote) -> bool:
    theirs = (message.last_log_term, message.last_log_index)
    return theirs >= (raft.log.last_term, raft.log.last_index)


def _count_pre_votes(raft: Raft) -> None:
    result = _ballot(raft)
    if result is VoteResult.WON:
        _request_votes(raft, leadership_transfer=False)
    elif result is VoteResult.LOST:
        raft.role_change_reason = RoleChangeReason(RoleChangeCause.ELECTION_LOST)
        reset_to_follower(raft)


def _request_votes(raft: Raft, *, leadership_transfer: bool) -> None:
    become_candidate(raft)
    for server in _other_voters(raft):
        send(raft, RequestVote(*header(raft, server), *_last(raft), leadership_transfer))


def _ballot(raft: Raft) -> VoteResult:
    voters, outgoing, *_ = raft.membership
    return joint_vote_result(voters, outgoing, raft.votes)


def _other_voters(raft: Raft) -> list[int]:
    voters, outgoing, *_ = raft.membership
    return sorted({*voters, *outgoing} - {raft.server_id})


def _last(raft: Raft) -> tuple[int, int]:
    return raft.log.last_index, raft.log.last_term
