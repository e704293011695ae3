"""Log replication: AppendEntries, heartbeats, and what a majority commits (§5.3, §5.4.2).

Handlers only update the progress of followers. Appends are sent when the driver asks for its duties
(send_appends), so a busy leader sends each follower one message for all proposals of a turn.
"""

from ..messages.codec import ENTRIES_MAX
from ..messages.peer import AppendEntries, AppendEntriesReply, Entry, Heartbeat, HeartbeatReply
from . import membership, reads, snapshot, transfer
from .roles import reset_to_follower
from .state.progress import REPLICATE, Progress, ProgressState
from .state.record import LEADER, Raft, RoleChangeCause, RoleChangeReason, header, send


class LogRegressionError(Exception):
    """This server has forgotten what it acknowledged: it must not vote, or say anything else."""

    def __init__(self, last_index: int, acknowledged: int) -> None:
        super().__init__(
            f"its data ends at index {last_index}, and it has acknowledged index {acknowledged}"
        )


def send_appends(raft: Raft) -> None:
    """Send each follower the entries that it lacks, or else the new commit index."""
    last, commit = raft.log.last_index, raft.commit_index
    for server, progress in raft.progress.items():
        if server == raft.server_id:
            continue
        if progress.probe_due or progress.next_index <= last:
            _send_to(raft, server, progress)
        committed = min(progress.match_index, commit)
        if progress.commit_sent < committed and progress.state is REPLICATE:
            reads.send_heartbeat(raft, server, 0)


def _send_to(raft: Raft, server: int, progress: Progress) -> None:
    config = raft.config
    if progress.next_index <= raft.log.truncated_index:
        snapshot.begin_sending(raft, progress)
        return
    while progress.next_index <= raft.log.last_index and not progress.is_paused(
        config.inflight_messages_max, config.inflight_bytes_max
    ):
        last = min(raft.log.last_index, progress.next_index + ENTRIES_MAX - 1)
        last = raft.log.last_within(progress.next_index, last, config.append_bytes_max)
        _send_append(raft, server, progress, last)
    if progress.probe_due and progress.state is not ProgressState.SNAPSHOT:
        # Nothing new, or a full window that may be lost: an empty append finds out.
        _send_append(raft, server, progress, progress.next_index - 1)


def _send_append(raft: Raft, server: int, progress: Progress, last: int) -> None:
    log = raft.log
    first = progress.next_index
    prev_log_term = log.term_at(first - 1)
    assert prev_log_term is not None
    entries = log.between(first, last)
    commit = raft.commit_index
    send(raft, AppendEntries(*header(raft, server), first - 1, prev_log_term, commit, entries))
    progress.commit_sent = max(progress.commit_sent, min(commit, last))
    progress.on_sent(last, log.bytes_between(first - 1, last))


def on_append_entries(raft: Raft, message: AppendEntries) -> None:
    """Accept entries that follow a point where both logs match; refuse all others (§5.3)."""
    if raft.receiving is not None and raft.receiving.verified:
        return  # a snapshot is about to replace this log; the leader sends the append again
    if message.prev_log_index < raft.commit_index:
        snapshot.acknowledge(raft, message.source, raft.commit_index)  # a late append
        return
    if raft.log.term_at(message.prev_log_index) != message.prev_log_term:
        _refuse(raft, message)
        return
    _merge(raft, message.prev_log_index + 1, message.entries)
    last_new = message.prev_log_index + len(message.entries)
    raft.commit_index = max(raft.commit_index, min(message.leader_commit, last_new))
    snapshot.acknowledge(raft, message.source, last_new)


def _merge(raft: Raft, first: int, entries: tuple[Entry, ...]) -> None:
    """Keep entries that match, truncate at the first conflict, append the rest (Figure 2).

    Truncating without a conflict would be wrong: a delayed, shorter append would erase entries that
    this server has acknowledged already (D7).
    """
    for offset, entry in enumerate(entries):
        term = raft.log.term_at(first + offset)
        if term != entry.term:
            if term is not None:
                membership.truncate_from(raft, first + offset)
            membership.append(raft, entries[offset:])
            return


