"""The public API of the Raft core, and the dispatch of incoming messages.

    create    start, create
    input     step, tick, skip_tick, propose, propose_membership, read, transfer_leader,
              forget_leader, campaign, step_down, suspend, force_single_voter
    output    ready, expects_chunk
    feedback  persisted, applied, state_saved, unreachable,
              snapshot_sent, snapshot_failed, snapshot_staged, snapshot_refused
    settings  set_delays, set_first_command, set_log_trailing_bytes, set_log_behind_bytes_max

In each turn of its loop, a driver must:

1. collect the messages that have arrived;
2. call `tick` once for each tick that has elapsed;
3. call `step` for each collected message;
4. call `ready` once, and carry out the work it returns.

Lease reads depend on this order, because a process can be paused at any point. A voter must not
count ticks from before a heartbeat as if they came after it, and a leader must not serve a read
while its logical clock lags behind real time.
"""

from collections.abc import Callable, Sequence
from typing import Any

from ..messages.codec import ENTRY_BYTES_MAX, encode_membership
from ..messages.peer import (
    COMMAND,
    MEMBERSHIP,
    NOBODY,
    AppendEntries,
    AppendEntriesReply,
    Entry,
    HardState,
    Heartbeat,
    HeartbeatReply,
    InstallSnapshot,
    InstallSnapshotReply,
    Membership,
    Message,
    PreVote,
    PreVoteReply,
    ReadIndex,
    ReadIndexReply,
    RequestVote,
    RequestVoteReply,
    Snapshot,
    TimeoutNow,
    TransferLeader,
)
from . import election, membership, reads, replication, snapshot, timeouts, transfer
from .election import campaign, forget_leader, step_down
from .invariants import check
from .membership import Action, Change, propose_membership
from .reads import read
from .ready import applied, persisted, ready
from .roles import become_follower, reset_to_follower
from .snapshot import (
    expects_chunk,
    snapshot_failed,
    snapshot_refused,
    snapshot_sent,
    snapshot_staged,
    state_saved,
)
from .state.log import Log
from .state.progress import ProgressState
from .state.record import (
    LEADER,
    Delays,
    PersistentState,
    ProposedAt,
    Raft,
    RaftConfig,
    RandomSource,
    Refusal,
    Role,
    RoleChangeCause,
    RoleChangeReason,
)
from .transfer import transfer_leader

__all__ = [
    "Action",
    "Change",
    "applied",
    "campaign",
    "create",
    "expects_chunk",
    "expedite_heartbeat",
    "force_single_voter",
    "forget_leader",
    "persisted",
    "propose",
    "propose_membership",
    "read",
    "ready",
    "reset_election_timer",
    "set_delays",
    "set_first_command",
    "set_log_behind_bytes_max",
    "set_log_trailing_bytes",
    "skip_tick",
    "snapshot_failed",
    "snapshot_refused",
    "snapshot_sent",
    "snapshot_staged",
    "start",
    "state_saved",
    "step",
    "step_down",
    "suspend",
    "tick",
    "transfer_leader",
    "unreachable",
]

FORCED_TERMS = 2**20
"""How far `force_single_voter` advances the term, so that it exceeds any removed server's term."""


def start(
    group: int, server_id: int, config: RaftConfig, random: RandomSource, saved: PersistentState
) -> Raft:
    """Create a server from its persistent state. Every server starts as a follower (§5.2).

    Args:
        group: ID of the Raft group. Messages for other groups are ignored.
        server_id: This server's ID, which must be positive and never reused.
        config: Timeouts and flow control limits.
        random: Source of election timeouts and of the first ReadIndex request ID.
        saved: The state loaded from disk.
    """
    config.check()
    hard_state, base, entries, last_applied = saved
    log = Log(base.last_included_index, base.last_included_term, entries)
    commit_index = max(hard_state.commit_index, last_applied)
    assert log.truncated_index <= last_applied <= commit_index <= log.last_index, "gap in the log"
    assert hard_state.current_term >= log.last_term, "last log term exceeds the current term"
    raft = Raft(
        group=group,
        server_id=server_id,
        config=config,
        random=random,
        current_term=hard_state.current_term,
        voted_for=hard_state.voted_for,
        log=log,
        commit_index=commit_index,
        last_applied=last_applied,
        applying_index=last_applied,
        saved_index=last_applied,
        memberships=membership.memberships_in(base, entries),
        durable_term=hard_state.current_term,
        durable_vote=hard_state.voted_for,
        durable_base=base.last_included_index,
        no_vote_before=config.election_ticks_min,
        read_number=random.getrandbits(48),
    )
    reset_to_follower(raft)
    check(raft)
    return raft


