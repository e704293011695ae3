"""Selects the messages of one election or one write, and groups them into steps.

The steps follow the records of the node that acts: a candidate sends requests and receives replies,
and so does a leader. That node's own clock puts them in order, even if the other clocks differ.
"""

from collections.abc import Iterable
from enum import StrEnum, auto
from operator import attrgetter
from typing import NamedTuple

from .....client.admin.trace import RECEIVED, ROLE_CHANGED, SENT, node_of
from .evidence import TRANSIT_MAX_US, Evidence, Message, Record

BEFORE_US, AFTER_US = 10_000_000, 1_000_000
"""How long before and after the victory the steps of an election can be."""

FAILED_CAMPAIGNS_MAX = 2
"""How many unsuccessful campaigns an election shows, such as those of a split vote."""

LATEST_US = 5_000_000
"""How far back the latest write can be."""

POLLED_US = 200_000
"""Records that are older than this have been polled from every node that responds."""

_AT = attrgetter("at")


class Kind(StrEnum):
    """The kinds of steps. The page's replay/texts.js explains them."""

    HEARTBEAT = auto()
    FAILURE = auto()
    TIMEOUT = auto()
    TRANSFER = auto()
    PRE_VOTE = auto()
    PRE_VOTE_REPLIES = auto()
    REQUEST_VOTE = auto()
    VOTE_REPLIES = auto()
    ELECTED = auto()
    ENTRIES = auto()
    ACKNOWLEDGED = auto()
    COMMITTED = auto()


class Step(NamedTuple):
    """One step of a replay."""

    kind: Kind
    at: int
    node: int  # the node that acts, or fails
    term: int
    messages: tuple[Message, ...] = ()


class Campaign(NamedTuple):
    """One node's attempt to be elected, from its timeout or a TimeoutNow to the last reply."""

    node: int
    term: int  # the one that it wants to lead
    steps: list[Step]


def election_steps(evidence: Evidence, elected_at: int) -> list[Step]:
    """Return the steps from the old leader's last heartbeat to the new one's first commit."""
    victories = (
        record
        for record in evidence.of_all_nodes(elected_at - 1_000, elected_at + 1_000)
        if record.kind == ROLE_CHANGED and record.role == "leader"
    )
    victory = min(victories, key=lambda record: abs(record.at - elected_at), default=None)
    if victory is None:
        return []
    term = victory.state.term
    campaigns = _campaigns(evidence, victory.at - BEFORE_US, victory.at)
    own = [each for each in campaigns if (each.node, each.term) == (victory.node, term)]
    won = own[-1] if own else None  # the only voter needs no messages
    steps = [*(won.steps if won else []), Step(Kind.ELECTED, victory.at, victory.node, term)]
    steps += _first_commit(evidence, victory)

    old_term, old_leader = _previous_leader(evidence, victory)
    prelude = _prelude(evidence, victory, old_term, old_leader, steps)
    start = prelude[-1].at if prelude else 0
    failed = [
        each
        for each in campaigns
        if each is not won and each.steps[0].at > start and old_term < each.term <= term
    ]
    rivals = [step for campaign in failed[-FAILED_CAMPAIGNS_MAX:] for step in campaign.steps]
    return sorted([*prelude, *rivals, *steps], key=_AT)


def write_steps(evidence: Evidence, now: int) -> list[Step]:
    """Return the steps of the latest sampled write, or else of the latest heartbeats."""
    start, end = now - LATEST_US, now - POLLED_US
    newest_first = sorted(evidence.of_all_nodes(start, end), key=_AT, reverse=True)
    for append in filter(_sends_uncommitted_entries, newest_first):
        steps = _replication(evidence, append, start, end)
        if steps[-1].kind is Kind.COMMITTED:
            return steps
    heartbeat = next((each for each in newest_first if _is_broadcast_heartbeat(each, SENT)), None)
    return [_heartbeat_round(evidence, heartbeat)] if heartbeat else []


# The old leader


def _previous_leader(evidence: Evidence, victory: Record) -> tuple[int, int]:
    """Return the latest earlier term whose leader is known, and that leader, or else zeros."""
    states = (record.state for record in evidence.of_all_nodes(0, victory.at))
    leaders = (
        (state.term, node_of(state.leader))
        for state in states
        if state.leader and state.term < victory.state.term
    )
    return max(leaders, default=(0, 0))


