"""Checks Raft's safety properties (Figure 3) and its durability rules.

The checker inspects each server after every event, each message before it is sent, and each write
before it becomes durable. It reads every disk directly and keeps its own history of commits, so it
never relies on what one server believes about another.
"""

from collections import Counter
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from ...messages.codec import ENTRY_BYTES_MAX, decode_membership
from ...messages.codec import TAGS as KINDS
from ...messages.peer import (
    MEMBERSHIP,
    NOBODY,
    AppendEntries,
    AppendEntriesReply,
    Entry,
    Heartbeat,
    InstallSnapshot,
    Membership,
    Message,
    PreVote,
    PreVoteReply,
    ReadIndexReply,
    RequestVote,
    RequestVoteReply,
    TimeoutNow,
)
from ...raft.state.quorum import majority
from ...raft.state.record import CommittedEntries, Raft, Role, Write
from ..core.disk import SimulatedDisk
from ..core.machine import SimulatedState
from .history import History


class ServerView:
    """What the checker has observed of one server since it last started."""

    __slots__ = ("commit_index", "led_term", "membership", "membership_index", "scanned_index")

    def __init__(self, commit_index: int) -> None:
        self.commit_index = commit_index
        self.led_term = 0
        self.scanned_index = 0  # how far a leader's log has been checked
        self.membership_index = 0  # the latest membership entry up to scanned_index
        self.membership = Membership()


class LogEnd(NamedTuple):
    """A leader's last log index and latest membership, recorded before a membership change."""

    last_index: int
    membership_index: int
    membership: Membership


