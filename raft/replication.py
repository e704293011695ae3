"""Log replication: AppendEntries, heartbeats and the commit rule (§5.3, §5.4.2).

The leader's message handlers only update follower progress. Appends are sent later, when `ready`
calls `send_appends`, so all the proposals of one event loop iteration share a single message to
each follower.
"""

from ..messages.codec import ENTRIES_MAX
from ..messages.peer import (
    SNAPSHOT_PROBE_MIN,
    AppendEntries,
    AppendEntriesReply,
    Entry,
    Heartbeat,
    HeartbeatReply,
)
from . import membership, reads, snapshot, transfer
from .roles import reset_to_follower
from .state.progress import REPLICATE, Progress, ProgressState
from .state.record import LEADER, Raft, RoleChangeCause, RoleChangeReason, header, send

PROBE_BYTES_MAX = 4_096
"""The size limit for the entries in a probe, an append that tests where a follower's log matches.

Probes are kept small because they are resent until the follower replies.
"""


class LogRegressionError(Exception):
    """The log is missing entries that this server has acknowledged.

    This usually means that its data directory was restored from an old copy. The server must stop:
    if it kept voting, it could help elect a leader that lacks committed entries.
    """

    def __init__(self, last_index: int, acknowledged: int) -> None:
        super().__init__(
            f"the log ends at index {last_index}, but index {acknowledged} was acknowledged"
        )


def send_appends(raft: Raft) -> None:
    """Send each follower the log entries that it is missing.

    A follower that has not yet been sent the new commit index receives it in a heartbeat.
    """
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
        is_probe = progress.state is not REPLICATE
        if is_probe and raft.log.bytes_between(progress.next_index - 1, last) > PROBE_BYTES_MAX:
            break
        _send_append(raft, server, progress, last)
    if progress.probe_due and progress.state is not ProgressState.SNAPSHOT:
        # No entries could be sent, and earlier appends may have been lost. The reply to an empty
        # append reveals where the follower's log ends.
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
    """Append the entries if the log matches at `prev_log_index`, and reject otherwise (§5.3)."""
    if raft.receiving is not None and raft.receiving.verified:
        return  # a snapshot is about to replace the log; the leader will retry
    if message.prev_log_index < raft.commit_index:
        snapshot.acknowledge(raft, message.source, raft.commit_index)  # a delayed append
        return
    if raft.log.term_at(message.prev_log_index) != message.prev_log_term:
        _reject(raft, message)
        return
    _merge(raft, message.prev_log_index + 1, message.entries)
    last_new = message.prev_log_index + len(message.entries)
    raft.commit_index = max(raft.commit_index, min(message.leader_commit, last_new))
    snapshot.acknowledge(raft, message.source, last_new)


def _merge(raft: Raft, first: int, entries: tuple[Entry, ...]) -> None:
    """Skip matching entries, truncate at the first conflict and append the rest (Figure 2).

    Truncating without a conflict would be unsafe: a delayed, shorter append would erase entries
    that this server has already acknowledged.
    """
    for offset, entry in enumerate(entries):
        term = raft.log.term_at(first + offset)
        if term != entry.term:
            if term is not None:
                membership.truncate_from(raft, first + offset)
            membership.append(raft, entries[offset:])
            return


def _reject(raft: Raft, message: AppendEntries) -> None:
    """Reject an append, with a hint that lets the leader skip whole terms (§5.3)."""
    possible_match = raft.log.last_possible_match(message.prev_log_index, message.prev_log_term)
    hint = max(possible_match, raft.commit_index)  # committed entries match every leader's log
    hint_term = raft.log.term_at(hint)
    assert hint_term is not None
    reply = (False, hint, message.prev_log_index, hint_term)
    send(raft, AppendEntriesReply(*header(raft, message.source), *reply))


