"""All that the nodes have told, as one picture of the cluster; it knows no socket and no clock.

Times are microseconds of the gateway's clock, which only grows. Where no other unit is named, what
the page gets is milliseconds of the time of day.
"""

from collections import deque
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Any

from ....config import Config, NodeAddress, member_address
from ....messages.client import (
    RECEIVED,
    ROLE_CHANGED,
    ROLES,
    ListedMember,
    RaftView,
    Status,
    TraceRow,
)
from ....messages.codec import TAGS
from ....messages.hello import node_of
from ....messages.peer import PreVote, PreVoteReply, RequestVote, RequestVoteReply
from ..settings import Report
from .dialogue import Dialogue, Message
from .events import ClusterEvents
from .rates import NO_RATES, Lag, Rates, rates_between
from .wording import worded

SILENT_US = 500_000
"""A node that has not answered for so long is shown as silent."""

VOTES_MAX, MESSAGES_MAX, CHANGES_MAX = 4_000, 10_000, 2_000
"""Kept for a replay: votes, all other messages, and changes of roles."""

LATE_US = 2_000_000
"""Messages that are older when they become known are only kept for a replay."""

SAMPLES_PER_S = 16
"""How many appends, and rounds of reads, are sampled in a second."""

STARTED_MS = 600_000
"""A new viewer is not told of a node's start that is older than this."""

DRIFT_US = 10
"""Two clocks may drift apart by so much between two answers."""

LEADER = ROLES[-1]
GRANTED = TAGS[RequestVoteReply]
VOTES = {TAGS[kind] for kind in (RequestVote, RequestVoteReply, PreVote, PreVoteReply)}

MEMBERS = {
    "voter": "{} votes",
    "joining": "{} joins; it votes when it has caught up",
    "learner": "{} learns; it does not vote",
    "removed": "{} was removed",
}
"""The sentence for each change of a member's kind."""

STATES = {
    "stopped": "stopped",
    "stopping": "stopped",
    "killed": "killed",
    "waiting": "killed",
    "refused": "stopped",
    "paused": "paused",
    "partitioned": "cut off",
}
"""A node's state for each state of its process; a running node reports its own."""


@dataclass(slots=True)
class NodeNews:
    """The latest that is known of one node."""

    status: Status | None = None
    live: dict[str, int] = field(default_factory=dict)
    terms: tuple[TraceRow, ...] = ()
    snapshots: tuple[TraceRow, ...] = ()
    heard_at: int | None = None
    traced: int = 0  # the time of the last row of its trace, by its own clock
    offset: int | None = None  # from its clock to ours,
    offset_error: int = 0  # known this well
    counters: dict[str, int] = field(default_factory=dict)
    counted_at: int = 0
    rates: Rates = NO_RATES
    child: Report | None = None  # what its supervisor says
    votes: dict[int, set[int]] = field(default_factory=dict)  # given to it, by term


