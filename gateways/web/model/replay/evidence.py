"""What the nodes and the supervisor have reported about the past."""

from bisect import bisect_left, bisect_right
from collections import deque
from collections.abc import Iterator, Mapping
from operator import attrgetter
from typing import NamedTuple

from .....client import RaftView
from .....client.admin.trace import (
    RECEIVED,
    ROLE_CHANGED,
    ROLES,
    RPCS,
    SENT,
    Rpc,
    TracedState,
    TraceRow,
    node_of,
)

ELECTION_RECORDS_MAX, OTHER_RECORDS_MAX = 4_096, 8_192
"""How many records of a node are kept. Replication traffic does not evict those of elections."""

PERIODS_MAX = 200
"""How many of a node's traced periods, process states and times of silence are kept."""

TRANSIT_MAX_US = 300_000
"""The sender's and the receiver's records of one message are at most this far apart."""

UNREACHABLE = "unreachable"

_AT = attrgetter("at")


class Record(NamedTuple):
    """A message that a node has sent or received, or a change of its role, with its state then."""

    at: int
    node: int
    kind: int  # SENT, RECEIVED or ROLE_CHANGED
    state: TracedState
    peer: int = 0  # the message's other end
    tag: int = 0
    values: TraceRow = ()  # the message's fields, starting with its term

    @property
    def role(self) -> str:
        """The node's role."""
        return ROLES[self.state.role]

    @property
    def rpc(self) -> Rpc:
        """The type of the message."""
        return RPCS[self.tag]

    @property
    def fields(self) -> dict[str, int]:
        """The message's fields, named as in the Raft paper."""
        return self.rpc.decode(self.values)

    def is_request(self, kind: int, rpc: str) -> bool:
        """Return whether this is the sending or the receipt of such a request."""
        return self.kind == kind and self.rpc.name == rpc and not self.rpc.is_reply

    def is_received_reply(self, rpc: str) -> bool:
        """Return whether this is the receipt of a reply to such a request."""
        return self.kind == RECEIVED and self.rpc.name == rpc and self.rpc.is_reply


class Message(NamedTuple):
    """The two records of a message. One is None if that end has not reported it."""

    sent: Record | None
    received: Record | None

    @property
    def record(self) -> Record:
        """The sender's record, or else the receiver's."""
        record = self.sent or self.received
        assert record is not None
        return record

    @property
    def source(self) -> int:
        """The sender's node ID."""
        return self.sent.node if self.sent else self.record.peer

    @property
    def target(self) -> int:
        """The receiver's node ID."""
        return self.received.node if self.received else self.record.peer


class Period(NamedTuple):
    """A time during which something is known to have held for a node."""

    since: int
    until: int
    failure: str | None = None  # such as "killed"


class _Periods:
    """Periods in the order of their starts. Each ends at the latest when the next one starts."""

    def __init__(self) -> None:
        self._periods = deque[Period](maxlen=PERIODS_MAX)

    def add(self, period: Period) -> None:
        """Add a period, or extend the last one if it has the same start."""
        if self._periods and self._periods[-1].since == period.since:
            self._periods.pop()
        self._periods.append(period)

    def at(self, time: int) -> Period | None:
        started = (period for period in reversed(self._periods) if period.since <= time)
        period = next(started, None)
        return period if period and time <= period.until else None


