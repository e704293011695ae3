"""Linearizable reads that bypass the log: ReadIndex, leases and follower reads (thesis §6.4).

The leader records its commit index, then confirms that it is still the leader: it sends a numbered
round of heartbeats and waits for a majority to acknowledge that round or a later one. One round
serves every read that was queued when it started. Round numbers are never reused, so a delayed
reply cannot confirm a newer read.
"""

from collections.abc import Iterable

from ..messages.peer import NOBODY, Heartbeat, HeartbeatReply, ReadIndex, ReadIndexReply
from . import timeouts
from .state.quorum import joint_committed_index
from .state.record import ForwardedReads, Raft, ReadRound, ReadState, Refusal, Role, header, send


def read(raft: Raft, context: int, *, lease: bool = False) -> Refusal | None:
    """Request a read index. The result arrives as a `ReadState` in a later `Ready`.

    A follower forwards the request to its leader.

    Args:
        raft: The server that received the read.
        context: An ID chosen by the caller, returned in the `ReadState`.
        lease: Skip the heartbeat round if this server holds a valid leader lease.

    Returns:
        None if the request was accepted, otherwise the reason it was refused.
    """
    if raft.role is not Role.LEADER and raft.leader_id == NOBODY:
        return Refusal.NOT_LEADER
    if _reads_pending(raft) >= raft.config.reads_max:
        return Refusal.OVERLOADED
    if raft.role is not Role.LEADER:
        raft.reads_to_forward.append(context)
    elif lease and has_lease(raft):
        raft.read_states.append(ReadState(context, raft.commit_index))
    else:
        raft.reads_waiting.append((raft.server_id, context))
    return None


def has_lease(raft: Raft) -> bool:
    """Return whether this leader holds a valid lease, and so can serve reads without a quorum.

    The lease is safe only if clocks drift by no more than `lease_drift_percent`.
    """
    return (
        raft.config.lease_reads
        and raft.clock < raft.lease_until
        and not raft.lease_disabled
        and _has_committed_in_term(raft)
    )


def begin_round(raft: Raft) -> None:
    """Send one round of heartbeats to confirm leadership for all queued ReadIndex reads.

    Nothing is sent until the leader has committed an entry in its own term. Before that, the
    leader's commit index may lag behind that of an earlier leader (§8).
    """
    if not _has_committed_in_term(raft):
        return
    broadcast_heartbeat(raft)
    reads = tuple(raft.reads_waiting)
    raft.reads_waiting.clear()
    raft.reads_in_rounds += len(reads)
    raft.read_rounds.append(ReadRound(raft.round_number, raft.commit_index, reads))
    _confirm_single_voter(raft)


def broadcast_heartbeat(raft: Raft) -> None:
    """Send a heartbeat with a new round number to every other server."""
    raft.round_number += 1
    if raft.config.lease_reads:
        expired = raft.clock - raft.config.lease_ticks()
        while raft.rounds_sent and raft.rounds_sent[0][1] <= expired:
            raft.rounds_sent.popleft()  # too old to extend the lease
        raft.rounds_sent.append((raft.round_number, raft.clock))
    raft.progress[raft.server_id].read_round = raft.round_number
    for server in raft.progress:
        if server != raft.server_id:
            send_heartbeat(raft, server, raft.round_number)
    _confirm_single_voter(raft)


def send_heartbeat(raft: Raft, server: int, round_number: int) -> None:
    """Send a heartbeat to one follower.

    The follower echoes `round_number` in its reply, which confirms leadership for reads. A
    `round_number` of 0 only announces the commit index, and gets no reply.

    The commit index is capped at the follower's match index, because the follower's entries beyond
    that index may differ from the leader's.
    """
    progress = raft.progress[server]
    commit = min(progress.match_index, raft.commit_index)
    progress.commit_sent = max(progress.commit_sent, commit)
    send(raft, Heartbeat(*header(raft, server), commit, round_number))


def on_heartbeat_reply(raft: Raft, message: HeartbeatReply) -> None:
    """Record a heartbeat reply, and release the reads that a majority has now confirmed."""
    progress = raft.progress[message.source]
    if progress.read_round < message.read_round <= raft.round_number:
        progress.read_round = message.read_round
        _confirm(raft)


def forward(raft: Raft) -> None:
    """Forward this follower's queued reads to the leader, as a single ReadIndex request."""
    # Until the term is on disk, `send` buffers only the latest message of each type, so a second
    # ReadIndex would replace the first. Keep the reads queued until then.
    if not raft.hard_state_is_durable:
        return
    assert raft.leader_id != NOBODY
    raft.read_number += 1
    raft.forwarded[raft.read_number] = ForwardedReads(tuple(raft.reads_to_forward), raft.clock)
    raft.reads_forwarded += len(raft.reads_to_forward)
    raft.reads_to_forward.clear()
    send(raft, ReadIndex(*header(raft, raft.leader_id), raft.read_number))


