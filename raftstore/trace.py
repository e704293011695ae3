"""Observability for the Raft actor: a message trace for the web page, and metrics.

Both ends of a message record it. They sample by log index or read round, so they select the same
messages, and no message needs a trace ID.

Nothing here influences Raft's behavior.
"""

from collections import deque
from collections.abc import Callable, Iterable
from itertools import takewhile
from typing import Any, NamedTuple

from ..messages.client import (
    RECEIVED,
    ROLE_CHANGED,
    ROLES,
    SENT,
    CounterList,
    Durations,
    RaftView,
    RaftViewRequest,
    TracedState,
    TraceRow,
)
from ..messages.codec import TAGS
from ..messages.hello import node_of
from ..messages.peer import (
    NOBODY,
    SYSTEM_REGION,
    AppendEntries,
    AppendEntriesReply,
    Heartbeat,
    HeartbeatReply,
    InstallSnapshot,
    InstallSnapshotReply,
    Membership,
    PeerMessage,
    PreVote,
    PreVoteReply,
    RequestVote,
    RequestVoteReply,
    TimeoutNow,
)
from ..raft import timeouts
from ..raft.state.log import Log, entry_bytes
from ..raft.state.record import Raft, Role

RARE = {RequestVote, RequestVoteReply, PreVote, PreVoteReply, TimeoutNow}
SAMPLED = {
    *(Heartbeat, HeartbeatReply, AppendEntries, AppendEntriesReply),
    *(InstallSnapshot, InstallSnapshotReply),
}

RARE_MAX, SAMPLED_MAX = 4_096, 1_024
"""How many election messages, and how many sampled replication messages, the trace retains."""

ROWS_MAX = 2_048
"""The maximum number of trace rows in one response. The remaining rows follow in the next one."""

WATCHED_TICKS = 300
"""How long the trace keeps sampling Raft messages after the dashboard's last request."""

TERMS_MAX = 8
"""The maximum number of recent log terms that are reported to the dashboard."""


class MemberTimes:
    """Records when members changed or failed, for a dashboard that is opened later.

    Args:
        clock: Returns monotonic microseconds.

    Attributes:
        changed_at: By node ID, when its membership last changed.
        lost_at: By node ID, when it stopped responding.
    """

    def __init__(self, clock: Callable[[], int]) -> None:
        self._clock = clock
        self._membership: Membership | None = None
        self._leader = NOBODY  # the last other server that was known to lead
        self.changed_at: dict[int, int] = {}
        self.lost_at: dict[int, int] = {}

    def on_tick(self, raft: Raft, silent_ticks: Callable[[int], int]) -> None:
        """Record the time of any membership change, and of any node that has stopped responding.

        `silent_ticks(server)` returns the number of ticks since that follower's last message.
        """
        if raft.membership is not self._membership:
            self._on_membership(raft.membership)
        if raft.role is Role.LEADER:
            for server, progress in raft.progress.items():
                if silent_ticks(server) < timeouts.for_messages(
                    raft, raft.config.election_ticks_min
                ):
                    if self.lost_at and progress.recent_active:
                        self.lost_at.pop(node_of(server), None)
                elif progress.match_index and server != raft.server_id:  # it failed in this term
                    self._on_lost(server)
        elif raft.leader_id != NOBODY:
            self._leader = raft.leader_id
            self.lost_at.clear()  # only the leader sees whether they return
        elif raft.role is Role.PRE_CANDIDATE and self._leader != NOBODY:
            self._on_lost(self._leader)
            self._leader = NOBODY

    def _on_lost(self, server: int) -> None:
        if node_of(server) not in self.lost_at:
            self.lost_at[node_of(server)] = self._clock()

    def _on_membership(self, membership: Membership) -> None:
        before, self._membership = self._membership, membership
        if before is not None and before.voters:  # otherwise this node is only now learning it
            changed = {*before.voters} ^ {*membership.voters}
            changed |= before.servers() ^ membership.servers()
            self.changed_at |= dict.fromkeys(map(node_of, sorted(changed)), self._clock())


class _Traced(NamedTuple):
    time: int
    row: TraceRow
    state: TracedState


