"""Combines the responses of all nodes into the data that the web page displays.

A frame is one live update of the page. A replay is the Raft traffic around a past event.

Arguments such as `now` are microseconds on the gateway's monotonic clock. Times sent to the page
are Unix times in milliseconds.
"""

from collections import deque
from collections.abc import Collection
from dataclasses import dataclass, field
from typing import Any

from ....client import ListedMember, RaftView, Status
from ....client.trace import RECEIVED, ROLE_CHANGED, ROLES, RPCS, TraceRow, node_of
from ....config import Config, NodeAddress, member_address
from ..settings import Report
from .events import ClusterEvents, EventTime
from .history import NO_RATES, LagTracker, Rates, rates_between
from .messages import Message, MessageMatcher

UNREACHABLE_US = 500_000
"""A node that has not responded for this long is shown as unreachable, unless it is slow."""

SLOW_FACTOR, SLOW_US_MAX, SLOW_MEMORY_US = 3, 5_000_000, 30_000_000
"""A slow node may be silent SLOW_FACTOR times as long as it was within the last SLOW_MEMORY_US.

A silence above SLOW_US_MAX was an outage, and does not count.
"""

SETTLE_US = 1_000_000
"""How long events are delayed after polling resumes.

They happened while the page was closed, and the nodes have not reported their times yet.
"""

VOTES_MAX, MESSAGES_MAX, ROLE_CHANGES_MAX = 4_000, 10_000, 2_000
"""How many vote messages, other Raft messages and role changes are kept for replays.

Votes have their own buffer, so that replication traffic does not evict them.
"""

LATE_US = 2_000_000
"""A Raft message sent longer ago than this is left out of live updates, but kept for replays."""

SAMPLES_PER_S = 16
"""About how many log entries and ReadIndex rounds per second are sampled for message tracing."""

RECENT_START_MS = 600_000
"""The event list includes node starts from up to this long before the page was opened."""

DRIFT_US = 10
"""The most that a node's clock is assumed to drift from the gateway's between two responses."""

REPLAY_BEFORE_MS, REPLAY_AFTER_MS = 2_000, 1_000
"""The period before and after a cluster event that a slow-motion replay covers."""

REPLAY_LATEST_MS = 5_000
"""The period up to the present that a slow-motion replay covers if no event is selected."""

LEADER = "leader"

NODE_STATES = {
    "stopped": "stopped",
    "stopping": "stopped",
    "killed": "killed",
    "waiting": "killed",
    "refused": "stopped",
    "paused": "paused",
    "partitioned": "partitioned",
}
"""Maps a process state that the supervisor reports to the state shown on the page."""


@dataclass(slots=True)
class _NodeState:
    """The latest information about one node."""

    status: Status | None = None
    raft: dict[str, int] = field(default_factory=dict)
    terms: tuple[TraceRow, ...] = ()
    snapshots: tuple[TraceRow, ...] = ()
    seen_at: int | None = None
    silences: deque[tuple[int, int]] = field(default_factory=deque)  # (end, length) of long ones
    trace_cursor: int = 0  # time of the last trace row, on the node's clock
    clock_offset: int | None = None  # converts the node's clock to the gateway's
    clock_error: int = 0
    counters: dict[str, int] = field(default_factory=dict)
    counters_at: int = 0
    rates: Rates = NO_RATES
    process: Report | None = None  # the supervisor's report
    # Maps a term to the IDs of the nodes that voted for this node.
    votes: dict[int, set[int]] = field(default_factory=dict)

    def on_response(self, now: int) -> None:
        silence = 0 if self.seen_at is None else now - self.seen_at
        if SLOW_FACTOR * silence > UNREACHABLE_US and silence <= SLOW_US_MAX:
            self.silences.append((now, silence))
        while self.silences and self.silences[0][0] < now - SLOW_MEMORY_US:
            self.silences.popleft()
        self.seen_at = now

    def is_responding(self, now: int) -> bool:
        allowed = (SLOW_FACTOR * silence for _, silence in self.silences)
        patience = max(allowed, default=UNREACHABLE_US)
        return self.seen_at is not None and now - self.seen_at < patience

    def time_of(self, name: str) -> int | None:
        """Return the timestamp field `name` of the node's Raft status, or None if it is absent.

        The timestamp is converted from the node's clock to the gateway's.
        """
        return self.raft[name] + (self.clock_offset or 0) if name in self.raft else None

    @property
    def role(self) -> str | None:
        if self.raft:
            return ROLES[self.raft["role"]]
        # Until the first Raft view arrives, use the status, which has the system region's role.
        return self.status.role if self.status and self.clock_offset is None else None

    @property
    def reason(self) -> str:
        """Why the node is not running or not participating, or an empty string."""
        if self.process and self.process["state"] in ("waiting", "refused"):
            return str(self.process["reason"])
        return self.status.reason if self.status else ""

    def estimate_offset(self, node_clock: int, requested_at: int, now: int) -> int:
        """Estimate the offset between this node's clock and the gateway's, as NTP does.

        `node_clock` is the node's time in a response. `requested_at` and `now` are the gateway's
        times of the request and the response.
        """
        offset, error = (requested_at + now) // 2 - node_clock, (now - requested_at) // 2 + 1
        self.clock_error += DRIFT_US
        # The fastest round trip gives the best estimate. An offset within its error counts as zero.
        if self.clock_offset is None or error < self.clock_error:
            self.clock_offset, self.clock_error = (0 if abs(offset) <= error else offset), error
        return self.clock_offset