class ClusterPicture:
    """What the page shows."""

    def __init__(self, config: Config, node: NodeAddress, time_ms: float) -> None:
        """`time_ms` converts the gateway's clock to the time of day."""
        self.news = {other.name: NodeNews() for other in config.nodes}
        self.events = ClusterEvents()
        self.votes: deque[Message] = deque(maxlen=VOTES_MAX)
        self.messages: deque[Message] = deque(maxlen=MESSAGES_MAX)  # all others
        self.changes: deque[dict[str, Any]] = deque(maxlen=CHANGES_MAX)
        self.every = 1  # how many entries, or rounds of reads, go by for each that is seen
        self.time_ms = time_ms
        self.names = {other.node_id: other.name for other in config.nodes}
        self.nodes = list(config.nodes)
        self._config = config
        self._node = node
        self._dialogue = Dialogue()
        self._lag = Lag()
        self._progress = (0, 0)  # when `every` was chosen, and the progress at that time
        self._since = 0
        self._kinds: dict[int, str] = {}  # what each member is, as the leader knows

    def resume(self, now: int) -> None:
        """Go on after a time without viewers: no node was asked, so none counts as silent."""
        self._since = now

    def on_live(self, name: str, live: RaftView, asked_at: int, now: int) -> None:
        """A node's answer to AskLive."""
        news = self.news[name]
        offset = _offset(news, live.clock_us, asked_at, now)
        news.live, news.heard_at = dict(live.state), now
        news.terms, news.snapshots = live.terms, live.snapshots
        self._on_snapshot(name, self.time(now))
        at = next(node.node_id for node in self.nodes if node.name == name)
        for row in live.trace:
            if row[1] == ROLE_CHANGED:
                self._on_role(name, row, offset)
                continue
            if row[1] == RECEIVED and row[3] == GRANTED and row[-1]:
                news.votes.setdefault(row[5], set()).add(node_of(row[2]))
            self._dialogue.add(at, row, now, offset)
        news.traced = max(news.traced, live.trace[-1][0]) if live.trace else news.traced
        if self.role(name) == LEADER:
            self._lag.on_commit(now, news.live["commit"])
            self._choose_sample(now, news.live["last"] + news.live["rounds"])

    def on_status(self, name: str, status: Status, now: int) -> None:
        """A node's answer to AskStatus, the only question that it answers during the founding."""
        news = self.news[name]
        news.status, news.heard_at = status, now

    def on_counters(self, name: str, counters: dict[str, int], now: int) -> None:
        """A node's answer to AskCounters."""
        news = self.news[name]
        news.rates = rates_between(news.counters, counters, (now - news.counted_at) / 1e6)
        started = counters.get("started_s", 0)
        if started != news.counters.get("started_s"):
            self._on_started(name, started * 1000, self.time(now))
        news.counters, news.counted_at = counters, now
        full = counters.get("disk_full", 0)
        sentence = f"{name}'s disk is full" if full else f"{name}'s disk has room again"
        self.events.on_fact(self.time(now), name, "disk", full, sentence)

    def on_members(self, name: str, members: Iterable[ListedMember], now: int) -> list[NodeAddress]:
        """A node's answer to AskMembers; returns nodes that must be asked from now on."""
        if self._kinds and self.role(name) != LEADER:
            return []
        known, self._kinds = self._kinds, {member.node: member.kind for member in members}
        new = []
        for member in members:
            if member.node not in self.names and (address := member_address(member)):
                new.append(address)
                self.names[member.node] = address.name
                self.news[address.name] = NodeNews()
            if (called := self.names.get(member.node)) and known.get(member.node) != member.kind:
                sentence = MEMBERS[member.kind].format(called) if known else ""
                self.events.on_member(self.time(now), called, sentence)
        self.nodes += new
        return new

    def on_report(self, reports: Report) -> None:
        """What the supervisor says of the nodes on this machine, by name."""
        for name, news in self.news.items():
            news.child = reports.get(name)

    def time(self, at: int) -> float:
        """The time of day in milliseconds."""
        return round(at / 1000 + self.time_ms, 3)

    def role(self, name: str) -> str | None:
        """The role of a node, as far as it is known."""
        news = self.news[name]
        if news.live:
            return ROLES[news.live["role"]]
        return news.status.role if news.status else None

    def frame(self, now: int) -> dict[str, Any]:
        """One frame, without events; each message is in one frame only."""
        said = self._dialogue.take(now)
        for message in said:
            (self.votes if message.tag in VOTES else self.messages).append(message)
        for node in self.nodes:
            behind = self._committed() - self.news[node.name].live.get("applied", 0)
            state = self.state(node.name, now)
            self.events.on_state(self.time(now), node.name, state, max(0, behind))
        recent = [message for message in said if message.at > now - LATE_US]
        return {
            "now": self.time(now),
            "node": self._node.name,
            "nodes": [self.node(node, now) for node in self.nodes if not self._is_gone(node, now)],
            "said": [worded(message, self.names, self.time_ms) for message in recent],
        }

    def known_messages(self) -> list[Message]:
        """All that were kept, and the votes that a new leader has told of before its voters."""
        told = [message for message in self._dialogue.waiting() if message.tag in VOTES]
        return [*self.votes, *told, *self.messages]

    def state(self, name: str, now: int) -> str:
        """Whether a node answers, or why not."""
        news = self.news[name]
        known = STATES.get(news.child["state"]) if news.child else None
        if known:
            return known
        if news.heard_at is not None and now - news.heard_at < SILENT_US:
            return "answers"
        has_new_pid = news.child and news.status and news.child["pid"] != news.status.pid
        return "starting" if has_new_pid or now - self._since < SILENT_US else "silent"

    def node(self, node: NodeAddress, now: int) -> dict[str, Any]:
        """One of the `nodes` in a frame; docs/web.md explains each field."""
        news = self.news[node.name]
        status, live, has = news.status, news.live, news.counters.get
        lag = self._lag.of(news.heard_at or now, live["applied"]) if live else None
        writes, reads, write_ms = news.rates
        leads = self.role(node.name) == LEADER  # only a leader answers writes; all execute them
        return {
            "name": node.name,
            "address": node.client,
            "web": self._config.page_address(node),
            "member": self._kinds.get(node.node_id, "unknown"),
            "state": self.state(node.name, now),
            "heard_ms": None if news.heard_at is None else (now - news.heard_at) // 1000,
            "pid": news.child["pid"] if news.child else status.pid if status else None,
            "reason": _reason(news),
            "role": self.role(node.name),
            "term": live.get("term"),
            "leader": self.names.get(node_of(live.get("leader", 0))),
            "voted_for": self.names.get(node_of(live.get("voted_for", 0))),
            "timeout": live["timeout_permille"] / 1000 if live else None,
            "log": self._log(news),
            "snapshot": self._snapshot(news),
            "writes_per_s": writes if leads or writes is None else 0,
            "reads_per_s": reads,
            "write_ms": write_ms if leads else None,
            "lag_ms": None if lag is None else lag // 1000,
            "memory": has("memory_bytes"),
            "disk": has("disk_bytes"),
            "disk_free": has("disk_free_bytes"),
            "disk_full": bool(has("disk_full")),
            "sessions": has("sessions"),
            "leases": has("leases"),
            "watches": has("watches"),
        }

    def _on_snapshot(self, name: str, at: float) -> None:
        """Note to which nodes this node sends a snapshot."""
        sending = self._snapshot(self.news[name]) or {}
        target = sending.get("to")
        sentence = f"{target} gets a snapshot; {name}'s log does not go back so far"
        self.events.on_fact(at, name, "snapshot", target, sentence if target else "")

    def _on_started(self, name: str, at: int, now: float) -> None:
        """Report a recent start that no viewer saw; on_state reports all others."""
        if now - STARTED_MS < at < self.time(self._since):
            self.events.on_started(at, name)

    def _log(self, news: NodeNews) -> dict[str, Any] | None:
        names = ("first", "last", "commit", "applied")
        return (
            {name: news.live[name] for name in names} | {"terms": news.terms} if news.live else None
        )

    def _snapshot(self, news: NodeNews) -> dict[str, Any] | None:
        for peer, sent, size in news.snapshots:
            return {"to": self.names.get(node_of(peer)), "sent": sent, "of": size or None}
        return None

    def _is_gone(self, node: NodeAddress, now: int) -> bool:
        """Whether the node was removed, and has stopped since."""
        is_removed = self._kinds.get(node.node_id) == "removed"
        return is_removed and self.state(node.name, now) != "answers"

    def _committed(self) -> int:
        return max(news.live.get("commit", 0) for news in self.news.values())

    def _on_role(self, name: str, row: TraceRow, offset: int) -> None:
        at, _, role, term, _, voted_for, commit, last = row
        when, votes = self.time(at + offset), self.news[name].votes
        voters = {self.names.get(voter, "") for voter in votes.get(term, ())}
        votes.clear()
        self.events.on_role(when, name, leads=ROLES[role] == LEADER, term=term, votes=voters)
        self.changes.append(
            {
                "at": when,
                "node": name,
                "role": ROLES[role],
                "term": term,
                "voted_for": self.names.get(node_of(voted_for)),
                "commit": commit,
                "last": last,
            }
        )

    def _choose_sample(self, now: int, progress: int) -> None:
        """Choose the sampling rate: a power of two, so that several pages mostly agree on it."""
        at, before = self._progress
        if now - at >= 1_000_000:
            per_s = max(0, progress - before) * 1_000_000 // (now - at) if at else 0
            self.every = 1 << (per_s // SAMPLES_PER_S).bit_length()
            self._progress = now, progress


def _offset(news: NodeNews, clock: int, asked_at: int, now: int) -> int:
    """The offset from the node's clock to the gateway's.

    The node read its clock between question and answer, so the quickest answer is the most precise.
    On one machine both clocks are the same.
    """
    offset, error = (asked_at + now) // 2 - clock, (now - asked_at) // 2 + 1
    news.offset_error += DRIFT_US
    if news.offset is None or error < news.offset_error:
        news.offset, news.offset_error = (0 if abs(offset) <= error else offset), error
    return news.offset


def _reason(news: NodeNews) -> str:
    """Why the node does not take part, or does not run."""
    if news.child and news.child["state"] in ("waiting", "refused"):
        return str(news.child["reason"])
    return news.status.reason if news.status else ""
