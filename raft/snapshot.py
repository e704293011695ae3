"""Sending and receiving snapshots, and compacting the log (§7, Figure 13).

The driver owns the state and the bytes of its chunks. This file decides which snapshot and which
offset to send, when to send again, and how far to compact the log. A follower's commit and applied
index move only when the snapshot is durable.
"""

from ..messages.peer import (
    NOBODY,
    AppendEntriesReply,
    InstallSnapshot,
    InstallSnapshotReply,
    Snapshot,
)
from . import membership
from .state.progress import Progress, ProgressState
from .state.record import IncomingSnapshot, Raft, Role, header, send, send_when_durable


def state_saved(raft: Raft, index: int) -> None:
    """The state machine is durable up to index: compact the log that nobody needs (D11)."""
    assert index <= raft.last_applied
    if index <= raft.saved_index:
        return
    raft.saved_index = index
    until = min(index, _compactable_index(raft))
    if until > raft.log.truncated_index:
        membership.compact_to(raft, until)
        raft.log.compact_to(until)


def base(raft: Raft) -> Snapshot:
    """The snapshot that the log follows: index, term and membership of the last compacted entry."""
    index = raft.log.truncated_index
    return Snapshot(index, raft.log.truncated_term, membership.membership_at(raft, index))


def begin_sending(raft: Raft, progress: Progress) -> None:
    """Start a snapshot for a follower that needs compacted entries, if it is answering."""
    if progress.state is ProgressState.SNAPSHOT or not progress.recent_active:
        return
    index = raft.saved_index
    term, found = raft.log.term_at(index), membership.membership_at(raft, index)
    assert term is not None and index >= raft.log.truncated_index
    if found.voters:  # a server that joined empty must first save a state that knows the voters
        progress.become_snapshot(Snapshot(index, term, found))


def chunks_to_send(raft: Raft) -> list[InstallSnapshot]:
    """The chunks that the driver should read and send now: one for each follower with room."""
    wanted = []
    for server, progress in raft.progress.items():
        install = progress.install
        if install is None or install.chunk_requested or install.all_sent:
            continue
        if install.sent_offset - install.acked_offset < raft.config.snapshot_window_bytes:
            install.chunk_requested = True
            offset = install.sent_offset
            chunk = InstallSnapshot(*header(raft, server), *install.snapshot, offset, b"", False)
            wanted.append(chunk)
    return wanted


def snapshot_sent(raft: Raft, message: InstallSnapshot, expected_bytes: int = 0) -> None:
    """The driver sent this chunk; a chunk of an earlier term or snapshot changes nothing."""
    progress = raft.progress.get(message.target)
    install = progress.install if progress else None
    if install is None or not install.chunk_requested or message.term != raft.current_term:
        return
    known = (install.snapshot.last_included_index, install.sent_offset)
    if (message.last_included_index, message.offset) == known:
        install.sent_offset += len(message.data)
        install.all_sent = message.done
        install.chunk_requested = False
        install.expected_bytes = expected_bytes
        if message.done:
            install.total_bytes = install.sent_offset


def snapshot_failed(raft: Raft, peer: int) -> None:
    """The driver can no longer read this snapshot: probe the peer, and send a newer one."""
    progress = raft.progress.get(peer)
    if progress and progress.state is ProgressState.SNAPSHOT:
        progress.become_probe()


def on_install_snapshot_reply(raft: Raft, message: InstallSnapshotReply) -> None:
    """Advance the window by the acknowledged bytes; any other offset waits for on_tick().

    Going back at once would be wrong: each late answer would resend a whole window.
    """
    progress = raft.progress[message.source]
    install = progress.install
    if install is None or install.snapshot.last_included_index != message.last_included_index:
        return
    install.next_offset = message.next_offset
    if install.acked_offset < message.next_offset <= install.sent_offset:
        install.on_acknowledged(message.next_offset)


def on_tick(raft: Raft) -> None:
    """Send chunks again if no answer came for long: they were lost, or the follower started over.

    A follower that answers nothing at all gets none: it may be dead, and each retry costs a window.
    """
    for progress in raft.progress.values():
        install = progress.install
        if install is not None and progress.recent_active:
            install.idle_ticks += 1
            if install.idle_ticks >= install.backoff * raft.config.snapshot_retry_ticks:
                install.resume()