class MessageTrace:
    """Records the messages that one replica sends and receives.

    Votes and role changes are rare, and always recorded. Other messages are recorded only while a
    dashboard is open, and appends and heartbeats are sampled. The sender and the receiver sample
    the same messages, so that the dashboard can match the two records of a message.

    Each row comes with the replica's state: before it handles a received message, and after the
    turn that has produced a sent one. The dashboard's replays show these states.

    Args:
        clock: Returns monotonic microseconds. It is not called for unrecorded messages.
        region: The replica's region.

    Attributes:
        is_watched: Whether a dashboard has asked for the trace recently.
        members: When the members changed or failed.
    """

    def __init__(self, clock: Callable[[], int], region: int = SYSTEM_REGION) -> None:
        self._clock = clock
        self._region = region
        self._started_at = clock()
        self._rare: deque[_Traced] = deque(maxlen=RARE_MAX)
        self._sampled: deque[_Traced] = deque(maxlen=SAMPLED_MAX)
        self._latest = 0  # the time of the latest row; row times are unique
        self.is_watched = False
        self.members = MemberTimes(clock)
        self._watched_until = 0  # in ticks
        self._sample_interval = 1  # in log entries and in read rounds
        # (direction of the reply, peer) -> last index of the sampled append that awaits the reply
        self._awaited_acks: dict[tuple[int, int], int] = {}
        self._timeout_left = 1000  # the election timer's minimum since the last view, in permille

    def on_tick(self, raft: Raft) -> None:
        """Sample the remaining election timeout for the web dashboard, on each Raft tick.

        Sampling stops when no dashboard has polled this node recently.
        """
        if self.is_watched:
            self._timeout_left = min(self._timeout_left, _timeout_permille(raft))
            self.is_watched = raft.clock < self._watched_until

    def on_messages(self, direction: int, messages: Iterable[PeerMessage], raft: Raft) -> None:
        """Record messages whose `direction` is `SENT` or `RECEIVED`."""
        state = None
        for message in messages:
            if message.group != self._region:
                continue
            kind = type(message)
            if kind in RARE:
                recorded = self._rare
            elif self.is_watched and kind in SAMPLED and self._is_in_sample(direction, message):
                recorded = self._sampled
            else:
                continue
            state = state or _state(raft)
            row = self._row(direction, message)
            recorded.append(_Traced(self._latest, row, state))

    def on_role_changed(self, raft: Raft) -> None:
        """Record the replica's new role, leader and term."""
        state = ROLES.index(raft.role.value), raft.current_term, raft.leader_id, raft.voted_for
        indexes = raft.commit_index, raft.log.last_index
        row = self._time(), ROLE_CHANGED, *state, *indexes
        self._rare.append(_Traced(self._latest, row, _state(raft)))

    def view(self, request: RaftViewRequest, raft: Raft) -> RaftView:
        """Return this node's Raft state for the dashboard.

        The result includes the traced messages that the requesting client has not received yet.
        """
        self.is_watched = True
        self._watched_until = raft.clock + WATCHED_TICKS
        self._sample_interval = max(1, request.every)
        timeout_left, self._timeout_left = min(self._timeout_left, _timeout_permille(raft)), 1000
        # The monotonic clock restarts on reboot, so `after` may lie in the future.
        after = request.after if request.after <= self._latest else 0
        unsent = sorted(
            traced
            for recorded in (self._rare, self._sampled)
            for traced in takewhile(lambda traced: traced.time > after, reversed(recorded))
        )
        included = unsent[:ROWS_MAX]
        state = (
            ("role", ROLES.index(raft.role.value)),
            ("term", raft.current_term),
            ("leader", raft.leader_id),
            ("voted_for", raft.voted_for),
            ("timeout_permille", timeout_left),
            ("first", raft.log.truncated_index + 1),
            ("last", raft.log.last_index),
            ("commit", raft.commit_index),
            ("applied", raft.last_applied),
            ("rounds", raft.round_number),
        )
        snapshots = tuple(
            (peer, sending.acked_offset, sending.total_bytes or sending.expected_bytes)
            for peer, progress in raft.progress.items()
            if (sending := progress.install)
        )
        now = self._clock()
        has_dropped_rows = len(self._rare) == RARE_MAX
        return RaftView(
            request.request_id,
            now,
            state,
            _terms(raft.log),
            snapshots,
            tuple(traced.row for traced in included),
            changed_at=tuple(self.members.changed_at.items()),
            lost_at=tuple(self.members.lost_at.items()),
            states=tuple(traced.state for traced in included),
            traced_from_us=self._rare[0].time if has_dropped_rows else self._started_at,
            traced_until_us=included[-1].time if len(unsent) > ROWS_MAX else now,
        )

    def _row(self, direction: int, message: Any) -> TraceRow:  # noqa: ANN401 - any Raft message
        """Convert a Raft message into one row of the message trace.

        For log entries, member lists and snapshot data, the row contains only the length.
        """
        peer = message.source if direction == RECEIVED else message.target
        kind, size = type(message), 0
        if kind is AppendEntries:
            size = sum(map(entry_bytes, message.entries))
        elif kind is InstallSnapshot:
            size = len(message.data)
        fields = [len(value) if hasattr(value, "__len__") else int(value) for value in message[3:]]
        return (self._time(), direction, peer, TAGS[kind], size, *fields)

    def _time(self) -> int:
        self._latest = max(self._clock(), self._latest + 1)
        return self._latest

    def _is_in_sample(self, direction: int, message: Any) -> bool:  # noqa: ANN401 - any of SAMPLED
        """Return whether a Raft message belongs to the sample that the message trace records.

        The sender and the receiver reach the same decision, so that their records can be matched.
        """
        kind = type(message)
        if kind is Heartbeat or kind is HeartbeatReply:
            read_round: int = message.read_round
            return read_round % self._sample_interval == 0
        if kind is AppendEntries:
            before: int = message.prev_log_index
            last = before + len(message.entries)
            is_sampled = (
                before == last
                or before // self._sample_interval != last // self._sample_interval
                or message.entries[-1].term != message.prev_log_term  # an election's replay ends so
            )
            if is_sampled:
                peer = message.target if direction == SENT else message.source
                self._awaited_acks[1 - direction, peer] = last
            return is_sampled
        if kind is AppendEntriesReply:
            peer = message.target if direction == SENT else message.source
            awaited = self._awaited_acks.get((direction, peer))
            if message.success and (awaited is None or message.match_index < awaited):
                return False
            self._awaited_acks.pop((direction, peer), None)
        return True