def _prelude(
    evidence: Evidence, victory: Record, term: int, leader: int, later: list[Step]
) -> list[Step]:
    """Return the old leader's last heartbeat to the winner and its failure, if they are known."""
    start, end = victory.at - BEFORE_US, later[0].at
    received = [
        record
        for record in evidence.between(victory.node, start, end)
        if _is_broadcast_heartbeat(record, RECEIVED) and record.fields["term"] == term
    ]
    # Prefer a heartbeat that the leader has reported too, because its record has the leader's log.
    # The receiver's record alone counts only if the leader's records of that time are missing.
    recent = (each for each in reversed(received) if each.at > received[-1].at - 2 * POLLED_US)
    heartbeat = next((each for each in recent if evidence.message(each).sent), None)
    if received and not (heartbeat or evidence.is_traced(leader, received[-1].at)):
        heartbeat = received[-1]
    steps = [_heartbeat_round(evidence, heartbeat)] if heartbeat else []

    failure = evidence.failure(leader, end, later[-1].at)
    if failure and failure.since >= start and later[0].kind is not Kind.TRANSFER:
        last_heard = evidence.last_heard(leader, start, end)
        at = max(failure.since, last_heard)
        last = evidence.latest(leader, at)
        had_stepped_down = last and last.state.term >= term and last.role != "leader"
        if not had_stepped_down:
            steps.append(Step(Kind.FAILURE, at, leader, term))
    return steps


def _is_broadcast_heartbeat(record: Record, kind: int) -> bool:
    """Return whether this is a heartbeat to all followers, and not a notice of a commit to one."""
    return record.is_request(kind, "Heartbeat") and record.fields["round"] > 0


def _heartbeat_round(evidence: Evidence, heartbeat: Record) -> Step:
    """Return the step with this heartbeat, and those that the leader sent together with it."""
    term, number = heartbeat.fields["term"], heartbeat.fields["round"]
    messages = {}
    nearby = evidence.of_all_nodes(heartbeat.at - TRANSIT_MAX_US, heartbeat.at + TRANSIT_MAX_US)
    for record in nearby:
        is_heartbeat = _is_broadcast_heartbeat(record, SENT) or _is_broadcast_heartbeat(
            record, RECEIVED
        )
        if is_heartbeat and (record.fields["term"], record.fields["round"]) == (term, number):
            message = evidence.message(record)
            messages[message.target] = message
    chosen = evidence.message(heartbeat)
    at = min(heartbeat.at, chosen.record.at)  # when it was sent, if the leader has reported that
    return Step(Kind.HEARTBEAT, at, chosen.source, term, tuple(messages.values()))


# Campaigns


def _campaigns(evidence: Evidence, start: int, end: int) -> list[Campaign]:
    """Return the campaigns of a period that got a reply or started a term, oldest first.

    A node that is cut off sends pre-votes several times a second, which change nothing.
    """
    campaigns: list[Campaign] = []
    current: dict[int, Campaign] = {}  # by node
    for kind, records in _group_votes(evidence.of_all_nodes(start, end)):
        last = records[-1]
        node, term = last.node, last.state.term
        if _starts_campaign(kind, last, current.get(node)):
            # A node has incremented its term only by the time it sends RequestVote.
            current[node] = Campaign(node, term if kind is Kind.REQUEST_VOTE else term + 1, [])
            campaigns.append(current[node])
            if kind is not Kind.TRANSFER and not last.fields.get("leadershipTransfer"):
                current[node].steps.append(Step(Kind.TIMEOUT, last.at, node, term))
        if node in current:
            actor = last.peer if kind is Kind.TRANSFER else node
            messages = tuple(map(evidence.message, records))
            current[node].steps.append(Step(kind, last.at, actor, term, messages))
    unanswered = {Kind.PRE_VOTE, Kind.TRANSFER}
    effective = (each for each in campaigns if each.steps[-1].kind not in unanswered)
    return sorted(effective, key=lambda campaign: campaign.steps[0].at)