def on_install_snapshot(raft: Raft, message: InstallSnapshot) -> None:
    """Accept the next chunk in order (Figure 13); answer any other with the offset that we have.

    A chunk is acknowledged when it is staged, so the leader's window also bounds our disk's queue.
    """
    index, term = message.last_included_index, message.last_included_term
    if raft.receiving is not None and raft.receiving.verified:
        return  # that snapshot is being installed; finish_install() will answer the leader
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
    """The driver staged all bytes before next_offset, and verified them if they are complete."""
    receiving = _reported(raft, source, last_included_index)
    if receiving and receiving.staged_offset <= next_offset <= receiving.next_offset:
        receiving.staged_offset = next_offset
        if receiving.complete and next_offset == receiving.next_offset:
            _on_verified(raft, receiving)
        _reply(raft, source, last_included_index, next_offset)


def snapshot_refused(raft: Raft, source: int, last_included_index: int) -> None:
    """The driver could not verify or store the snapshot: receive it again from the start (D10)."""
    if _reported(raft, source, last_included_index):
        raft.receiving = None
        _reply(raft, source, last_included_index, 0)


def finish_install(raft: Raft, snapshot: Snapshot) -> None:
    """The snapshot is durable: it replaces state, log and membership (Figure 13, steps 7 and 8)."""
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
    """Acknowledge all entries up to match_index, but not before they are durable (D2)."""
    reply = AppendEntriesReply(*header(raft, leader), True, match_index, match_index, 0)
    if match_index <= raft.log.stable_index:
        send(raft, reply)
    else:
        send_when_durable(raft, reply)


def _compactable_index(raft: Raft) -> int:
    """The index up to which no follower needs the log, or only one that lacks too much of it.

    Every server keeps some trailing entries: it may lead soon, and does not know the followers yet.
    """
    config = raft.config
    index = max(
        raft.last_applied - config.log_trailing_entries,
        _index_before_bytes(raft, raft.last_applied, config.log_trailing_bytes),
    )
    for progress in raft.progress.values():
        if progress.recent_active:  # a silent follower may never return
            install = progress.install
            held = install.snapshot.last_included_index if install else progress.match_index
            index = min(index, held)
    return max(index, _index_before_bytes(raft, raft.log.last_index, config.log_behind_bytes_max))


def _index_before_bytes(raft: Raft, last: int, bytes_max: int) -> int:
    """The index after which the entries up to last have about bytes_max bytes."""
    log = raft.log
    excess = log.bytes_between(log.truncated_index, last) - bytes_max
    if excess <= 0:
        return log.truncated_index
    return log.last_within(log.truncated_index + 1, last, excess)


def _drop_outdated(raft: Raft) -> None:
    """Stop receiving a snapshot that the log has caught up with."""
    receiving = raft.receiving
    if receiving and receiving.snapshot.last_included_index <= raft.commit_index:
        raft.receiving = None


def _receiving_for(raft: Raft, message: InstallSnapshot) -> IncomingSnapshot | None:
    """The snapshot that this chunk belongs to; a first chunk starts a new one.

    A late first chunk of an earlier snapshot must not: it would discard all that arrived since.
    """
    snapshot = Snapshot(message.last_included_index, message.last_included_term, message.membership)
    receiving = raft.receiving
    if receiving and (receiving.source, receiving.snapshot) == (message.source, snapshot):
        return receiving
    is_late = receiving is not None and (
        receiving.source == message.source
        and receiving.snapshot.last_included_index > message.last_included_index
    )
    if message.offset or is_late:
        return None
    raft.receiving = IncomingSnapshot(message.source, snapshot)
    return raft.receiving


def _reported(raft: Raft, source: int, last_included_index: int) -> IncomingSnapshot | None:
    """The snapshot that the driver reports about; None if it is outdated or already verified."""
    receiving = raft.receiving
    if receiving is None or receiving.verified or receiving.source != source:
        return None
    return receiving if receiving.snapshot.last_included_index == last_included_index else None


def _on_verified(raft: Raft, receiving: IncomingSnapshot) -> None:
    """Let the next write install the snapshot, unless the log has caught up with it meanwhile."""
    index, last_included_term, _ = receiving.snapshot
    if index <= raft.commit_index or raft.log.term_at(index) == last_included_term:
        raft.receiving = None
    else:
        receiving.verified = True


def _reply(raft: Raft, leader: int, last_included_index: int, next_offset: int) -> None:
    send(raft, InstallSnapshotReply(*header(raft, leader), last_included_index, next_offset))