@dataclass(slots=True)
class _Polling:
    """Tracks when polling of the nodes last paused and resumed.

    The nodes are polled only while the web page is open.
    """

    last_frame_at: int | None = None
    paused_at: int | None = None  # None if the page has been opened only once
    resumed_at: int = 0
    is_settling: bool = False


class ClusterModel:
    """The state of the cluster as the page shows it.

    Args:
        config: The cluster's configuration.
        node: The node that serves the page, or None for `kvorum web`.
        epoch_ms: The offset that converts this process's monotonic time to Unix time.
    """

    def __init__(self, config: Config, node: NodeAddress | None, epoch_ms: float) -> None:
        self.nodes = list(config.nodes)
        self.names = {other.node_id: other.name for other in config.nodes}
        self.events = ClusterEvents()
        self.sample_every = 1  # nodes trace one in this many entries or read rounds
        self._config = config
        self._served_by = node.name if node else "kvorum web"
        self._epoch_ms = epoch_ms
        self._states = {other.name: _NodeState() for other in config.nodes}
        self._member_kinds: dict[int, str] = {}
        self._members_index = 0  # the applied index of the node that listed them
        self._announced_kinds: dict[int, str] = {}  # as of the last membership event
        self._matcher = MessageMatcher()
        self._votes: deque[Message] = deque(maxlen=VOTES_MAX)
        self._other_messages: deque[Message] = deque(maxlen=MESSAGES_MAX)
        self._role_changes: deque[dict[str, Any]] = deque(maxlen=ROLE_CHANGES_MAX)
        self._lag = LagTracker()
        self._last_progress = (0, 0)  # the time and the log progress at the last sampling change
        self._polling = _Polling()

    def resume(self, now: int) -> None:
        """Record that polling has resumed. Nodes get time to respond before they count as down."""
        paused_at = self._polling.last_frame_at
        self._polling = _Polling(paused_at, paused_at, now, is_settling=paused_at is not None)

    def on_raft_view(self, name: str, view: RaftView, requested_at: int, now: int) -> None:
        """Record a node's Raft state and the messages that it recently sent and received."""
        state = self._states[name]
        offset = state.estimate_offset(view.clock_us, requested_at, now)
        state.on_response(now)
        state.raft = dict(view.state)
        state.terms, state.snapshots = view.terms, view.snapshots
        self._check_snapshot(name, self.unix_ms(now))
        node_id = self.address(name).node_id
        for row in view.trace:
            time_us, kind, *_ = row
            state.trace_cursor = max(state.trace_cursor, time_us)
            if kind == ROLE_CHANGED:
                self._on_role_change(name, row, offset)
                continue
            _, _, peer, tag, _, term, *fields = row
            rpc = RPCS[tag]
            if kind == RECEIVED and rpc.name == "RequestVote" and rpc.is_reply:
                *_, is_granted = fields
                if is_granted:
                    state.votes.setdefault(term, set()).add(node_of(peer))
            self._matcher.add(node_id, row, now, offset)
        if state.role == LEADER:
            self._lag.on_commit(now, state.raft["commit"])
            self._adjust_sampling(now, state.raft["last"] + state.raft["rounds"])

    def on_bootstrapping(self, name: str, now: int) -> None:
        """Record that a node responded but has no Raft state yet."""
        self._states[name].on_response(now)

    def on_status(self, name: str, status: Status, now: int) -> None:
        """Record the status that node `name` reported, and when it was last seen."""
        state = self._states[name]
        state.on_response(now)
        state.status = status

    def on_counters(self, name: str, counters: dict[str, int], now: int) -> None:
        """Record a node's counters and update its rates."""
        state, at = self._states[name], self.unix_ms(now)
        state.rates = rates_between(state.counters, counters, (now - state.counters_at) / 1e6)
        started_s = counters.get("started_s", 0)
        # A start after polling resumed is reported as a change of state instead.
        is_unreported = (
            at - RECENT_START_MS < started_s * 1000 < self.unix_ms(self._polling.resumed_at)
        )
        if started_s != state.counters.get("started_s") and is_unreported:
            self.events.on_started(started_s * 1000, name)
        state.counters, state.counters_at = counters, now
        is_full = counters.get("disk_full", 0)
        text = f"{name}'s disk is full" if is_full else f"{name}'s disk has free space again"
        self.events.on_condition(self._event_time(now), name, "disk", is_full, text)

    def on_members(
        self, name: str, members: Collection[ListedMember], now: int
    ) -> list[NodeAddress]:
        """Update the membership from the member list that a node reported.

        The leader's list is used. Without a leader, the most up-to-date node's list is.

        Returns:
            The newly discovered nodes, which the caller must start polling.
        """
        status = self._states[name].status
        index = status.applied_index if status else 0
        leaders = [each for each in self._states if self._is_leading(each, now)]
        is_better = name in leaders or (index > self._members_index and not leaders)
        if self._member_kinds and not (is_better and index >= self._members_index):
            return []
        self._member_kinds = {member.node: member.kind for member in members}
        self._members_index = index
        addresses = {each.node_id: each for each in map(member_address, members) if each}
        self.nodes = [
            addresses.get(node.node_id, node)._replace(name=node.name) for node in self.nodes
        ]
        added = [address for node, address in addresses.items() if node not in self.names]
        for address in added:
            self.names[address.node_id] = address.name
            self._states[address.name] = _NodeState()
        self.nodes += added
        if not self._polling.is_settling:
            self._announce_members(now)
        return added

    def address(self, name: str) -> NodeAddress:
        """Return a node's current address."""
        return next(node for node in self.nodes if node.name == name)

    def on_report(self, processes: Report) -> None:
        """Record the state of each local node's process, as reported by the supervisor."""
        for name, state in self._states.items():
            state.process = processes.get(name)

    def catalog_version(self, now: int) -> int | None:
        """Return the newest version of the catalog of regions that the nodes have reported.

        The result is None if there is no sharded space.
        """
        nodes = self.up_nodes(now) or self.names
        counters = (self._states[self.names[node]].counters for node in nodes)
        versions = (each["region_catalog_version"] for each in counters if "regions" in each)
        return max(versions, default=None)

    def up_nodes(self, now: int) -> list[int]:
        """Return the IDs of the nodes that respond, and are not known to be partitioned."""
        return [node.node_id for node in self.nodes if self._liveness(node.name, now) == "up"]

    @property
    def member_count(self) -> int:
        """The number of nodes that have not been removed."""
        return sum(self._member_kinds.get(node.node_id) != "removed" for node in self.nodes)

    def unix_ms(self, at: int) -> float:
        """Convert this process's monotonic time, in microseconds, to Unix milliseconds."""
        return round(at / 1000 + self._epoch_ms, 3)

    def role(self, name: str) -> str | None:
        """Return a node's Raft role, or None if it is unknown."""
        return self._states[name].role

    def trace_cursor(self, name: str) -> int:
        """Return the timestamp up to which a node's trace of Raft messages has been fetched.

        The next poll requests only the messages after this timestamp.
        """
        return self._states[name].trace_cursor

    def next_frame(self, now: int) -> dict[str, Any]:
        """Return the next update for the web page: node states and new Raft messages."""
        messages = self._matcher.take(now)
        for message in messages:
            (self._votes if message.is_vote else self._other_messages).append(message)
        polling = self._polling
        if not polling.is_settling or now - polling.resumed_at >= SETTLE_US:
            self._announce_members(now)
            self._announce_states(now)
            polling.is_settling, polling.last_frame_at = False, now
        shown = (node for node in self.nodes if not self._has_left(node, now))
        return {
            "now": self.unix_ms(now),
            "node": self._served_by,
            "nodes": [self._node_json(node, now) for node in shown],
            "messages": [
                message.to_json(self.names, self._epoch_ms)
                for message in messages
                if message.sent_at > now - LATE_US
            ],
        }

    def replay(self, event_id: int | None, now: int) -> dict[str, Any] | None:
        """Return the Raft messages and role changes around a cluster event, such as an election.

        If `event_id` is None, the result covers the last few seconds instead. If the event is too
        old to be stored, the result is None.
        """
        if event_id is None:
            start, end = self.unix_ms(now) - REPLAY_LATEST_MS, self.unix_ms(now)
        elif event := self.events.get(event_id):
            start, end = event.at - REPLAY_BEFORE_MS, event.at + REPLAY_AFTER_MS
        else:
            return None
        # A new leader may report its votes before the voters do.
        unmatched_votes = [message for message in self._matcher.unmatched() if message.is_vote]
        messages = [
            message.to_json(self.names, self._epoch_ms)
            for message in (*self._votes, *unmatched_votes, *self._other_messages)
            if start <= self.unix_ms(message.sent_at) <= end
        ]
        changes = [change for change in self._role_changes if start <= change["at"] <= end]
        return {
            "messages": sorted(messages, key=lambda message: (message["at"], message["reply"])),
            "states": sorted(changes, key=lambda change: float(change["at"])),
        }

    def _announce_members(self, now: int) -> None:
        previous, self._announced_kinds = self._announced_kinds, self._member_kinds
        for node, kind in self._member_kinds.items():
            if previous and node in self.names and previous.get(node) != kind:
                when = self._event_time(now, self._reported_times(f"member_{node}", now))
                self.events.on_member(when, self.names[node], kind)

    def _announce_states(self, now: int) -> None:
        committed = max(state.raft.get("commit", 0) for state in self._states.values())
        for node in self.nodes:
            state, liveness = self._states[node.name], self._liveness(node.name, now)
            if self._has_left(node, now):
                continue  # its removal is the event
            if liveness == "unreachable":
                times = self._reported_times(f"lost_{node.node_id}", now)
            elif state.process and "since_ms" in state.process:
                times = [state.process["since_ms"]]
            else:
                times = [state.counters.get("started_s", 0) * 1000]
            behind = max(0, committed - state.raft.get("applied", 0))
            self.events.on_state(self._event_time(now, times), node.name, liveness, behind)

    def _reported_times(self, name: str, now: int) -> list[float]:
        """Return when each responding node observed an event, in Unix milliseconds.

        `name` is the event's field in a node's Raft status, such as `lost_2`. Nodes that do not
        report the field are skipped.
        """
        times = (self._states[self.names[node]].time_of(name) for node in self.up_nodes(now))
        return [self.unix_ms(at) for at in times if at is not None]

    def _event_time(self, now: int, reported: Collection[float] = ()) -> EventTime:
        """Return the time of a newly noticed change, preferring the times that nodes reported."""
        polling, at = self._polling, self.unix_ms(now)
        if polling.is_settling and polling.paused_at is not None:
            since = self.unix_ms(polling.paused_at - UNREACHABLE_US)
        elif polling.paused_at is None and now - polling.resumed_at < SETTLE_US:
            since = at - RECENT_START_MS
        else:
            return EventTime(at)
        if times := [each for each in reported if since <= each <= at]:
            return EventTime(min(times), is_reported=True)
        return EventTime(at, is_dated=not polling.is_settling)

    def _is_leading(self, name: str, now: int) -> bool:
        return self.role(name) == LEADER and self._liveness(name, now) == "up"

    def _liveness(self, name: str, now: int) -> str:
        """Return "up", or the reason why a node does not respond."""
        state = self._states[name]
        if state.process and state.process["state"] in NODE_STATES:
            return NODE_STATES[state.process["state"]]
        if state.is_responding(now):
            return "up"
        has_restarted = state.process and state.status and state.process["pid"] != state.status.pid
        is_starting = has_restarted or now - self._polling.resumed_at < UNREACHABLE_US
        return "starting" if is_starting else "unreachable"

    def _has_left(self, node: NodeAddress, now: int) -> bool:
        is_removed = self._member_kinds.get(node.node_id) == "removed"
        return is_removed and self._liveness(node.name, now) != "up"

    def _node_json(self, node: NodeAddress, now: int) -> dict[str, Any]:
        """Return one node's state as JSON for the web page. docs/web.md describes the fields."""
        state = self._states[node.name]
        status, raft, counters = state.status, state.raft, state.counters
        lag_us = self._lag.lag(state.seen_at or now, raft["applied"]) if raft else None
        indexes = {name: raft.get(name) for name in ("first", "last", "commit", "applied")}
        writes, reads, write_ms = state.rates
        # Several nodes apply each write, so count it only at its leader.
        is_leader = state.role == LEADER or "leader_operations" in counters
        return {
            "name": node.name,
            "address": node.client,
            "web": self._config.page_address(node),
            "member": self._member_kinds.get(node.node_id, "unknown"),
            "state": self._liveness(node.name, now),
            "last_seen_ms": None if state.seen_at is None else (now - state.seen_at) // 1000,
            "pid": state.process["pid"] if state.process else status.pid if status else None,
            "reason": state.reason,
            "role": state.role,
            "term": raft.get("term"),
            "leader": self.names.get(node_of(raft.get("leader", 0))),
            "voted_for": self.names.get(node_of(raft.get("voted_for", 0))),
            "timeout": raft["timeout_permille"] / 1000 if raft else None,
            "log": {**indexes, "terms": state.terms} if raft else None,
            "snapshot": self._snapshot_json(state),
            "writes_per_s": writes if is_leader or writes is None else 0,
            "reads_per_s": reads,
            "write_ms": write_ms if is_leader else None,
            "lag_ms": None if lag_us is None else lag_us // 1000,
            "memory": counters.get("memory_bytes"),
            "disk": counters.get("disk_bytes"),
            "disk_free": counters.get("disk_free_bytes"),
            "disk_full": bool(counters.get("disk_full")),
            "sessions": counters.get("sessions"),
            "leases": counters.get("leases"),
            "watches": counters.get("watches"),
        }

    def _snapshot_json(self, state: _NodeState) -> dict[str, Any] | None:
        if not state.snapshots:
            return None
        peer, sent, total = state.snapshots[0]
        return {"to": self.names.get(node_of(peer)), "sent": sent, "total": total or None}

    def _check_snapshot(self, name: str, at: float) -> None:
        target = (self._snapshot_json(self._states[name]) or {}).get("to")
        text = f"{target} is receiving a snapshot; {name} has compacted the entries it needs"
        self.events.on_condition(EventTime(at), name, "snapshot", target, text if target else "")

    def _on_role_change(self, name: str, row: TraceRow, offset: int) -> None:
        node_time, _, role, term, _, voted_for, commit, last = row
        at, votes = self.unix_ms(node_time + offset), self._states[name].votes
        voters = {self.names.get(voter, "") for voter in votes.get(term, ())}
        votes.clear()
        self.events.on_role(at, name, is_leader=ROLES[role] == LEADER, term=term, voters=voters)
        self._role_changes.append(
            {
                "at": at,
                "node": name,
                "role": ROLES[role],
                "term": term,
                "voted_for": self.names.get(node_of(voted_for)),
                "commit": commit,
                "last": last,
            }
        )

    def _adjust_sampling(self, now: int, progress: int) -> None:
        """Set how many Raft messages the web UI traces: one in N, where N grows with the load.

        `progress` is a running count of log entries and heartbeat rounds, and its growth per second
        is the load. N is rounded to a power of two, so that the web gateways of different nodes
        usually choose the same N.
        """
        since, previous = self._last_progress
        if now - since >= 1_000_000:
            per_s = max(0, progress - previous) * 1_000_000 // (now - since) if since else 0
            self.sample_every = 1 << (per_s // SAMPLES_PER_S).bit_length()
            self._last_progress = now, progress
