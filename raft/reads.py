"""Linearizable reads without log entries: ReadIndex, leases, reads at followers (thesis §6.4).

The leader notes its commit index, then makes sure that it still leads: it sends a numbered round of
heartbeats, and waits until a majority has answered this round or a later one. A round serves all
reads that waited when it began. Numbers are never reused: a late reply confirms no new read (R1).
"""

from collections.abc import Iterable

from ..messages.peer import NOBODY, Heartbeat, HeartbeatReply, ReadIndex, ReadIndexReply
from .state.quorum import joint_committed_index
from .state.record import ForwardedReads, Raft, ReadRound, ReadState, Refusal, Role, header, send


def read(raft: Raft, context: int, *, lease: bool = False) -> Refusal | None:
    """Ask for a read index; a later Ready has a ReadState with this context."""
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
    """Whether no other server can lead yet, if clocks drift no more than configured (R2)."""
    return (
        raft.config.lease_reads
        and raft.clock < raft.lease_until
        and not raft.lease_disabled
        and _has_committed_in_term(raft)
    )


def begin_round(raft: Raft) -> None:
    """Start one round for all waiting reads, but not before the term's first commit (M1).

    Until then a new leader may not know all that earlier leaders committed (§8).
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
            raft.rounds_sent.popleft()  # an answer to it would grant no lease any more
        raft.rounds_sent.append((raft.round_number, raft.clock))
    raft.progress[raft.server_id].read_round = raft.round_number
    for server in raft.progress:
        if server != raft.server_id:
            send_heartbeat(raft, server, raft.round_number)
    _confirm_single_voter(raft)


def send_heartbeat(raft: Raft, server: int, number: int) -> None:
    """Send a heartbeat that commits only entries which server holds; 0 asks for no reply."""
    progress = raft.progress[server]
    commit = min(progress.match_index, raft.commit_index)
    progress.commit_sent = max(progress.commit_sent, commit)
    send(raft, Heartbeat(*header(raft, server), commit, number))


def on_heartbeat_reply(raft: Raft, message: HeartbeatReply) -> None:
    """Count a server's confirmation that we lead; replication.py handles the rest of the reply."""
    progress = raft.progress[message.source]
    if progress.read_round < message.read_round <= raft.round_number:
        progress.read_round = message.read_round
        _confirm(raft)


def forward(raft: Raft) -> None:
    """A follower asks its leader for one read index for all waiting reads, with a new id.

    Not before its term is durable: until then send() would keep only the last of several requests.
    """
    if not raft.hard_state_is_durable:
        return
    assert raft.leader_id != NOBODY
    raft.read_number += 1
    raft.forwarded[raft.read_number] = ForwardedReads(tuple(raft.reads_to_forward), raft.clock)
    raft.reads_forwarded += len(raft.reads_to_forward)
    raft.reads_to_forward.clear()
    send(raft, ReadIndex(*header(raft, raft.leader_id), raft.read_number))


def on_read_index(raft: Raft, message: ReadIndex) -> None:
    """Let a follower's reads wait for the next round; at the bound drop them: it asks again."""
    if raft.role is Role.LEADER and _reads_pending(raft) < raft.config.reads_max:
        raft.reads_waiting.append((message.source, message.read_id))


def on_read_index_reply(raft: Raft, message: ReadIndexReply) -> None:
    """The reads forwarded with this id may be answered once the index is applied here (R4)."""
    if message.read_id in raft.forwarded:
        contexts = _take_forwarded(raft, message.read_id)
        raft.read_states += [ReadState(context, message.read_index) for context in contexts]


def expire(raft: Raft) -> None:
    """Give up forwarded reads whose answer is overdue; a retry gets an id of its own (R1)."""
    overdue = raft.clock - raft.config.election_ticks_max
    for number in [at for at, asked in raft.forwarded.items() if asked.sent_at <= overdue]:
        _give_up(raft, _take_forwarded(raft, number))


def abandon(raft: Raft) -> None:
    """Give up all waiting reads: leadership moved, so our commit index may be outdated."""
    for asked in raft.forwarded.values():
        _give_up(raft, asked.contexts)
    _give_up(raft, raft.reads_to_forward)
    in_rounds = [read for sent in raft.read_rounds for read in sent.reads]
    as_leader = [*in_rounds, *raft.reads_waiting]
    _give_up(raft, [context for server, context in as_leader if server == raft.server_id])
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
    """A single voter is its own majority: no other server's answer can confirm its rounds."""
    if len(raft.membership.voters) == 1:
        _confirm(raft)


def _confirm(raft: Raft) -> None:
    """Answer the reads of every round that a majority has confirmed, and extend the lease."""
    rounds = {server: progress.read_round for server, progress in raft.progress.items()}
    membership = raft.membership
    confirmed = joint_committed_index(membership.voters, membership.outgoing, rounds)
    while raft.read_rounds and raft.read_rounds[0].read_round <= confirmed:
        done = raft.read_rounds.popleft()
        raft.reads_in_rounds -= len(done.reads)
        for server, read_id in done.reads:
            _answer(raft, server, read_id, done.read_index)
    while raft.rounds_sent and raft.rounds_sent[0][0] <= confirmed:
        _, sent_at = raft.rounds_sent.popleft()
        raft.lease_until = sent_at + raft.config.lease_ticks()


def _answer(raft: Raft, server: int, read_id: int, read_index: int) -> None:
    if server == raft.server_id:
        raft.read_states.append(ReadState(read_id, read_index))
    else:
        send(raft, ReadIndexReply(*header(raft, server), read_id, read_index))


def _take_forwarded(raft: Raft, read_id: int) -> tuple[int, ...]:
    contexts = raft.forwarded.pop(read_id).contexts
    raft.reads_forwarded -= len(contexts)
    return contexts


def _give_up(raft: Raft, contexts: Iterable[int]) -> None:
    raft.read_states += [ReadState(context, None) for context in contexts]


def _has_committed_in_term(raft: Raft) -> bool:
    return raft.log.term_at(raft.commit_index) == raft.current_term


def _reads_pending(raft: Raft) -> int:
    as_follower = len(raft.reads_to_forward) + raft.reads_forwarded
    as_leader = len(raft.reads_waiting) + raft.reads_in_rounds
    return as_follower + as_leader