def _group_votes(records: Iterable[Record]) -> list[tuple[Kind, list[Record]]]:
    """Group each node's consecutive records of one kind, such as its pre-votes to all others."""
    groups: list[tuple[Kind, list[Record]]] = []
    for record in records:
        kind = _vote_kind(record)
        if kind is None:
            continue
        last_kind, group = groups[-1] if groups else (None, [])
        is_same_step = last_kind is kind and all(
            each.node == record.node
            and each.state.term == record.state.term
            and each.peer != record.peer
            for each in group
        )
        if is_same_step:
            group.append(record)
        else:
            groups.append((kind, [record]))
    return groups


def _vote_kind(record: Record) -> Kind | None:
    """Return the step of a campaign that a record belongs to. A late reply belongs to none."""
    if record.kind == ROLE_CHANGED or record.fields["term"] < record.state.term:
        return None
    if record.is_request(SENT, "PreVote"):
        return Kind.PRE_VOTE
    if record.is_request(SENT, "RequestVote"):
        return Kind.REQUEST_VOTE
    if record.is_request(RECEIVED, "TimeoutNow") and record.role == "follower":
        return Kind.TRANSFER
    if record.is_received_reply("PreVote") and record.role == "pre-candidate":
        return Kind.PRE_VOTE_REPLIES
    if record.is_received_reply("RequestVote") and record.role == "candidate":
        return Kind.VOTE_REPLIES
    return None


def _starts_campaign(kind: Kind, record: Record, current: Campaign | None) -> bool:
    if kind is not Kind.REQUEST_VOTE:
        return kind in {Kind.TRANSFER, Kind.PRE_VOTE}
    cause = Kind.TRANSFER if record.fields["leadershipTransfer"] else Kind.PRE_VOTE_REPLIES
    return current is None or current.steps[-1].kind is not cause


# Replication


def _first_commit(evidence: Evidence, victory: Record) -> list[Step]:
    """Return the replication of a new leader's first entries, if a page was watching."""
    start, end = victory.at, victory.at + AFTER_US
    for record in evidence.between(victory.node, start, end):
        if record.state.term != victory.state.term:
            break
        if _sends_uncommitted_entries(record):
            return _replication(evidence, record, start, end)
    return []


def _sends_uncommitted_entries(record: Record) -> bool:
    """Return whether a leader sends entries that end with an uncommitted one of its own term."""
    if not (record.is_request(SENT, "AppendEntries") and record.role == "leader"):
        return False
    entries = _entries(record)
    if not entries or entries[-1] <= record.state.commit:
        return False
    _, first_of_term = record.state.terms[-1]
    return entries[-1] >= first_of_term


def _entries(append: Record) -> range:
    first = append.fields["prevLogIndex"] + 1
    return range(first, first + append.fields["entries"])


def _replication(evidence: Evidence, append: Record, start: int, end: int) -> list[Step]:
    """Follow the last entry of an append until it is committed.

    For each follower, the steps have the first acknowledgement of that entry, and the last append
    that had carried it. They omit what the leader sent and received after the commit.
    """
    leader, term, index = append.node, append.state.term, _entries(append)[-1]
    appends: dict[int, Record] = {}
    replies: dict[int, Record] = {}
    commit: list[Step] = []
    for record in evidence.between(leader, start, end):
        if (record.role, record.state.term) != ("leader", term):
            continue
        if record.state.commit >= index:
            commit = [Step(Kind.COMMITTED, record.at, leader, term)]
            break
        if record.peer in replies:
            continue
        if record.is_request(SENT, "AppendEntries") and index in _entries(record):
            appends[record.peer] = record
        elif record.peer in appends and _acknowledges(record, term, index):
            replies[record.peer] = record

    steps = []
    if appends:
        sent_at = min(map(_AT, appends.values()))
        messages = tuple(map(evidence.message, appends.values()))
        steps.append(Step(Kind.ENTRIES, sent_at, leader, term, messages))
    if replies:
        received_at = max(map(_AT, replies.values()))
        messages = tuple(map(evidence.message, replies.values()))
        steps.append(Step(Kind.ACKNOWLEDGED, received_at, leader, term, messages))
    return steps + commit


def _acknowledges(record: Record, term: int, index: int) -> bool:
    if not record.is_received_reply("AppendEntries"):
        return False
    fields = record.fields
    return fields["term"] == term and bool(fields["success"]) and fields["matchIndex"] >= index