def create(
    group: int, server_id: int, config: RaftConfig, random: RandomSource, snapshot: Snapshot
) -> Raft:
    """Create a brand-new Raft server, whose state machine starts from `snapshot`.

    Nothing is on disk yet: the first `Ready` asks the caller to persist the initial Raft state. See
    `start`, which restarts an existing server, for the other arguments.
    """
    index, term, _ = snapshot
    saved = PersistentState(HardState(term, NOBODY, index), snapshot, (), index)
    raft = start(group, server_id, config, random, saved)
    raft.durable_base = 0
    raft.no_vote_before = 0  # no leader's lease can rely on it yet
    return raft


def suspend(raft: Raft) -> None:
    """Prepare an idle server for a pause in `tick` calls.

    This resets the election timer and gives up the read lease, which is measured in ticks.
    """
    raft.election_elapsed = 0
    skip_tick(raft)


def skip_tick(raft: Raft) -> None:
    """Let time pass without a `tick`. That is safe only if a leader gives up its read lease."""
    raft.lease_until = 0
    raft.rounds_sent.clear()


def reset_election_timer(raft: Raft) -> None:
    """Restart a follower's election timer, because the driver knows that its leader is alive."""
    raft.election_elapsed = 0


def expedite_heartbeat(raft: Raft) -> None:
    """Make a leader send its heartbeats at the next tick, even if they are not due yet."""
    raft.heartbeat_elapsed = raft.config.heartbeat_ticks - 1


def force_single_voter(raft: Raft) -> None:
    """Make this server the only voter, without the consent of a quorum.

    This is a last resort after a majority was lost for good. Committed entries that this server
    lacks are lost, and its uncommitted entries will commit.
    """
    is_installing = raft.receiving is not None and raft.receiving.verified
    if raft.membership.servers() == {raft.server_id} or is_installing:
        return
    removed = {*raft.membership.servers(), *raft.membership.removed} - {raft.server_id}
    alone = Membership((raft.server_id,), removed=tuple(sorted(removed)))
    become_follower(raft, raft.current_term + FORCED_TERMS, NOBODY)
    membership.append(raft, [Entry(raft.current_term, MEMBERSHIP, encode_membership(alone))])


def tick(raft: Raft) -> None:
    """Advance the logical clock by one tick, which drives elections and heartbeats."""
    raft.clock += 1
    if raft.writing is not None:
        raft.write_elapsed += 1
        raft.write_overtaken += raft.commit_index > raft.log.stable_index
    election.on_tick(raft)


def propose(raft: Raft, payloads: Sequence[bytes]) -> ProposedAt | Refusal:
    """Append commands to the leader's log, either all of them or none.

    Returns:
        The position of the new entries, or the reason they were refused. Appended entries are not
        yet committed, and a later leader may overwrite them.
    """
    if raft.role is not LEADER:
        return Refusal.NOT_LEADER
    if raft.transferee:
        return Refusal.TRANSFERRING
    if max(map(len, payloads), default=0) > ENTRY_BYTES_MAX:
        return Refusal.TOO_LARGE
    unapplied = raft.log.bytes_between(raft.last_applied, raft.log.last_index)
    if unapplied and unapplied + sum(map(len, payloads)) > raft.config.unapplied_bytes_max:
        return Refusal.OVERLOADED
    return membership.append_own(raft, COMMAND, payloads)


def unreachable(raft: Raft, peer: int) -> None:
    """Report that the connection to `peer` was lost.

    The appends in flight were probably dropped. The leader therefore stops pipelining to that peer,
    and probes it to find where its log ends.
    """
    progress = raft.progress.get(peer)
    if progress and progress.state is ProgressState.REPLICATE:
        progress.become_probe()


def set_delays(raft: Raft, delays: Delays) -> None:
    """Report how long messages and writes currently take, so that the timeouts allow for it."""
    raft.delays = delays


def set_first_command(raft: Raft, payload: bytes) -> None:
    """Have this server append a command in place of the no-op, when it is next elected."""
    raft.first_command = payload


def set_log_trailing_bytes(raft: Raft, size: int) -> None:
    """Set how many bytes of applied entries log compaction keeps for lagging followers."""
    raft.config = raft.config._replace(log_trailing_bytes=size)


def set_log_behind_bytes_max(raft: Raft, size: int) -> None:
    """Set how many bytes of entries log compaction keeps at most for a responsive follower."""
    raft.config = raft.config._replace(log_behind_bytes_max=size)


