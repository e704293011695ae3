"""Snapshot transfer and log compaction (§7, Figure 13).

The driver owns the state machine and the snapshot bytes. This module decides which snapshot and
offset to send, when to retransmit, and how far to compact the log. A follower's commit and applied
indexes advance only once the snapshot is durable.
"""

from ..messages.peer import (
    NOBODY,
    SNAPSHOT_PROBE_MIN,
    AppendEntries,
    AppendEntriesReply,
    InstallSnapshot,
    InstallSnapshotReply,
    Snapshot,
)
from . import membership, timeouts
from .state.progress import OutgoingSnapshot, Progress, ProgressState
from .state.record import IncomingSnapshot, Raft, Role, header, send, send_when_durable


def state_saved(raft: Raft, index: int, needed_after: int | None = None) -> None:
    """Report that the state machine is durable up to `index`, and compact the log if possible.

    The entries after `needed_after` are kept, whatever their size.
    """
    assert index <= raft.last_applied
    if index <= raft.saved_index:
        return
    raft.saved_index = index
    compact_index = min(index, _compactable_index(raft))
    if needed_after is not None:
        compact_index = min(compact_index, needed_after)
    if compact_index > raft.log.truncated_index:
        membership.compact_to(raft, compact_index)
        raft.log.compact_to(compact_index)


def base(raft: Raft) -> Snapshot:
    """Return the log's base: the index, term and membership as of the last compacted entry."""
    index = raft.log.truncated_index
    return Snapshot(index, raft.log.truncated_term, membership.membership_at(raft, index))


def begin_sending(raft: Raft, progress: Progress) -> None:
    """Start sending a snapshot to a follower whose next log entries have been compacted.

    Does nothing if the follower has not responded recently.
    """
    if progress.state is ProgressState.SNAPSHOT or not progress.recent_active:
        return
    index = raft.saved_index
    term, members = raft.log.term_at(index), membership.membership_at(raft, index)
    assert term is not None and index >= raft.log.truncated_index
    if members.voters:  # a server that joined later may not have saved any membership yet
        progress.become_snapshot(Snapshot(index, term, members))


def chunks_to_send(raft: Raft) -> list[InstallSnapshot]:
    """Return the InstallSnapshot messages that flow control allows the leader to send now.

    The messages have no data yet. The caller must read each chunk from disk and fill it in.
    """
    chunks = []
    for server, progress in raft.progress.items():
        install = progress.install
        if install is None or install.chunk_requested or install.all_sent:
            continue
        if install.sent_offset - install.acked_offset < raft.config.snapshot_window_bytes:
            install.chunk_requested = True
            offset = install.sent_offset
            chunk = InstallSnapshot(*header(raft, server), *install.snapshot, offset, b"", False)
            chunks.append(chunk)
    return chunks


def expects_chunk(raft: Raft, message: InstallSnapshot) -> bool:
    """Return whether a chunk from `Ready.chunks_to_send` is still the next one to send.

    While the driver reads a chunk, its transfer may end, or time out and request the chunk again.
    """
    progress = raft.progress.get(message.target)
    install = progress.install if progress else None
    if install is None or not install.chunk_requested or message.term != raft.current_term:
        return False
    expected = (install.snapshot.last_included_index, install.sent_offset)
    return (message.last_included_index, message.offset) == expected


def snapshot_sent(raft: Raft, message: InstallSnapshot, expected_bytes: int = 0) -> None:
    """Record that a snapshot chunk was sent to a follower, unless its transfer is obsolete.

    Args:
        raft: The leader.
        message: A chunk from `Ready.chunks_to_send`, with `data` and `done` filled in.
        expected_bytes: The estimated size of the snapshot, used only to report progress.
    """
    if expects_chunk(raft, message):
        install = raft.progress[message.target].install
        assert install is not None
        install.on_sent(len(message.data), done=message.done)
        install.expected_bytes = expected_bytes


def snapshot_failed(raft: Raft, peer: int) -> None:
    """Report that the snapshot being sent to `peer` can no longer be read.

    The leader probes the peer again, and then sends it a newer snapshot.
    """
    progress = raft.progress.get(peer)
    if progress and progress.state is ProgressState.SNAPSHOT:
        progress.become_probe()