class Invariants:
    """The invariant checker for one simulation. A violation raises AssertionError."""

    def __init__(
        self, membership: Membership, disks: dict[int, SimulatedDisk], stats: Counter[str]
    ) -> None:
        self.history = History(membership, stats)
        self._disks = disks
        self._stats = stats
        self._views: dict[int, ServerView] = {}
        self._leaders: dict[int, Raft] = {}  # term -> its leader
        self._votes: dict[tuple[int, int], int] = {}  # (term, voter) -> candidate
        self._transfers: set[tuple[int, int]] = set()  # (term, candidate) of leadership transfers
        # (index, term) -> (term of the previous entry, entry)
        self._entries_seen: dict[tuple[int, int], tuple[int, Entry]] = {}
        self._checks: dict[type, Callable[[Any, SimulatedDisk], None]] = {
            RequestVote: self._on_request_vote,
            RequestVoteReply: self._on_request_vote_reply,
            AppendEntries: self._on_append_entries,
            AppendEntriesReply: self._on_append_entries_reply,
            Heartbeat: self._on_heartbeat,
            InstallSnapshot: self._on_leader,
            TimeoutNow: self._on_leader,
            ReadIndexReply: self._on_read_index_reply,
        }

    # State

    def on_start(self, raft: Raft) -> None:
        """Check that a restarted server's term, vote and applied index match its disk.

        Also check that the server's commit index covers only committed entries.
        """
        disk = self._disks[raft.server_id]
        assert raft.current_term == disk.hard_state.current_term, "restart: term differs from disk"
        assert raft.voted_for == disk.hard_state.voted_for, "restart: vote differs from disk"
        assert raft.last_applied == disk.state.last_applied, "restart: state differs from disk"
        self._views[raft.server_id] = ServerView(raft.commit_index)
        self._check_committed(raft)

    def observe(self, raft: Raft) -> None:
        """Check the invariants for any new leader, log entry or commit. Call after every event."""
        view = self._views[raft.server_id]
        if raft.commit_index != view.commit_index:
            self._on_commit(raft, view)
        if raft.role is Role.LEADER:
            if view.led_term != raft.current_term:
                self._on_new_leader(raft, view)
            if raft.log.last_index != view.scanned_index:
                self._scan(raft, view)

    def on_change(self, raft: Raft, before: LogEnd) -> None:
        """Check that a leader was allowed to accept a membership change.

        No other change may be pending, the leader must have committed an entry in its term, and
        each promoted learner must have caught up.
        """
        commit, old, term = raft.commit_index, before.membership, raft.current_term
        ready = before.membership_index <= commit and not old.outgoing
        assert ready, "membership: change accepted while another is pending"
        assert raft.log.term_at(commit) == term, "membership: change before term's first commit"
        for learner in set(self._views[raft.server_id].membership.voters) - set(old.voters):
            disk = self._disks[learner]
            lag = before.last_index - disk.last_index
            caught_up = lag <= raft.config.promote_lag_entries_max
            # In a later term, the learner may have truncated entries that it had acknowledged.
            assert caught_up or disk.hard_state.current_term > term, "membership: learner lags"

    def check_bounds(self, raft: Raft) -> None:
        """Check that a server's pending reads and messages stay within their size limits."""
        config = raft.config
        servers = len(self._disks)
        waiting = [*raft.forwarded.values()]
        reads = sum(len(request.contexts) for request in waiting) + len(raft.reads_to_forward)
        reads += len(raft.reads_waiting) + sum(len(item.reads) for item in raft.read_rounds)
        assert reads <= config.reads_max, "bounds: reads"
        assert len(raft.after_write) <= len(KINDS) * servers, "bounds: messages held for the disk"
        rounds_max = config.reads_max + 2 * config.election_ticks_max
        assert len(raft.rounds_sent) <= rounds_max, "bounds: rounds"
        for progress in raft.progress.values():
            assert len(progress.inflight) <= config.inflight_messages_max, "bounds: inflight"
            excess = progress.inflight_bytes - config.inflight_bytes_max
            assert excess <= config.append_bytes_max + ENTRY_BYTES_MAX, "bounds: inflight bytes"

    def log_end(self, raft: Raft) -> LogEnd:
        """Return a leader's last log index, and the latest membership in its log with its index."""
        view = self._views[raft.server_id]
        return LogEnd(raft.log.last_index, view.membership_index, view.membership)

    def _on_new_leader(self, raft: Raft, view: ServerView) -> None:
        """Check Election Safety (§5.2) and Leader Completeness (§5.4)."""
        term, server = raft.current_term, raft.server_id
        other = self._leaders.setdefault(term, raft)
        assert other is raft, f"election safety: S{other.server_id} and S{server} lead term {term}"
        view.led_term = term
        first = raft.log.truncated_index
        view.membership_index, view.membership = self.history.membership_at(first)
        view.scanned_index = first
        self._scan(raft, view, raft.log.last_index - 1)  # all but the no-op of its own term
        self._check_majorities(
            view.membership,
            lambda voter: self._has_voted(voter, term, server),
            "election safety: elected without a majority",
        )
        last = self.history.last_before(term)  # not last_index: a later term may have started
        complete = raft.log.truncated_index >= last
        complete = complete or raft.log.term_at(last) == self.history.terms[last]
        assert complete, f"leader completeness: S{server} leads term {term} without entry {last}"
        self._stats["leaders"] += 1
        self._stats["transfers won"] += (term, server) in self._transfers

    def _has_voted(self, voter: int, term: int, candidate: int) -> bool:
        own = voter == candidate and self._disks[voter].hard_state[:2] == (term, candidate)
        return own or self._votes.get((term, voter)) == candidate

    def _scan(self, raft: Raft, view: ServerView, last: int | None = None) -> None:
        """Check the entries that a leader has appended since the last check.

        They must satisfy Log Matching, and the log must not have shrunk (Leader Append-Only).
        """
        last = raft.log.last_index if last is None else last
        first = view.scanned_index + 1
        assert first <= last + 1, "leader append-only: the log became shorter"
        entries = raft.log.between(first, last)
        self._check_matching(first, raft.log.term_at(first - 1), entries)
        for i, entry in enumerate(entries, first):
            if entry.kind == MEMBERSHIP:
                view.membership_index, view.membership = i, decode_membership(entry.payload)
        view.scanned_index = last

    def _check_matching(self, first: int, prev_term: int | None, entries: Sequence[Entry]) -> None:
        """Check Log Matching: an index and a term determine the log up to that index (§5.3)."""
        entries_seen = self._entries_seen
        assert prev_term is not None, "log matching: a gap"
        for i, entry in enumerate(entries, first):
            previous = entries_seen.setdefault((i, entry.term), (prev_term, entry))
            same = previous[0] == prev_term and (previous[1] is entry or previous[1] == entry)
            assert same, f"log matching: logs differ at or before {i}/{entry.term}"
            prev_term = entry.term

    def _on_commit(self, raft: Raft, view: ServerView) -> None:
        """Check a server's commit index, and record newly committed entries in the global history.

        Only a leader may commit new entries. A follower may commit only entries that are already in
        the history.
        """
        index = raft.commit_index
        assert index >= view.commit_index, "monotonicity: commit index decreased"
        if view.led_term == raft.current_term and index > self.history.last_index:
            self._check_counted(raft, view)
            for i in range(self.history.last_index + 1, index + 1):
                self.history.extend(raft.log.entry_at(i), raft.current_term)
            self._stats["leaders removed"] += raft.role is not Role.LEADER
        view.commit_index = index
        self._check_committed(raft)

    def _check_counted(self, raft: Raft, view: ServerView) -> None:
        """Check that a leader was allowed to advance its commit index (§5.4.2).

        The entry at that index must be from the leader's term, and on disk on a majority of voters.
        """
        index, term = raft.commit_index, raft.current_term
        assert raft.log.term_at(index) == term, "commit: an entry of an earlier term was counted"
        self._check_majorities(
            view.membership,
            lambda voter: self._disks[voter].holds(index, term),
            f"commit: entry {index} is not durable on a majority",
        )

    def _check_majorities(
        self, membership: Membership, agrees: Callable[[int], bool], message: str
    ) -> None:
        for voters in (membership.voters, membership.outgoing):
            assert not voters or sum(map(agrees, voters)) >= majority(voters), message

    def _check_committed(self, raft: Raft) -> None:
        index = raft.commit_index
        assert index <= self.history.last_index, f"commit: S{raft.server_id} is ahead at {index}"
        term = raft.log.term_at(index)
        assert term is None or term == self.history.terms[index], (
            f"state machine safety: S{raft.server_id} has a different entry at {index}"
        )

    # Applied entries and reads

    def on_apply(self, state: SimulatedState, committed: CommittedEntries) -> None:
        """Check that every server applies the same entries, in order and exactly once (§5.4.3)."""
        first, entries = committed.first_index, committed.entries
        assert first == state.last_applied + 1, f"state machine safety: {first} is out of order"
        expected = self.history.entries[first : first + len(entries)]
        assert expected == list(entries), f"state machine safety: wrong entries from {first}"

    def check_state(self, state: SimulatedState) -> None:
        """Assert that a state machine equals the result of replaying the committed entries."""
        same = self.history.digests[state.last_applied] == state.digest
        assert same, f"state machine safety: wrong state at {state.last_applied}"

    def on_read(self, read_index: int, floor: int) -> None:
        """Check that a read sees every entry committed before it started (thesis §6.4).

        `floor` is the cluster's commit index at the start of the read.
        """
        assert read_index >= floor, f"read safety: read index {read_index} is below commit {floor}"
        assert read_index <= self.history.last_index, "read safety: the index is not committed"

    # Writes

    def on_write(self, server: int, write: Write, installed: SimulatedState | None) -> None:
        """Check that a disk write does not roll back the term, the vote or committed entries.

        If the write installs a snapshot, `installed` is the state that the snapshot contains.
        """
        disk = self._disks[server]
        old, new = disk.hard_state, write.hard_state
        assert new.current_term >= old.current_term, "monotonicity: durable term decreased"
        if new.current_term == old.current_term and old.voted_for != NOBODY:
            assert new.voted_for == old.voted_for, "election safety: the durable vote changed"
        assert old.commit_index <= new.commit_index <= self.history.last_index, (
            "monotonicity: durable commit index decreased or is too high"
        )
        if write.snapshot is not None:
            assert installed is not None
            assert write.snapshot.last_included_index > disk.state.last_applied, "snapshot: stale"
            assert installed.last_applied == write.snapshot.last_included_index
            self.history.check_snapshot(write.snapshot)
            self.check_state(installed)
        elif write.entries:
            self._on_entries(server, disk, write)
        if write.base is not None:
            index = write.base.last_included_index
            assert index <= disk.state.last_applied, "compaction: past the durable state"
            self.history.check_base(write.base)

    def _on_entries(self, server: int, disk: SimulatedDisk, write: Write) -> None:
        """Check that a log write leaves no gap in the log, and overwrites no committed entry."""
        first, entries = write.first_index, write.entries
        self._check_matching(first, disk.term_at(first - 1), entries)
        if first > disk.last_index:
            return
        commit_index = max(self._views[server].commit_index, disk.hard_state.commit_index)
        for i in range(first, disk.last_index + 1):
            term = disk.term_at(i)
            rewritten = i <= write.last_index and entries[i - first].term == term
            legal = rewritten or i > commit_index or term != self.history.terms[i]
            assert legal, f"truncation: S{server} drops committed entry {i}"
            self._stats["conflicting entries"] += not rewritten

    # Messages

    def on_send(self, messages: Sequence[Message]) -> None:
        """Check that a server has persisted its term, vote and entries before it reports them."""
        for message in messages:
            kind = type(message)
            if kind is PreVote or kind is PreVoteReply:
                continue  # these are not binding
            disk = self._disks[message.source]
            assert message.term <= disk.hard_state.current_term, (
                f"durability: term sent before it was durable: {message}"
            )
            check = self._checks.get(kind)
            if check:
                check(message, disk)

    def _on_request_vote(self, message: RequestVote, disk: SimulatedDisk) -> None:
        self._on_vote(message, disk, message.source)
        if message.leadership_transfer:
            self._transfers.add((message.term, message.source))

    def _on_request_vote_reply(self, message: RequestVoteReply, disk: SimulatedDisk) -> None:
        if message.vote_granted:
            self._on_vote(message, disk, message.target)

    def _on_vote(self, message: Message, disk: SimulatedDisk, candidate: int) -> None:
        """Check that a server persisted its vote before sending it.

        A higher term on disk is also acceptable, because the server cannot vote in this term again.
        """
        term = message.term
        durable = disk.hard_state[:2] == (term, candidate) or disk.hard_state.current_term > term
        assert durable, f"durability: vote sent before it was durable: {message}"
        sent = self._votes.setdefault((term, message.source), candidate)
        assert sent == candidate, f"election safety: S{message.source} votes twice in term {term}"

    def _on_leader(self, message: Message, _: SimulatedDisk) -> None:
        leader = self._leaders.get(message.term)
        assert leader is not None, f"election safety: term has no leader: {message}"
        assert leader.server_id == message.source, f"election safety: not the leader: {message}"

    def _on_append_entries(self, message: AppendEntries, disk: SimulatedDisk) -> None:
        self._on_leader(message, disk)
        assert message.leader_commit <= self.history.last_index, "commit: index not committed"

    def _on_append_entries_reply(self, message: AppendEntriesReply, disk: SimulatedDisk) -> None:
        """Check that an acknowledged entry is durable and matches the leader's."""
        if not message.success:
            return
        index = message.match_index
        assert index <= disk.last_index, f"durability: entry acked before it was durable: {message}"
        leader = self._leaders.get(message.term)
        assert leader is not None, f"ack: term has no leader: {message}"
        if leader.role is Role.LEADER and leader.current_term == message.term:
            acked, expected = disk.term_at(index), leader.log.term_at(index)
            assert acked is None or expected is None or acked == expected, (
                f"ack: mismatch: {message}"
            )

    def _on_heartbeat(self, message: Heartbeat, disk: SimulatedDisk) -> None:
        """Check that the entry at a heartbeat's commit index is committed and on the follower."""
        self._on_leader(message, disk)
        index = message.leader_commit
        assert index <= self.history.last_index, "commit: index not committed"
        has_entry = self._disks[message.target].holds(index, self.history.terms[index])
        assert has_entry, f"commit: heartbeat commits an entry that its receiver lacks: {message}"

    def _on_read_index_reply(self, message: ReadIndexReply, _: SimulatedDisk) -> None:
        assert message.read_index <= self.history.last_index, (
            "read safety: the index is not committed"
        )


def pending_effects(raft: Raft) -> object:
    """Return a server's role, term and queued output, to detect whether a tick changed them."""
    sending = [(item.state, item.probe_due) for item in raft.progress.values()]
    messages = [*raft.outbox, *raft.after_write.values()]
    return raft.role, raft.leader_id, raft.current_term, sending, messages, list(raft.read_states)