def step(raft: Raft, message: Message) -> None:
    """Process one message from a peer.

    Messages may be delayed, duplicated, reordered or misaddressed.

    Raises:
        LogRegressionError: This server has lost entries that it acknowledged.
    """
    if message.group != raft.group or message.target != raft.server_id:
        return
    if message.source == raft.server_id:
        return  # our own vote and entries count once they are durable, never via a message
    if isinstance(message, VOTE_REQUESTS) and _is_disruptive(raft, message):
        return
    if message.term > raft.current_term:
        if raft.role is not Role.FOLLOWER:
            raft.role_change_reason = _step_down_reason(raft, message)
        become_follower(raft, message.term, NOBODY)  # §5.1
    elif message.term < raft.current_term:
        _reject_stale(raft, message)
        return
    if isinstance(message, FROM_LEADER):
        _on_leader_contact(raft, message.source)
    elif isinstance(message, TO_LEADER):
        if not replication.is_leader_of(raft, message.source):
            return
        raft.progress[message.source].recent_active = True
    HANDLERS[type(message)](raft, message)


def _on_request_vote(raft: Raft, message: RequestVote) -> None:
    election.on_request_vote(raft, message)
    check(raft)  # the check in `ready` would see only the last of two votes


VOTE_REQUESTS = (RequestVote, PreVote)
FROM_LEADER = (AppendEntries, Heartbeat, InstallSnapshot)
TO_LEADER = (AppendEntriesReply, HeartbeatReply, InstallSnapshotReply)

HANDLERS: dict[type, Callable[[Raft, Any], None]] = {
    AppendEntries: replication.on_append_entries,
    AppendEntriesReply: replication.on_append_entries_reply,
    Heartbeat: replication.on_heartbeat,
    HeartbeatReply: replication.on_heartbeat_reply,
    RequestVote: _on_request_vote,
    RequestVoteReply: election.on_request_vote_reply,
    PreVote: election.on_pre_vote,
    PreVoteReply: election.on_pre_vote_reply,
    TimeoutNow: election.on_timeout_now,
    TransferLeader: transfer.on_transfer_leader,
    ReadIndex: reads.on_read_index,
    ReadIndexReply: reads.on_read_index_reply,
    InstallSnapshot: snapshot.on_install_snapshot,
    InstallSnapshotReply: snapshot.on_install_snapshot_reply,
}


def _is_disruptive(raft: Raft, message: RequestVote | PreVote) -> bool:
    """Return whether to ignore a vote request and not adopt its term (thesis §4.2.3).

    A request is ignored while a leader is active, unless it is part of a leadership transfer. It is
    also ignored if the candidate was removed from the group, because a candidate that is unaware of
    its removal would keep forcing elections.
    """
    if message.term < raft.current_term:
        return False
    committed = membership.membership_at(raft, raft.commit_index)
    # An outgoing voter is exempt: during joint consensus, it may be the only server that can win a
    # majority of both voter sets.
    if message.source in committed.removed and message.source not in committed.outgoing:
        return True
    if isinstance(message, RequestVote) and message.leadership_transfer:
        return False
    return election.has_active_leader(raft)


def _step_down_reason(raft: Raft, message: Message) -> RoleChangeReason:
    """Choose the reason to report when a higher term forces this server to step down."""
    if raft.write_elapsed >= timeouts.disk_stall(raft):
        return RoleChangeReason(RoleChangeCause.DISK_STALLED, raft.write_elapsed)
    if raft.transferee != NOBODY:
        return RoleChangeReason(RoleChangeCause.TRANSFERRED, server=raft.transferee)
    return RoleChangeReason(RoleChangeCause.HIGHER_TERM, server=message.source)


def _reject_stale(raft: Raft, message: Message) -> None:
    """Handle a message from an older term (§5.1).

    A stale leader or candidate gets a rejection that carries the current term. Other stale messages
    are dropped.

    The rejection matters when this server has raised its term in an election that it then lost.
    This server cannot follow a leader with a lower term, and cannot win votes while that leader is
    active. The rejection makes that leader step down, so that this server can rejoin in the next
    term.
    """
    if isinstance(message, FROM_LEADER):
        replication.reject_stale_leader(raft, message.source)
    elif isinstance(message, VOTE_REQUESTS):
        election.reject_stale_candidate(raft, message)


def _on_leader_contact(raft: Raft, leader: int) -> None:
    """Recognize the leader of the current term (§5.2) and reset the election timer."""
    assert raft.role is not LEADER, "two leaders in one term"
    if raft.role is not Role.FOLLOWER or raft.leader_id != leader:
        become_follower(raft, raft.current_term, leader)
    raft.election_elapsed = 0
    raft.awaits_election = False
    raft.no_vote_before = raft.clock + raft.config.election_ticks_min