def on_install_snapshot_reply(raft: Raft, message: InstallSnapshotReply) -> None:
    """Record the snapshot bytes that a follower acknowledged, so that more chunks can be sent.

    A reply that acknowledges nothing new does not trigger a resend; only `on_tick` does.
    Otherwise every delayed reply would resend all chunks in flight.
    """
    progress = raft.progress[message.source]
    install = progress.install
    if install is None or install.snapshot.last_included_index != message.last_included_index:
        return
    install.next_offset = message.next_offset
    if install.acked_offset < message.next_offset <= install.sent_offset:
        install.on_acknowledged(message.next_offset)


def on_tick(raft: Raft) -> None:
    """Probe a follower that acknowledges no chunk in time, and resend the chunks if they are lost.

    A timeout does not prove a loss: on a slow link, the chunks are still queued, and duplicates
    would delay them further. A connection keeps its order, so the leader sends a small probe behind
    the chunks. Once the probe is answered, every earlier chunk has arrived or been lost.

    Nothing is sent to a follower that has been silent recently, because it may be down.
    """
    for server, progress in raft.progress.items():
        install = progress.install
        if install is None:
            continue
        install.idle_ticks += 1
        timeout = install.backoff * raft.config.snapshot_retry_ticks
        if install.idle_ticks < timeout or not progress.recent_active:
            continue
        install.on_timeout()
        if install.resend_due:
            install.resume()
        else:
            _send_probe(raft, server, install)


def _send_probe(raft: Raft, server: int, install: OutgoingSnapshot) -> None:
    """Send an empty AppendEntries whose `prev_log_index` is beyond every log.

    The follower rejects it, and the rejection repeats that index. The index therefore numbers the
    probe, so that the leader can ignore the answers to probes from before its latest chunk.
    """
    probe = SNAPSHOT_PROBE_MIN + raft.clock
    send(raft, AppendEntries(*header(raft, server), probe, 0, 0, ()))
    install.on_probe_sent(probe)


def on_probe_reply(raft: Raft, message: AppendEntriesReply) -> None:
    """Handle the rejection of a snapshot probe, which may arrive after the transfer has ended."""
    install = raft.progress[message.source].install
    if install is not None:
        install.on_probe_answered(message.prev_log_index)


def on_install_snapshot(raft: Raft, message: InstallSnapshot) -> None:
    """Handle one chunk of a snapshot from the leader (Figure 13).

    An out-of-order chunk is answered with the offset that this server expects. An accepted chunk is
    acknowledged only once it is on disk. The leader's flow control therefore also limits the
    follower's disk queue.
    """
    index, term = message.last_included_index, message.last_included_term
    if raft.receiving is not None and raft.receiving.verified:
        return  # an install is in progress; finish_install() will reply
    if index <= raft.commit_index or raft.log.term_at(index) == term:
        raft.commit_index = max(raft.commit_index, index)
        _drop_outdated(raft)
        acknowledge(raft, message.source, raft.commit_index)
        return
    receiving = _receiving_for(raft, message)
    if receiving is None or message.offset != receiving.next_offset or receiving.complete:
        _reply(raft, message.source, index, receiving.staged_offset if receiving else 0)
        return
    raft.chunks_received.append(message)
    receiving.next_offset += len(message.data)
    receiving.complete = message.done


def snapshot_staged(raft: Raft, source: int, last_included_index: int, next_offset: int) -> None:
    """Tell Raft that an incoming snapshot is written to disk up to `next_offset`.

    After the last chunk, this also means that the caller has verified the snapshot.
    """
    receiving = _unverified_snapshot(raft, source, last_included_index)
    if receiving and receiving.staged_offset <= next_offset <= receiving.next_offset:
        receiving.staged_offset = next_offset
        if receiving.complete and next_offset == receiving.next_offset:
            _on_verified(raft, receiving)
        _reply(raft, source, last_included_index, next_offset)


def snapshot_refused(raft: Raft, source: int, last_included_index: int) -> None:
    """Report that an incoming snapshot could not be verified or stored.

    The partial snapshot is discarded, and the leader is asked to resend it from the start.
    """
    if _unverified_snapshot(raft, source, last_included_index):
        raft.receiving = None
        _reply(raft, source, last_included_index, 0)


def finish_install(raft: Raft, snapshot: Snapshot) -> None:
    """Replace the log and membership with those of a durable snapshot (Figure 13, steps 7-8)."""
    assert raft.receiving is not None and raft.receiving.snapshot == snapshot
    index = snapshot.last_included_index
    assert index > raft.commit_index
    raft.receiving = None
    raft.log.reset(index, snapshot.last_included_term)
    membership.restart_from(raft, snapshot)
    raft.commit_index = raft.applying_index = raft.last_applied = raft.saved_index = index
    raft.writing_last = index
    if raft.leader_id != NOBODY and raft.role is not Role.LEADER:
        acknowledge(raft, raft.leader_id, index)


