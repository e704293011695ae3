"""Builds each `Ready`: the messages to send, and the entries to persist and apply.

As in etcd's Raft library, the caller does this work, and then reports its completion here.
"""

from ..messages.peer import HardState, InstallSnapshot, Message
from . import election, reads, replication, snapshot
from .invariants import check
from .state.record import LEADER, CommittedEntries, Raft, Ready, Role, SoftState, Write


def ready(raft: Raft) -> Ready:
    """Return the work that has accumulated since the previous call.

    Each item is returned exactly once, so the caller must act on every `Ready`.
    """
    chunks_to_send: list[InstallSnapshot] = []
    if raft.role is LEADER:
        if raft.reads_waiting:
            reads.begin_round(raft)
        replication.send_appends(raft)
        chunks_to_send = snapshot.chunks_to_send(raft)
    elif raft.reads_to_forward:
        reads.forward(raft)
    write = _next_write(raft)
    soft_state = (raft.role, raft.leader_id, raft.current_term)
    # A follower writes new entries before it applies committed ones, because the leader is waiting
    # for the write, whereas few clients read from a follower. Applying is never postponed twice in
    # a row, so it cannot starve under load.
    may_postpone = write is not None and raft.role is not LEADER and not raft.apply_postponed
    has_committed = raft.applying_index < raft.commit_index
    raft.apply_postponed = has_committed and may_postpone
    result = Ready(
        _report_soft_state(raft, soft_state) if soft_state != raft.soft_state_reported else None,
        tuple(raft.outbox),
        write,
        tuple(raft.chunks_received),
        tuple(chunks_to_send),
        _next_committed(raft) if has_committed and not raft.apply_postponed else None,
        tuple(raft.read_states),
    )
    raft.role_change_reason = None
    raft.outbox.clear()
    raft.chunks_received.clear()
    raft.read_states.clear()
    check(raft)
    return result


def persisted(raft: Raft, write: Write) -> None:
    """Tell Raft that `write` is on disk, and that the messages attached to it were sent.

    Until this call, this server's new entries do not count toward a commit, and its vote does not
    count toward an election.
    """
    assert raft.writing is write
    raft.writing = None
    raft.write_elapsed = raft.write_overtaken = 0
    raft.durable_term = write.hard_state.current_term
    raft.durable_vote = write.hard_state.voted_for
    if write.base is not None:
        raft.durable_base = write.base.last_included_index
    if write.snapshot is not None:
        raft.durable_base = write.snapshot.last_included_index
        snapshot.finish_install(raft, write.snapshot)
    # Do not use write.last_index: entries may have been truncated and replaced while the write was
    # in flight, and their replacements are not durable yet.
    raft.log.stable_index = max(raft.log.stable_index, raft.writing_last)
    if raft.role is LEADER:
        raft.progress[raft.server_id].match_index = raft.log.stable_index
        replication.advance_commit(raft)
    else:
        election.on_durable_vote(raft)


def applied(raft: Raft, index: int) -> None:
    """Report that the entries up to `index` have been applied. Stale reports are ignored."""
    assert index <= raft.applying_index, "applied an entry that no Ready contained"
    raft.last_applied = max(raft.last_applied, index)


def _next_write(raft: Raft) -> Write | None:
    """Return one write for all state that is not durable yet.

    Returns None if there is nothing to write, or if the previous write is still in flight.
    """
    if raft.writing is not None:
        return None
    log = raft.log
    installing = raft.receiving.snapshot if raft.receiving and raft.receiving.verified else None
    compacted = log.truncated_index > raft.durable_base and not installing
    dirty = installing or compacted or log.stable_index < log.last_index
    if not dirty and raft.hard_state_is_durable:
        if raft.after_write:
            raft.outbox += _take_after_write(raft)  # these messages depend only on durable state
        return None
    entries = () if installing else log.between(log.stable_index + 1, log.last_index)
    raft.write_number += 1
    raft.writing_last = log.stable_index + len(entries)
    raft.writing = Write(
        raft.write_number,
        HardState(raft.current_term, raft.voted_for, raft.commit_index),
        installing,
        snapshot.base(raft) if compacted else None,
        log.stable_index + 1,
        entries,
        tuple(_take_after_write(raft)),
    )
    return raft.writing


def _take_after_write(raft: Raft) -> list[Message]:
    messages = list(raft.after_write.values())
    raft.after_write.clear()
    return messages


def _next_committed(raft: Raft) -> CommittedEntries | None:
    """Return the next entries to apply, up to `apply_bytes_max`, or None if there are none.

    An entry must be committed and also durable on this server. Otherwise a crash could leave the
    state machine ahead of the log. Nothing is applied while a snapshot is being installed, because
    the snapshot is about to replace the state machine.
    """
    if raft.receiving is not None and raft.receiving.verified:
        return None
    log = raft.log
    last = min(raft.commit_index, log.stable_index)
    if last <= raft.applying_index:
        return None
    pending = log.bytes_between(raft.last_applied, raft.applying_index)
    if pending >= raft.config.apply_bytes_max:
        return None
    first = raft.applying_index + 1
    last = log.last_within(first, last, raft.config.apply_bytes_max - pending)
    raft.applying_index = last
    return CommittedEntries(first, log.between(first, last))


def _report_soft_state(raft: Raft, soft_state: tuple[Role, int, int]) -> SoftState:
    raft.soft_state_reported = soft_state
    return SoftState(*soft_state, raft.role_change_reason)