class Recording:
    """Collects the reports about one node.

    Attributes:
        clock_error: By how much the times of the node's records may be wrong.
    """

    def __init__(self) -> None:
        self.clock_error = 0
        self._elections = deque[Record](maxlen=ELECTION_RECORDS_MAX)
        self._others = deque[Record](maxlen=OTHER_RECORDS_MAX)
        self._latest_at = 0
        self._traced: Period | None = None  # the latest of `_traced_periods`
        self._traced_periods = _Periods()
        self._process_states = _Periods()
        self._silences = _Periods()

    def on_view(self, node: int, view: RaftView, offset: int, error: int) -> None:
        """Add a view's trace. `offset` converts the node's clock to the gateway's."""
        if not view.traced_until_us:  # the node has no replica of the region
            return
        self.clock_error = error
        for row, state in zip(view.trace, view.states, strict=True):
            time, kind, *columns = row
            # A better estimate of the offset must not reorder the node's own records.
            self._latest_at = at = max(time + offset, self._latest_at + 1)
            if kind == ROLE_CHANGED:
                self._elections.append(Record(at, node, kind, state))
                continue
            peer, tag, _size, *values = columns
            records = self._elections if RPCS[tag].is_election else self._others
            records.append(Record(at, node, kind, state, node_of(peer), tag, tuple(values)))
        since = view.traced_from_us + offset
        if self._traced and since <= self._traced.until:
            since = self._traced.since
        self._traced = Period(since, max(view.traced_until_us + offset, self._latest_at))
        self._traced_periods.add(self._traced)

    def on_process(self, failure: str | None, since: int, now: int) -> None:
        """Add the supervisor's report of the process. `failure` is None while it runs normally."""
        self._process_states.add(Period(since, now, failure))

    def on_unreachable(self, since: int, now: int) -> None:
        """Record that the node has not responded to the gateway since that time."""
        self._silences.add(Period(since, now, UNREACHABLE))

    def records(self) -> list[Record]:
        """Return all records, oldest first."""
        return sorted((*self._elections, *self._others), key=_AT)

    def traced_period_at(self, time: int) -> Period | None:
        """Return the period around `time` in which no vote or role change is missing, if any."""
        period = self._traced_periods.at(time)
        if period and len(self._elections) == ELECTION_RECORDS_MAX:
            period = period._replace(since=max(period.since, self._elections[0].at))
        return period if period and period.since <= time else None

    def failure_at(self, time: int) -> Period | None:
        """Return the failure that the supervisor reported, or else the gateway's lost contact."""
        process = self._process_states.at(time)
        return process if process and process.failure else self._silences.at(time)


class Evidence:
    """Answers the questions of one replay from the recordings of all nodes."""

    def __init__(self, recordings: Mapping[int, Recording]) -> None:
        self._recordings = dict(recordings)
        self._records = {node: recording.records() for node, recording in recordings.items()}

    def between(self, node: int, start: int, end: int) -> list[Record]:
        """Return a node's records from `start` to `end`, inclusive."""
        records = self._records.get(node, [])
        return records[bisect_left(records, start, key=_AT) : bisect_right(records, end, key=_AT)]

    def of_all_nodes(self, start: int, end: int) -> Iterator[Record]:
        """Like `between`, for one node after another."""
        for node in self._records:
            yield from self.between(node, start, end)

    def latest(self, node: int, time: int) -> Record | None:
        """Return a node's last record at or before `time`."""
        records = self._records.get(node, [])
        count = bisect_right(records, time, key=_AT)
        return records[count - 1] if count else None

    def is_traced(self, node: int, start: int, end: int | None = None) -> bool:
        """Return whether a node was running at a time or throughout a period, and has reported it.

        If it has no record in that period, its role, term and vote have not changed. Its log may
        have, because appends are recorded only while a page is open, and then only a sample.
        """
        recording = self._recordings.get(node)
        period = recording.traced_period_at(end or start) if recording else None
        return period is not None and period.since <= start

    def message(self, record: Record) -> Message:
        """Find the other end's record of a message."""
        other = self._nearest_counterpart(record)
        if record.kind == RECEIVED:
            return Message(other, record)
        # A repeated request is identical, and the receipt may be that of another attempt.
        has_arrived = other is not None and self._nearest_counterpart(other) == record
        return Message(record, other if has_arrived else None)

    def failure(self, node: int, time: int, end: int) -> Period | None:
        """Return the failure that a node had at `time`, for a replay that lasts until `end`.

        The gateway loses contact with a node before the other nodes do, because it polls. A node
        therefore does not count as unreachable if they hear from it later in the replay.
        """
        recording = self._recordings.get(node)
        period = recording.failure_at(time) if recording else None
        if period and period.failure == UNREACHABLE and self.last_heard(node, time + 1, end):
            return None
        return period

    def last_heard(self, node: int, start: int, end: int) -> int:
        """Return when another node last received a message from `node` in a period, or else 0."""
        records = self.of_all_nodes(start, end)
        times = (each.at for each in records if each.kind == RECEIVED and each.peer == node)
        return max(times, default=0)

    def clock_error(self, *nodes: int) -> int:
        """Return by how much the clocks of these nodes may disagree."""
        return sum(self._recordings[node].clock_error for node in nodes if node in self._recordings)

    def _nearest_counterpart(self, record: Record) -> Record | None:
        error = self.clock_error(record.node, record.peer)
        if record.kind == SENT:
            kind, start, end = RECEIVED, record.at - error, record.at + TRANSIT_MAX_US
        else:
            kind, start, end = SENT, record.at - TRANSIT_MAX_US, record.at + error
        wanted = kind, record.node, record.tag, record.values
        matches = (
            each
            for each in self.between(record.peer, start, end)
            if (each.kind, each.peer, each.tag, each.values) == wanted
        )
        return min(matches, key=lambda each: abs(each.at - record.at), default=None)
