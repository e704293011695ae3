"""Records the messages that one server sent and received, for the web page.

Votes and changes of role are rare and always kept. All else is kept only while somebody watches,
and of appends and reads only a sample: both ends choose the same messages, so that the two halves
of a message can be joined. Nothing here decides anything.
"""

from collections import deque
from collections.abc import Callable, Iterable
from itertools import takewhile
from typing import Any

from ..messages.client import (
    RECEIVED,
    ROLE_CHANGED,
    ROLES,
    SENT,
    RaftView,
    RaftViewRequest,
    TraceRow,
)
from ..messages.codec import TAGS
from ..messages.peer import (
    AppendEntries,
    AppendEntriesReply,
    Heartbeat,
    HeartbeatReply,
    InstallSnapshot,
    InstallSnapshotReply,
    PeerMessage,
    PreVote,
    PreVoteReply,
    RequestVote,
    RequestVoteReply,
    TimeoutNow,
)
from ..raft.state.log import Log, entry_bytes
from ..raft.state.record import Raft, Role

RARE = {RequestVote, RequestVoteReply, PreVote, PreVoteReply, TimeoutNow}
SAMPLED = {
    *(Heartbeat, HeartbeatReply, AppendEntries, AppendEntriesReply),
    *(InstallSnapshot, InstallSnapshotReply),
}

RARE_MAX, SAMPLED_MAX = 4_096, 1_024
"""Rows that are kept; older ones are forgotten."""

ROWS_MAX = 2_048
"""The most rows of one answer; the rest comes with the next one."""

WATCHED_TICKS = 300
"""How long after a question the trace counts as watched."""

TERMS_MAX = 8
"""The latest terms of the log in an answer."""


class ServerTrace:
    """The trace of one server."""

    def __init__(self, clock: Callable[[], int]) -> None:
        """The clock tells microseconds and only grows; it is asked only for what is kept."""
        self._clock = clock
        self._rare: deque[TraceRow] = deque(maxlen=RARE_MAX)
        self._sampled: deque[TraceRow] = deque(maxlen=SAMPLED_MAX)
        self._latest = 0  # the time of the latest row; no two have the same
        self._is_watched = False
        self._watched_until = 0  # in ticks
        self._every = 1  # one append in so many entries, one heartbeat in so many rounds of reads
        self._acknowledges: dict[tuple[int, int], int] = {}  # kept appends, by direction and peer
        self._soft_state: tuple[Role, int, int] | None = None
        self._left = 1000  # the least part of the election timeout since the last answer

    def on_tick(self, raft: Raft) -> None:
        """One unit of time has passed."""
        if self._is_watched:
            self._left = min(self._left, _left_permille(raft))
            self._is_watched = raft.clock < self._watched_until

    def on_messages(self, way: int, messages: Iterable[PeerMessage]) -> None:
        """Record messages that this server sent (SAID) or received (HEARD)."""
        for message in messages:
            kind = type(message)
            if kind in RARE:
                self._rare.append(self._row(way, message))
            elif self._is_watched and kind in SAMPLED and self._is_in_sample(way, message):
                self._sampled.append(self._row(way, message))

    def on_end(self, raft: Raft) -> None:
        """The turn is over."""
        if raft.soft_state_reported is not self._soft_state:
            self._soft_state = raft.soft_state_reported
            state = ROLES.index(raft.role.value), raft.current_term, raft.leader_id, raft.voted_for
            marks = raft.commit_index, raft.log.last_index
            self._rare.append((self._time(), ROLE_CHANGED, *state, *marks))

    def answer(self, request: RaftViewRequest, raft: Raft) -> RaftView:
        """What this server is doing, and the rows after the last one that the asker knows."""
        self._is_watched = True
        self._watched_until = raft.clock + WATCHED_TICKS
        self._every = max(1, request.every)
        left, self._left = min(self._left, _left_permille(raft)), 1000
        after = request.after if request.after <= self._latest else 0  # the machine has restarted
        rows = [
            row
            for kept in (self._rare, self._sampled)
            for row in takewhile(lambda row: row[0] > after, reversed(kept))
        ]
        state = (
            ("role", ROLES.index(raft.role.value)),
            ("term", raft.current_term),
            ("leader", raft.leader_id),
            ("voted_for", raft.voted_for),
            ("timeout_permille", left),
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
        trace = tuple(sorted(rows)[:ROWS_MAX])
        return RaftView(
            request.request_id, self._clock(), state, _terms(raft.log), snapshots, trace
        )

    def _row(self, way: int, message: Any) -> TraceRow:  # noqa: ANN401 - any of Raft's
        """The fields of a message; of entries, members and data only how many there are."""
        peer = message.source if way == RECEIVED else message.target
        kind, size = type(message), 0
        if kind is AppendEntries:
            size = sum(map(entry_bytes, message.entries))
        elif kind is InstallSnapshot:
            size = len(message.data)
        fields = [len(value) if hasattr(value, "__len__") else int(value) for value in message[3:]]
        return (self._time(), way, peer, TAGS[kind], size, *fields)

    def _time(self) -> int:
        self._latest = max(self._clock(), self._latest + 1)
        return self._latest

    def _is_in_sample(self, way: int, message: Any) -> bool:  # noqa: ANN401 - any of SAMPLED
        """Whether to keep this message; sender and receiver must decide alike."""
        kind = type(message)
        if kind is Heartbeat or kind is HeartbeatReply:
            read_round: int = message.read_round
            return read_round % self._every == 0
        if kind is AppendEntries:
            before: int = message.prev_log_index
            last = before + len(message.entries)
            is_kept = before // self._every != last // self._every or before == last
            if is_kept:
                self._acknowledges[1 - way, message.target if way == SENT else message.source] = (
                    last
                )
            return is_kept
        if kind is AppendEntriesReply:
            peer = message.target if way == SENT else message.source
            awaited = self._acknowledges.get((way, peer))
            if message.success and (awaited is None or message.match_index < awaited):
                return False
            self._acknowledges.pop((way, peer), None)
        return True


def _left_permille(raft: Raft) -> int:
    """How much of the election timeout is left; a leader has none that could end."""
    if raft.role is Role.LEADER or not raft.election_timeout:
        return 1000
    return max(0, 1000 - 1000 * raft.election_elapsed // raft.election_timeout)


def _terms(log: Log) -> tuple[TraceRow, ...]:
    """The latest terms in the log, each with the first index of it that is there."""
    terms: list[TraceRow] = []
    last = log.last_index
    while last > log.truncated_index and len(terms) < TERMS_MAX:
        term = log.entry_at(last).term
        last = max(log.truncated_index, log.last_possible_match(last, term - 1))
        terms.append((term, last + 1))
    return tuple(reversed(terms))
