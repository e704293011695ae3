"""Turns the cluster's status and the nodes' Raft traces into the data that the web page displays.

A frame is one live update of the page. A replay shows a past election or write in steps.

Arguments such as `now` are microseconds on the gateway's monotonic clock. Times sent to the page
are Unix times in milliseconds.
"""

from collections import defaultdict
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from typing import Any

from ....client import NodeReport, RaftView, Status
from ....client.admin.monitor import ClusterStatus, NodeStatus
from ....client.admin.problems import Problem
from ....client.admin.status import leadership
from ....client.admin.trace import RECEIVED, ROLE_CHANGED, ROLES, RPCS, TraceRow, node_of
from ....config import Config, NodeAddress
from ....messages.health import NOT_REPORTED, NodeHealth
from ....messages.supervisor import ChildState
from .events import ClusterEvents, EventTime
from .history import LagTracker
from .messages import MessageMatcher
from .replay.evidence import Evidence, Recording
from .replay.states import replay_json
from .replay.steps import election_steps, write_steps

FIRST_RESPONSE_US = 500_000
"""How long after polling resumes a silent node is shown as starting, and not as unreachable."""

SLOW_RESPONSE_US = 2_000_000
"""How long after polling resumes the page waits for a node that has accepted the connection."""

SETTLE_US = 1_000_000
"""How long events are delayed after polling resumes.

They happened while the page was closed, and the nodes have not reported their times yet.
"""

LATE_US = 2_000_000
"""A Raft message sent longer ago than this is left out of live updates, but kept for replays."""

SAMPLES_PER_S = 16
"""About how many log entries and ReadIndex rounds per second are sampled for message tracing."""

RECENT_START_MS = 600_000
"""The event list includes node starts from up to this long before the page was opened."""

DRIFT_US = 10
"""The most that a node's clock is assumed to drift from the gateway's between two responses."""

REBOOT_US = 1_000_000
"""If a node's clock jumps by more than this, its machine has rebooted."""

LEADER = "leader"

RENAMED_STATES = {"stopping": "stopped", "refused": "stopped", "waiting": "killed"}
"""The process states that the page shows under the name of another."""

FAILURES = {
    ChildState.KILLED: "killed",
    ChildState.WAITING: "killed",
    ChildState.STOPPED: "stopped",
    ChildState.REFUSED: "stopped",
    ChildState.PAUSED: "paused",
    ChildState.PARTITIONED: "partitioned",
}
"""The process states in which a node takes no part in Raft. One that is stopping still votes."""


@dataclass(slots=True)
class _NodeState:
    """What the page remembers about one node, also while it is down."""

    report: NodeReport | None = None
    # These two are from the last report that had counters.
    counters: Mapping[str, int] = field(default_factory=dict)
    health: NodeHealth = NOT_REPORTED
    raft: dict[str, int] = field(default_factory=dict)
    viewed_at: int = 0  # when `raft` arrived
    terms: tuple[TraceRow, ...] = ()
    snapshots: tuple[TraceRow, ...] = ()
    # By node ID, when this node saw it change or fail, on the gateway's clock.
    changed_at: Mapping[int, int] = field(default_factory=dict)
    lost_at: Mapping[int, int] = field(default_factory=dict)
    trace_cursor: int = 0  # time of the last trace row, on the node's clock
    clock_offset: int | None = None  # converts the node's clock to the gateway's
    clock_error: int = 0
    # Maps a term to the IDs of the nodes that voted for this node.
    votes: dict[int, set[int]] = field(default_factory=dict)

    def estimate_offset(self, node_clock: int, requested_at: int, now: int) -> int:
        """Estimate the offset between this node's clock and the gateway's, as NTP does.

        `node_clock` is the node's time in a response. `requested_at` and `now` are the gateway's
        times of the request and the response.
        """
        offset, error = (requested_at + now) // 2 - node_clock, (now - requested_at) // 2 + 1
        self.clock_error += DRIFT_US
        # The fastest round trip gives the best estimate. An offset within its error counts as zero.
        if (
            self.clock_offset is None
            or error < self.clock_error
            or abs(offset - self.clock_offset) > REBOOT_US + error
        ):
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
    waits_until: int = 0  # for the first response of each node
    asked_at: dict[int, int] = field(default_factory=dict)  # later for a newly discovered node


