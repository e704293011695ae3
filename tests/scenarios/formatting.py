"""Formats messages, writes and server state for transcripts."""

from kvorum.messages.codec import decode_membership
from kvorum.messages.peer import (
    COMMAND,
    MEMBERSHIP,
    NOBODY,
    SNAPSHOT_PROBE_MIN,
    AppendEntries,
    AppendEntriesReply,
    Entry,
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
    TimeoutNow,
    TransferLeader,
)
from kvorum.raft.state.log import Log
from kvorum.raft.state.progress import Progress
from kvorum.raft.state.record import PersistentState, Raft, Role, SoftState, Write


def format_message(message: Message) -> str:
    """Format a message's type, term and fields. The caller adds its source and target."""
    fields = " ".join([f"t{message.term}", *filter(None, _fields(message))])
    return f"{type(message).__name__}({fields})"


def format_entry(index: int, entry: Entry) -> str:
    """Format an entry as `index/term:content`, for example `3/1:x`."""
    content = "noop"
    if entry.kind == COMMAND:
        content = entry.payload.decode()
    elif entry.kind == MEMBERSHIP:
        content = format_membership(decode_membership(entry.payload))
    return f"{index}/{entry.term}:{content}"


def format_entries(first: int, entries: tuple[Entry, ...]) -> str:
    """Format consecutive entries that start at index `first`."""
    return f"[{' '.join(format_entry(index, entry) for index, entry in enumerate(entries, first))}]"


def format_log(log: Log) -> str:
    first = log.truncated_index + 1
    return format_entries(first, log.between(first, log.last_index))


def format_membership(membership: Membership) -> str:
    """Format the non-empty sets of a membership, in the syntax that commands use."""
    parts = zip(("voters", "outgoing", "learners", "next", "removed"), membership, strict=True)
    return f"{{{' '.join(f'{name}={_ids(ids)}' for name, ids in parts if ids) or 'empty'}}}"


def format_soft_state(state: SoftState) -> str:
    has_leader = state.role is Role.FOLLOWER and state.leader_id != NOBODY
    leader = f" of S{state.leader_id}" if has_leader else ""
    return f"{state.role.value}{leader} t{state.current_term}"


def format_write(write: Write, saved: PersistentState) -> str:
    """Format what a write changes on the disk."""
    last_index = saved.base.last_included_index + len(saved.entries)
    parts = []
    if write.hard_state.current_term != saved.hard_state.current_term:
        parts.append(f"t{write.hard_state.current_term}")
    if write.hard_state[:2] != saved.hard_state[:2]:
        voted_for = write.hard_state.voted_for
        parts.append(f"vote=S{voted_for}" if voted_for else "vote=none")
    if write.snapshot:
        index, term, membership = write.snapshot
        parts.append(f"snapshot {index}/{term} {format_membership(membership)}")
    elif write.first_index <= last_index:
        parts.append(
            f"{format_entries(write.first_index, write.entries)} over {write.first_index}.."
        )
        parts[-1] += str(last_index)
    elif write.entries:
        parts.append(format_entries(write.first_index, write.entries))
    if write.base:
        parts.append(f"base {write.base.last_included_index}/{write.base.last_included_term}")
    return " ".join(parts) or "nothing new"


def format_status(raft: Raft) -> str:
    state = format_soft_state(SoftState(raft.role, raft.leader_id, raft.current_term))
    log = raft.log
    voted = f"voted S{raft.voted_for}" if raft.voted_for else "no vote"
    return (
        f"{state}, {voted}: truncated {log.truncated_index}, applied {raft.last_applied}, "
        f"commit {raft.commit_index}, durable {log.stable_index}, last {log.last_index}"
    )


def format_progress(progress: Progress) -> str:
    text = f"{progress.state.value} match={progress.match_index} next={progress.next_index}"
    if progress.inflight:
        text += f" inflight={len(progress.inflight)}"
    if progress.install:
        index, term, _ = progress.install.snapshot
        acked, sent = progress.install.acked_offset, progress.install.sent_offset
        text += f" snapshot={index}/{term} acked={acked} sent={sent}"
    return text


def _fields(message: Message) -> tuple[str, ...]:
    match message:
        case RequestVote() | PreVote():
            transfer = isinstance(message, RequestVote) and message.leadership_transfer
            last = f"last={message.last_log_index}/{message.last_log_term}"
            return last, "transfer" if transfer else ""
        case RequestVoteReply() | PreVoteReply():
            return ("granted" if message.vote_granted else "rejected",)
        case AppendEntries(prev_log_index=index) if index >= SNAPSHOT_PROBE_MIN:
            return (f"probe={index - SNAPSHOT_PROBE_MIN}",)
        case AppendEntriesReply(prev_log_index=index) if index >= SNAPSHOT_PROBE_MIN:
            return "rejected", f"probe={index - SNAPSHOT_PROBE_MIN}"
        case AppendEntries(prev_log_index=index, prev_log_term=term, entries=entries):
            commit = f"commit={message.leader_commit}"
            return f"prev={index}/{term}", commit, format_entries(index + 1, entries)
        case AppendEntriesReply(success=True):
            return (f"match={message.match_index}",)
        case AppendEntriesReply():
            hint = f"hint={message.match_index}/{message.hint_term}"
            return "rejected", f"prev={message.prev_log_index}", hint
        case InstallSnapshot():
            return _chunk_fields(message)
        case InstallSnapshotReply():
            return f"last={message.last_included_index}", f"next_offset={message.next_offset}"
        case _:
            return _simple_fields(message)


def _simple_fields(message: Message) -> tuple[str, ...]:
    match message:
        case Heartbeat():
            return f"commit={message.leader_commit}", f"round={message.read_round}"
        case HeartbeatReply():
            return (f"round={message.read_round}",)
        case ReadIndex():
            return (f"id={message.read_id}",)
        case ReadIndexReply():
            return f"id={message.read_id}", f"index={message.read_index}"
        case TransferLeader():
            return (f"to=S{message.transferee}",)
        case _:
            assert isinstance(message, TimeoutNow)
            return ()


def _chunk_fields(message: InstallSnapshot) -> tuple[str, ...]:
    last = f"last={message.last_included_index}/{message.last_included_term}"
    first, end = message.offset, message.offset + len(message.data)
    done = "done" if message.done else ""
    return last, format_membership(message.membership), f"bytes={first}..{end}", done


def _ids(ids: tuple[int, ...]) -> str:
    return ",".join(map(str, ids))