def _state(raft: Raft) -> TracedState:
    log, membership = raft.log, raft.membership
    is_simple_majority = raft.server_id in membership.voters and not membership.outgoing
    return TracedState(
        role=ROLES.index(raft.role.value),
        term=raft.current_term,
        leader=raft.leader_id,
        voted_for=raft.voted_for,
        quorum=len(membership.voters) // 2 + 1 if is_simple_majority else 0,
        first=log.truncated_index + 1,
        last=log.last_index,
        commit=raft.commit_index,
        applied=raft.last_applied,
        terms=_terms(log),
    )


def _timeout_permille(raft: Raft) -> int:
    """Return how much of the election timeout remains, from 0 (expired) to 1000 (all of it).

    The result is always 1000 on a leader.
    """
    if raft.role is Role.LEADER or not raft.election_timeout:
        return 1000
    return max(0, 1000 - 1000 * raft.election_elapsed // timeouts.election_timeout(raft))


def _terms(log: Log) -> tuple[TraceRow, ...]:
    """Return a (term, first index) pair for each of the most recent terms in the log.

    Compacted entries are not considered.
    """
    terms: list[TraceRow] = []
    last = log.last_index
    while last > log.truncated_index and len(terms) < TERMS_MAX:
        term = log.entry_at(last).term
        last = max(log.truncated_index, log.last_possible_match(last, term - 1))
        terms.append((term, last + 1))
    return tuple(reversed(terms))


class RaftCounters:
    """Counts the Raft thread's turns, log writes and commits, and how long they take.

    All counters start at 0 with the node and only grow. Times are in nanoseconds, and the caller
    passes the current time. Commits are sampled: one append of the system region is timed at a
    time.
    """

    def __init__(self) -> None:
        self._turns = self._busy_ns = 0
        self._write_started: dict[int, int] = {}  # region -> start time of its in-flight write
        self._entries = 0
        self._writes, self._syncs, self._commits = Durations(), Durations(), Durations()
        self._append_started = 0
        self._append_last = 0  # the last index of the append being timed, or 0
        self._last_index = 0
        self._snapshot_bytes = 0
        self._leader_changes = self._leader_term = 0

    def counters(self) -> CounterList:
        """Return the name and value of every counter."""
        return (
            ("raft_turns", self._turns),
            ("raft_busy_ns", self._busy_ns),
            ("entries", self._entries),
            *self._writes.counters("writes"),
            *self._syncs.counters("syncs"),
            *self._commits.counters("commits"),
            ("snapshot_bytes", self._snapshot_bytes),
            ("leader_changes", self._leader_changes),
        )

    def on_role_changed(self, system: Raft) -> None:
        """Count the system region's leader, once per term."""
        if system.leader_id != NOBODY and system.current_term > self._leader_term:
            self._leader_term = system.current_term
            self._leader_changes += 1

    def on_turn(self, duration_ns: int) -> None:
        """Count a turn."""
        self._turns += 1
        self._busy_ns += duration_ns

    def on_chunk(self, size: int) -> None:
        """Count the bytes of a received snapshot chunk."""
        self._snapshot_bytes += size

    def on_write(self, now: int, region: int, entries: int) -> None:
        """Start timing a log write, unless it has no entries."""
        if entries:
            self._write_started[region] = now
            self._entries += entries

    def on_written(self, now: int, region: int, duration_ns: int) -> None:
        """Record the latency of a completed log write.

        Two durations are recorded: the total since `on_write`, and `duration_ns`, the time that the
        log writer's thread spent on the write.
        """
        if started := self._write_started.pop(region, 0):
            self._writes.add(now - started)
            self._syncs.add(duration_ns)

    def on_progress(self, now: int, last_index: int, applying_index: int) -> None:
        """Update the commit latency after an append, a commit or a role change.

        `last_index` is the end of the leader's log, or 0 if this node is not the leader.
        `applying_index` is the last committed index that was passed to the state machine.
        """
        if self._append_last and applying_index >= self._append_last:
            self._commits.add(now - self._append_started)
            self._append_last = 0
        if last_index > self._last_index and not self._append_last:
            self._append_last, self._append_started = last_index, now
        elif not last_index:
            self._append_last = 0
        self._last_index = last_index