def on_read_index(raft: Raft, message: ReadIndex) -> None:
    """Queue a follower's ReadIndex request until the leader's next round of heartbeats.

    The request is dropped if the queue is full.
    """
    if raft.role is Role.LEADER and _reads_pending(raft) < raft.config.reads_max:
        raft.reads_waiting.append((message.source, message.read_id))


def on_read_index_reply(raft: Raft, message: ReadIndexReply) -> None:
    """Handle the leader's reply to a ReadIndex request that this follower sent.

    The reads that waited for this reply appear in the next `Ready`. The caller serves them once it
    has applied the log up to the read index.
    """
    config, extra = raft.config, raft.forward_extra_ticks
    if request := raft.forwarded.get(message.read_id):
        raft.forward_extra_ticks = min(extra, timeouts.MARGIN * (raft.clock - request.sent_at))
        contexts = _take_forwarded(raft, message.read_id)
        raft.read_states += [ReadState(context, message.read_index) for context in contexts]
    else:  # the leader may need a slow link for its quorum, which this server cannot measure
        raft.forward_extra_ticks = min(extra + config.election_ticks_max, config.delay_ticks_max)


def expire(raft: Raft) -> None:
    """Fail the forwarded reads that the leader has not answered within an election timeout."""
    cutoff = raft.clock - timeouts.for_writes(raft, raft.config.election_ticks_max)
    cutoff -= raft.forward_extra_ticks
    for read_id in [
        read_id for read_id, request in raft.forwarded.items() if request.sent_at <= cutoff
    ]:
        _fail(raft, _take_forwarded(raft, read_id))


def abandon(raft: Raft) -> None:
    """Fail this server's pending reads, because its role or its leader has changed.

    The leader lease, which allows reads without a round of heartbeats, also ends. Reads that
    followers forwarded to this server are dropped without a reply.
    """
    for request in raft.forwarded.values():
        _fail(raft, request.contexts)
    _fail(raft, raft.reads_to_forward)
    in_rounds = [read for read_round in raft.read_rounds for read in read_round.reads]
    as_leader = [*in_rounds, *raft.reads_waiting]
    _fail(raft, [context for server, context in as_leader if server == raft.server_id])
    raft.forwarded.clear()
    raft.reads_forwarded = 0
    raft.reads_to_forward.clear()
    raft.reads_waiting.clear()
    raft.read_rounds.clear()
    raft.rounds_sent.clear()
    raft.reads_in_rounds = 0
    raft.lease_until = 0
    raft.lease_disabled = False


def _confirm_single_voter(raft: Raft) -> None:
    """Confirm pending reads immediately if this leader is the only voter.

    Reads are normally confirmed by heartbeat replies, but a single voter needs none.
    """
    if len(raft.membership.voters) == 1:
        _confirm(raft)


def _confirm(raft: Raft) -> None:
    """Release the reads whose heartbeat a majority has acknowledged, and extend the lease."""
    rounds = {server: progress.read_round for server, progress in raft.progress.items()}
    membership = raft.membership
    confirmed = joint_committed_index(membership.voters, membership.outgoing, rounds)
    while raft.read_rounds and raft.read_rounds[0].read_round <= confirmed:
        read_round = raft.read_rounds.popleft()
        raft.reads_in_rounds -= len(read_round.reads)
        for server, read_id in read_round.reads:
            _release(raft, server, read_id, read_round.read_index)
    while raft.rounds_sent and raft.rounds_sent[0][0] <= confirmed:
        _, sent_at = raft.rounds_sent.popleft()
        raft.lease_until = sent_at + raft.config.lease_ticks()


def _release(raft: Raft, server: int, read_id: int, read_index: int) -> None:
    if server == raft.server_id:
        raft.read_states.append(ReadState(read_id, read_index))
    else:
        send(raft, ReadIndexReply(*header(raft, server), read_id, read_index))


def _take_forwarded(raft: Raft, read_id: int) -> tuple[int, ...]:
    contexts = raft.forwarded.pop(read_id).contexts
    raft.reads_forwarded -= len(contexts)
    return contexts


def _fail(raft: Raft, contexts: Iterable[int]) -> None:
    raft.read_states += [ReadState(context, None) for context in contexts]


def _has_committed_in_term(raft: Raft) -> bool:
    return raft.log.term_at(raft.commit_index) == raft.current_term


def _reads_pending(raft: Raft) -> int:
    as_follower = len(raft.reads_to_forward) + raft.reads_forwarded
    as_leader = len(raft.reads_waiting) + raft.reads_in_rounds
    return as_follower + as_leader