def acknowledge(raft: Raft, leader: int, match_index: int) -> None:
    """Acknowledge the entries up to `match_index` to the leader, once they are durable."""
    reply = AppendEntriesReply(*header(raft, leader), True, match_index, match_index, 0)
    if match_index <= raft.log.stable_index:
        send(raft, reply)
    else:
        send_when_durable(raft, reply)


def _compactable_index(raft: Raft) -> int:
    """Return the highest index up to which the log should be compacted.

    Entries that a responsive follower still needs are kept, so that the follower does not need a
    snapshot. At most `log_behind_bytes_max` bytes are kept for that purpose. Every server also
    keeps some recent entries, because it may become leader and have to send them to others.
    """
    config = raft.config
    index = max(
        raft.last_applied - config.log_trailing_entries,
        _index_before_bytes(raft, raft.last_applied, config.log_trailing_bytes),
    )
    for progress in raft.progress.values():
        if _is_responsive(raft, progress):  # a silent follower may never return
            install = progress.install
            needed_after = install.snapshot.last_included_index if install else progress.match_index
            index = min(index, needed_after)
    return max(index, _index_before_bytes(raft, raft.log.last_index, config.log_behind_bytes_max))


def _is_responsive(raft: Raft, progress: Progress) -> bool:
    """Return whether a follower has answered recently.

    `recent_active` alone is not enough, because each quorum check clears it until the next reply.
    """
    if progress.recent_active:
        return True
    has_replied = progress.heartbeat_reply_at >= 0
    silent_ticks = raft.clock - progress.heartbeat_reply_at
    return has_replied and silent_ticks <= 2 * timeouts.quorum_timeout(raft)


def _index_before_bytes(raft: Raft, last: int, bytes_max: int) -> int:
    """Return the index to compact up to, so that about `bytes_max` bytes of entries remain.

    Only the entries up to index `last` count toward that size.
    """
    log = raft.log
    excess = log.bytes_between(log.truncated_index, last) - bytes_max
    if excess <= 0:
        return log.truncated_index
    return log.last_within(log.truncated_index + 1, last, excess)


def _drop_outdated(raft: Raft) -> None:
    """Abandon an incoming snapshot if this server's commit index has reached its last index."""
    receiving = raft.receiving
    if receiving and receiving.snapshot.last_included_index <= raft.commit_index:
        raft.receiving = None


def _receiving_for(raft: Raft, message: InstallSnapshot) -> IncomingSnapshot | None:
    """Return the state of the snapshot transfer that a received chunk belongs to.

    A chunk at offset 0 starts a new transfer, unless the same sender is already sending a newer
    snapshot. Return None if the chunk neither continues the current transfer nor starts a new one.
    """
    snapshot = Snapshot(message.last_included_index, message.last_included_term, message.membership)
    receiving = raft.receiving
    if receiving and (receiving.source, receiving.snapshot) == (message.source, snapshot):
        return receiving
    is_stale = receiving is not None and (
        receiving.source == message.source
        and receiving.snapshot.last_included_index > message.last_included_index
    )
    if message.offset or is_stale:
        return None
    raft.receiving = IncomingSnapshot(message.source, snapshot)
    return raft.receiving


def _unverified_snapshot(
    raft: Raft, source: int, last_included_index: int
) -> IncomingSnapshot | None:
    """Return the incoming snapshot from `source` that ends at `last_included_index`.

    Return None if there is no such snapshot, or if it has already been verified.
    """
    receiving = raft.receiving
    if receiving is None or receiving.verified or receiving.source != source:
        return None
    return receiving if receiving.snapshot.last_included_index == last_included_index else None


def _on_verified(raft: Raft, receiving: IncomingSnapshot) -> None:
    """Schedule the installation of a snapshot that was fully received and verified.

    The snapshot is dropped if this server's log has caught up in the meantime.
    """
    index, last_included_term, _ = receiving.snapshot
    if index <= raft.commit_index or raft.log.term_at(index) == last_included_term:
        raft.receiving = None
    else:
        receiving.verified = True


def _reply(raft: Raft, leader: int, last_included_index: int, next_offset: int) -> None:
    send(raft, InstallSnapshotReply(*header(raft, leader), last_included_index, next_offset))