def on_append_entries_reply(raft: Raft, message: AppendEntriesReply) -> None:
    """Advance the follower's progress on success, or back up `next_index` on rejection."""
    progress = raft.progress[message.source]
    if message.success:
        _on_success(raft, progress, message.match_index)
    elif message.prev_log_index >= SNAPSHOT_PROBE_MIN:
        snapshot.on_probe_reply(raft, message)
    elif progress.state is ProgressState.REPLICATE:
        if message.prev_log_index > progress.match_index:
            progress.become_probe()
    elif (
        progress.state is ProgressState.PROBE and message.prev_log_index == progress.next_index - 1
    ):
        # Both sides skip whole terms (§5.3). In a rejection, match_index is a hint: the follower's
        # last entry that could match our log. Back up from there to our last entry that could match
        # the hint's term. If that entry has been compacted, the follower gets a snapshot.
        possible_match = raft.log.last_possible_match(message.match_index, message.hint_term)
        progress.next_index = max(progress.match_index, possible_match) + 1
        progress.probe_due = True


def _on_success(raft: Raft, progress: Progress, match_index: int) -> None:
    if match_index > raft.log.last_index:
        return  # a faulty peer: it cannot hold entries that we never sent
    advanced = progress.on_match(match_index)
    matched = match_index == progress.match_index >= raft.log.truncated_index
    if matched and progress.state is not REPLICATE:
        progress.become_replicate()
    elif progress.install and progress.install.snapshot.last_included_index <= match_index:
        progress.become_probe()  # the snapshot is installed, but our log is compacted past it
    if advanced:
        advance_commit(raft)
        transfer.try_timeout_now(raft)


def on_heartbeat(raft: Raft, message: Heartbeat) -> None:
    """Handle a leader's heartbeat: advance the commit index, and reply if it asks for a reply.

    Raises:
        LogRegressionError: The commit index is past the end of the log. A heartbeat commits only
            entries that this server has acknowledged, so the server must have lost entries.
    """
    if message.leader_commit > raft.log.last_index:
        raise LogRegressionError(raft.log.last_index, message.leader_commit)
    raft.commit_index = max(raft.commit_index, message.leader_commit)
    if message.read_round:
        send(raft, HeartbeatReply(*header(raft, message.source), message.read_round))


def on_heartbeat_reply(raft: Raft, message: HeartbeatReply) -> None:
    """Handle a follower's heartbeat reply: confirm pending reads, and resume replication."""
    reads.on_heartbeat_reply(raft, message)
    progress = raft.progress[message.source]
    if progress.heartbeat_reply_at == raft.clock:
        return  # reads cause hundreds of heartbeats per second, and probes would flood the follower
    progress.heartbeat_reply_at = raft.clock
    # A follower that is behind may have lost an append. An up-to-date follower in PROBE needs an
    # append to leave that state; otherwise its next entry would wait for another heartbeat.
    if progress.match_index < raft.log.last_index or progress.state is ProgressState.PROBE:
        progress.probe_due = True


def advance_commit(raft: Raft) -> None:
    """Commit the last entry stored on a majority, if it is from the current term (§5.4.2).

    An entry from an earlier term can be overwritten even after it has reached a majority (Figure
    8). Such an entry commits only indirectly, together with a later entry of the current term.
    """
    index = min(membership.quorum_index(raft), raft.log.last_index)
    if index <= raft.commit_index or raft.log.term_at(index) != raft.current_term:
        return
    raft.commit_index = index
    membership.leave_joint(raft)
    if not membership.is_promotable(raft) and raft.memberships[-1][0] <= index:
        _step_down_removed(raft)


def _step_down_removed(raft: Raft) -> None:
    """Step down, now that this leader's removal from the voters has committed (thesis §4.2.2).

    The leader first sends out the new commit index and asks a successor to campaign, so that the
    group does not have to wait for an election timeout.
    """
    send_appends(raft)
    transfer.hand_over_to_successor(raft)
    raft.role_change_reason = RoleChangeReason(RoleChangeCause.REMOVED)
    reset_to_follower(raft)


def reject_stale_leader(raft: Raft, source: int) -> None:
    """Reject a message from the leader of an older term.

    The reply carries the current term, which makes that leader step down (§5.1).
    """
    send(raft, AppendEntriesReply(*header(raft, source), False, 0, 0, 0))


def is_leader_of(raft: Raft, source: int) -> bool:
    """Return whether this server is the leader and replicates its log to server `source`."""
    return raft.role is LEADER and source in raft.progress