def _refuse(raft: Raft, message: AppendEntries) -> None:
    """Name the last index that could match, so that the leader skips whole terms (§5.3)."""
    agreeing = raft.log.last_possible_match(message.prev_log_index, message.prev_log_term)
    hint = max(agreeing, raft.commit_index)  # committed entries match every leader's log
    hint_term = raft.log.term_at(hint)
    assert hint_term is not None
    reply = (False, hint, message.prev_log_index, hint_term)
    send(raft, AppendEntriesReply(*header(raft, message.source), *reply))


def on_append_entries_reply(raft: Raft, message: AppendEntriesReply) -> None:
    """Advance the follower's progress and the commit index, or step back after a refusal."""
    progress = raft.progress[message.source]
    if message.success:
        _on_success(raft, progress, message.match_index)
    elif progress.state is ProgressState.REPLICATE:
        if message.prev_log_index > progress.match_index:
            progress.become_probe()
    elif (
        progress.state is ProgressState.PROBE and message.prev_log_index == progress.next_index - 1
    ):
        # Both sides skip terms (§5.3): the hint is the last entry of the follower that can match
        # our prev_log_term, and from there we go to our last entry that can match the hint's term.
        # If that is before the start of our log, the follower gets a snapshot.
        agreeing = raft.log.last_possible_match(message.match_index, message.hint_term)
        progress.next_index = max(progress.match_index, agreeing) + 1
        progress.probe_due = True


def _on_success(raft: Raft, progress: Progress, match_index: int) -> None:
    if match_index > raft.log.last_index:
        return  # the peer is at fault: it cannot hold entries that we never sent
    is_new = progress.on_match(match_index)
    agreed = match_index == progress.match_index >= raft.log.truncated_index
    if agreed and progress.state is not REPLICATE:
        progress.become_replicate()
    elif progress.install and progress.install.snapshot.last_included_index <= match_index:
        progress.become_probe()  # it has the snapshot, but our log no longer starts there
    if is_new:
        advance_commit(raft)
        transfer.try_timeout_now(raft)


def on_heartbeat(raft: Raft, message: Heartbeat) -> None:
    """Take the leader's commit index, which covers only entries that we acknowledged to it.

    If our log ends before that, it has lost what it acknowledged: a disk from a backup, mostly.
    """
    if message.leader_commit > raft.log.last_index:
        raise LogRegressionError(raft.log.last_index, message.leader_commit)
    raft.commit_index = max(raft.commit_index, message.leader_commit)
    if message.read_round:
        send(raft, HeartbeatReply(*header(raft, message.source), message.read_round))


def on_heartbeat_reply(raft: Raft, message: HeartbeatReply) -> None:
    """Probe a follower that answers but lacks entries: an append may have been lost.

    Also one in state PROBE that lacks nothing: else its next entry would wait for a heartbeat.
    """
    reads.on_heartbeat_reply(raft, message)
    progress = raft.progress[message.source]
    if progress.match_index < raft.log.last_index or progress.state is ProgressState.PROBE:
        progress.probe_due = True


def advance_commit(raft: Raft) -> None:
    """Commit up to the last entry that a majority holds, if it is of this term (§5.4.2).

    An entry of an earlier term must not be committed by counting: Figure 8 shows how it is
    overwritten later (D9).
    """
    index = min(membership.quorum_index(raft), raft.log.last_index)
    if index <= raft.commit_index or raft.log.term_at(index) != raft.current_term:
        return
    raft.commit_index = index
    membership.leave_joint(raft)
    if not membership.is_promotable(raft) and raft.memberships[-1][0] <= index:
        _step_down_removed(raft)


def _step_down_removed(raft: Raft) -> None:
    """A leader steps down once its own removal is committed (thesis §4.2.2).

    It first sends the commit index and asks a successor to campaign, which saves the cluster an
    election timeout.
    """
    send_appends(raft)
    transfer.hand_over_to_successor(raft)
    raft.role_change_reason = RoleChangeReason(RoleChangeCause.REMOVED)
    reset_to_follower(raft)


def reject_stale_leader(raft: Raft, source: int) -> None:
    """Tell the leader of an old term that there is a later one (§5.1)."""
    send(raft, AppendEntriesReply(*header(raft, source), False, 0, 0, 0))


def is_leader_of(raft: Raft, source: int) -> bool:
    """Whether this server leads, and source is still a member."""
    return raft.role is LEADER and source in raft.progress