class ClusterModel:
    """The history of the cluster's status and of one Raft group, as the page shows it.

    Args:
        config: The cluster's configuration.
        node: The node that serves the page, or None for `kvorum web`.
        epoch_ms: The offset that converts this process's monotonic time to Unix time.
        region: The region that the Raft views describe.
    """

    def __init__(
        self, config: Config, node: NodeAddress | None, epoch_ms: float, region: int = 0
    ) -> None:
        self.status = ClusterStatus(config.cluster, tuple(map(NodeStatus, config.nodes)), {}, {})
        self.names = {other.node_id: other.name for other in config.nodes}
        self.events = ClusterEvents()
        self.sample_every = 1  # nodes trace one in this many entries or read rounds
        self._config = config
        self._served_by = node.name if node else "kvorum web"
        self._epoch_ms = epoch_ms
        self._region = region
        self._states: defaultdict[int, _NodeState] = defaultdict(_NodeState)
        self._announced_kinds: dict[int, str] = {}  # as of the last membership event
        self._matcher = MessageMatcher()
        self._recordings: defaultdict[int, Recording] = defaultdict(Recording)
        self._lag = LagTracker()
        self._last_progress = (0, 0)  # the time and the log progress at the last sampling change
        self._polling = _Polling()

    def resume(self, now: int) -> None:
        """Record that polling has resumed. Nodes get time to respond before they count as down."""
        paused_at = self._polling.last_frame_at
        self._polling = _Polling(paused_at, paused_at, now, is_settling=paused_at is not None)
        self._polling.waits_until = now + SLOW_RESPONSE_US

    def is_waiting(self, now: int) -> bool:
        """Return whether polling has just resumed, and the state of some node is still unknown."""
        return now < self._polling.waits_until

    def on_status(self, status: ClusterStatus) -> None:
        """Record the cluster's status, but keep the previous member list if that one is newer."""
        last = self.status
        if status.listed_index < last.listed_index:
            status = status._replace(listed=last.listed, listed_index=last.listed_index)
        self.status = status
        known = {(node.id, node.endpoint) for node in last.nodes if last.kind(node.id) != "removed"}
        for node in status.nodes:
            if (node.id, node.endpoint) not in known:
                self.events.forget_state(node.name)
            self.names[node.id] = node.name
            state = self._states[node.id]
            if report := node.report:
                if state.report and state.report.status.pid != report.status.pid:
                    self.events.on_process_ended(node.name)
                if report.counters:
                    self._on_health(node.name, state.health, report)
                    state.counters = report.counters
                    state.health = report.health
                state.report = report

    def on_raft_view(self, node: int, view: RaftView, requested_at: int, now: int) -> None:
        """Record a node's Raft state and the messages that it recently sent and received."""
        state = self._states[node]
        offset = state.estimate_offset(view.clock_us, requested_at, now)
        state.raft = dict(view.state)
        state.changed_at = {other: at + offset for other, at in view.changed_at}
        state.lost_at = {other: at + offset for other, at in view.lost_at}
        state.viewed_at = now
        state.terms, state.snapshots = view.terms, view.snapshots
        self._check_snapshot(node, self.unix_ms(now))
        self._recordings[node].on_view(node, view, offset, state.clock_error)
        for row in view.trace:
            time_us, kind, *_ = row
            state.trace_cursor = time_us
            if kind == ROLE_CHANGED:
                self._on_role_change(node, row, offset)
                continue
            _, _, peer, tag, _, term, *fields = row
            rpc = RPCS[tag]
            if kind == RECEIVED and rpc.name == "RequestVote" and rpc.is_reply:
                *_, is_granted = fields
                if is_granted:
                    state.votes.setdefault(term, set()).add(node_of(peer))
            self._matcher.add(node, row, now, offset)
        if state.raft and ROLES[state.raft["role"]] == LEADER:
            self._lag.on_commit(now, state.raft["commit"])
            self._adjust_sampling(now, state.raft["last"] + state.raft["rounds"])

    def catalog_version(self) -> int | None:
        """Return the newest version of the catalog of regions that the nodes have reported.

        The result is None if there is no sharded space.
        """
        states = (self._states[node] for node in self.status.up or self.names)
        versions = (state.health.regions.catalog_version for state in states)
        return max((version for version in versions if version is not None), default=None)

    def unix_ms(self, at: int) -> float:
        """Convert this process's monotonic time, in microseconds, to Unix milliseconds."""
        return round(at / 1000 + self._epoch_ms, 3)

    def trace_cursor(self, node: int) -> int:
        """Return the timestamp up to which a node's trace of Raft messages has been fetched.

        The next poll requests only the messages after this timestamp.
        """
        return self._states[node].trace_cursor

    def next_frame(self, now: int) -> dict[str, Any]:
        """Return the next update for the web page: node states and new Raft messages."""
        messages = self._matcher.take(now)
        polling = self._polling
        status = self.status
        for node in status.nodes:
            self._record_failures(node, now)
        # A removed node is hidden once it stops, so that the page does not show it as failed.
        shown = [node for node in status.nodes if node.is_up or status.kind(node.id) != "removed"]
        if self.is_waiting(now) and not self._expects_responses(shown, now):
            polling.waits_until = now
        is_settled = not polling.is_settling or now - polling.resumed_at >= SETTLE_US
        if is_settled and not self.is_waiting(now):
            self._announce_members(now)
            self._announce_states(shown, now)
            polling.is_settling, polling.last_frame_at = False, now
        return {
            "now": self.unix_ms(now),
            "node": self._served_by,
            "waiting": self.is_waiting(now),
            "leader": leadership(filter(None, map(self._group_status, status.up))).leader,
            "quorum": status.quorum,
            "keys": self._unsharded_keys(),
            "leader_problem": status.leader_problem and _problem_json(status.leader_problem),
            "problems": list(map(_problem_json, status.problems)),
            "nodes": [self._node_json(node, now) for node in shown],
            "messages": [
                message.to_json(self.names, self._epoch_ms)
                for message in messages
                if message.sent_at > now - LATE_US
            ],
        }

    def replay(self, event_id: int | None, now: int) -> dict[str, Any] | None:
        """Return the steps of an election, or of the latest write if `event_id` is None.

        There are no steps if the nodes' records are gone. If the event itself is no longer stored,
        the result is None.
        """
        evidence = Evidence(self._recordings)
        if event_id is None:
            steps = write_steps(evidence, now)
        elif event := self.events.get(event_id):
            steps = election_steps(evidence, self._monotonic_us(event.at))
        else:
            return None
        names = {node: member.name for node, member in self.status.listed.items()} | self.names
        return replay_json(evidence, steps, names, self.unix_ms)

    def _monotonic_us(self, unix_ms: float) -> int:
        return round((unix_ms - self._epoch_ms) * 1000)

    def _record_failures(self, node: NodeStatus, now: int) -> None:
        recording = self._recordings[node.id]
        if node.state:
            failure = FAILURES.get(node.state)
            recording.on_process(failure, self._monotonic_us(node.since_ms), now)
        if not node.report:
            since = max(self._states[node.id].viewed_at, self._polling.resumed_at)
            recording.on_unreachable(since, now)

    def _expects_responses(self, nodes: list[NodeStatus], now: int) -> bool:
        asked_at = self._polling.asked_at
        for node in nodes:
            asked_at.setdefault(node.id, now)
        return any(
            node.is_silent or now - asked_at[node.id] < FIRST_RESPONSE_US
            for node in nodes
            if not node.report and node.state in {None, ChildState.RUNNING}
        )

    def _on_health(self, name: str, before: NodeHealth, report: NodeReport) -> None:
        now = round(report.received_at * 1e6)
        at = self.unix_ms(now)
        started_s = report.health.started_s or 0
        # A start after polling resumed is reported as a change of state instead.
        is_unreported = (
            at - RECENT_START_MS < started_s * 1000 < self.unix_ms(self._polling.resumed_at)
        )
        if started_s != before.started_s and is_unreported:
            self.events.on_started(started_s * 1000, name)
        is_full = bool(report.health.disk.is_full)
        text = f"{name}'s disk is full" if is_full else f"{name}'s disk has free space again"
        self.events.on_condition(self._event_time(now), name, "disk", is_full, text)

    def _group_status(self, node: int) -> Status | None:
        """Return a node's last status, with its Raft state in the region that the page shows."""
        report = self._states[node].report
        raft = self._states[node].raft
        if not (report and self._region):
            return report.status if report else None
        if not raft:
            return None
        role = ROLES[raft["role"]]
        term = raft["term"]
        leader = node_of(raft["leader"])
        status = report.status._replace(role=role, term=term, leader=leader)
        return status._replace(commit_index=raft["commit"], applied_index=raft["applied"])

    def _unsharded_keys(self) -> int | None:
        """Return the number of keys in the system region, or None if no running replica says."""
        statuses = (node.report.status for node in self.status.nodes if node.report)
        replicas = (status for status in statuses if status.role in ROLES)
        latest = max(replicas, key=lambda status: status.applied_index, default=None)
        return latest.keys if latest else None

    def _announce_members(self, now: int) -> None:
        kinds = {node: member.kind for node, member in self.status.listed.items()}
        previous = self._announced_kinds
        self._announced_kinds = kinds
        for node, kind in kinds.items():
            if previous and node in self.names and previous.get(node) != kind:
                changes = [self._states[observer].changed_at for observer in self.status.up]
                when = self._event_time(now, self._times_of(node, changes))
                self.events.on_member(when, self.names[node], kind)

    def _announce_states(self, nodes: list[NodeStatus], now: int) -> None:
        reported = {node: self._group_status(node) for node in self.names}
        statuses = {node: status for node, status in reported.items() if status}
        committed = max((status.commit_index for status in statuses.values()), default=0)
        for node in nodes:
            state = self._shown_state(node, now)
            if state == "unreachable":
                losses = [self._states[observer].lost_at for observer in self.status.up]
                times = self._times_of(node.id, losses)
            else:
                started_s = self._states[node.id].health.started_s or 0
                times = [node.since_ms or started_s * 1000]
            behind = committed - statuses[node.id].applied_index if node.id in statuses else 0
            self.events.on_state(self._event_time(now, times), node.name, state, max(0, behind))

    def _times_of(self, node: int, observations: list[Mapping[int, int]]) -> list[float]:
        """Return when the other nodes observed an event of `node`, in Unix milliseconds."""
        return [self.unix_ms(times[node]) for times in observations if node in times]

    def _event_time(self, now: int, reported: Collection[float] = ()) -> EventTime:
        """Return the time of a newly noticed change, preferring the times that nodes reported."""
        polling, at = self._polling, self.unix_ms(now)
        if polling.is_settling and polling.paused_at is not None:
            since = self.unix_ms(polling.paused_at - FIRST_RESPONSE_US)
        elif polling.paused_at is None and now - polling.waits_until < SETTLE_US:
            since = at - RECENT_START_MS
        else:
            return EventTime(at)
        if times := [each for each in reported if since <= each <= at]:
            return EventTime(min(times), is_reported=True)
        return EventTime(at, is_dated=not polling.is_settling)

    def _shown_state(self, node: NodeStatus, now: int) -> str:
        """Return "up", or the reason why a node is not."""
        if node.is_up:
            return "up"
        if node.state and node.state is not ChildState.RUNNING:
            return RENAMED_STATES.get(node.state.value, node.state.value)
        last = self._states[node.id].report
        has_restarted = node.state and last and node.pid != last.status.pid
        is_starting = has_restarted or now - self._polling.resumed_at < FIRST_RESPONSE_US
        return "starting" if is_starting else "unreachable"

    def _node_json(self, node: NodeStatus, now: int) -> dict[str, Any]:
        """Return one node's state as JSON for the web page. Unknown values are null.

        `timeout` is the lowest remaining fraction of the election timeout since the previous frame.
        `lag_ms` is how long ago the leader committed the first entry that the node has not applied.
        """
        state = self._states[node.id]
        status = self._group_status(node.id)
        last = state.report
        raft = state.raft
        counters = state.counters
        disk = state.health.disk
        lag_us = self._lag.lag(state.viewed_at, raft["applied"]) if raft else None
        indexes = {name: raft.get(name) for name in ("first", "last", "commit", "applied")}
        writes, reads, write_ms = last.rates if last else (None, None, None)
        # Several nodes apply each write, so count it only at its leader.
        is_leader = (status and status.role == LEADER) or state.health.regions.total is not None
        return {
            "name": node.name,
            "address": node.endpoint,
            "zone": self.status.zones.get(node.id),
            "web": self._config.page_address(node.address),
            "member": self.status.kind(node.id) if node.id in self.status.listed else "unknown",
            "state": self._shown_state(node, now),
            "last_seen_ms": last and round(now / 1000 - last.received_at * 1000),
            "pid": node.pid if node.state else last and last.status.pid,
            "reason": node.reason,
            # A Raft role is withheld until the node's Raft view has arrived with its log.
            "role": status.role if status and (raft or status.role not in ROLES) else None,
            "term": status and status.term,
            "leader": status and self.names.get(status.leader),
            "voted_for": self.names.get(node_of(raft.get("voted_for", 0))),
            "timeout": raft["timeout_permille"] / 1000 if raft else None,
            "log": {**indexes, "terms": state.terms} if raft else None,
            "snapshot": self._snapshot_json(state),
            "writes_per_s": writes if is_leader or writes is None else 0,
            "reads_per_s": reads,
            "write_ms": write_ms if is_leader else None,
            "lag_ms": None if lag_us is None else lag_us // 1000,
            "memory": counters.get("memory_bytes"),
            "disk": disk.file_bytes,
            "disk_free": disk.free_bytes,
            "disk_full": bool(disk.is_full),
            "disk_exhausted": bool(disk.is_exhausted),
            "disk_hung": bool(disk.is_hung),
            "problems": [problem.detail for problem in node.problems],
            "leases": counters.get("leases"),
            "watches": counters.get("watches"),
        }

    def _snapshot_json(self, state: _NodeState) -> dict[str, Any] | None:
        if not state.snapshots:
            return None
        peer, sent, total = state.snapshots[0]
        return {"to": self.names.get(node_of(peer)), "sent": sent, "total": total or None}

    def _check_snapshot(self, node: int, at: float) -> None:
        name = self.names[node]
        target = (self._snapshot_json(self._states[node]) or {}).get("to")
        text = f"{target} is receiving a snapshot; {name} has compacted the entries it needs"
        self.events.on_condition(EventTime(at), name, "snapshot", target, text if target else "")

    def _on_role_change(self, node: int, row: TraceRow, offset: int) -> None:
        node_time, _, role, term, *_ = row
        name = self.names[node]
        at = self.unix_ms(node_time + offset)
        votes = self._states[node].votes
        voters = {self.names.get(voter, "") for voter in votes.get(term, ())}
        votes.clear()
        self.events.on_role(at, name, is_leader=ROLES[role] == LEADER, term=term, voters=voters)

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


def _problem_json(problem: Problem) -> dict[str, Any]:
    return {
        "check": problem.check,
        "detail": problem.detail,
        "fix": problem.fix,
        "refuses_writes": problem.refuses_writes,
    }
