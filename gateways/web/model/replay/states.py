"""Looks up each node's state at each step of a replay, and puts both into the page's format.

A node's state is a dict, in which a missing key means that the value is unknown. In contrast,
`voted_for` is None if the node is known not to have voted.
"""

from collections.abc import Callable, Mapping
from typing import Any

from .....client.admin.trace import SENT, node_of
from .evidence import UNREACHABLE, Evidence, Message, Record
from .steps import Kind, Step

FRESH_US = 200_000
"""A log is still shown if it was reported this long before or after a replay's steps."""

UNKNOWN = "unknown"

type State = dict[str, Any]


def replay_json(
    evidence: Evidence, steps: list[Step], names: Mapping[int, str], unix_ms: Callable[[int], float]
) -> dict[str, Any]:
    """Return a replay for the page: its steps, each with its messages and all nodes' states."""
    replay = _Replay(evidence, steps, names)
    nodes = replay.nodes()
    return {
        "steps": [
            {
                "kind": step.kind,
                "at": unix_ms(step.at),
                "node": replay.name(step.node),
                "term": step.term,
                "messages": [replay.message_json(message) for message in step.messages],
                "nodes": [replay.node_json(node, number) for node in nodes],
            }
            for number, step in enumerate(steps)
        ]
    }


class _Replay:
    def __init__(self, evidence: Evidence, steps: list[Step], names: Mapping[int, str]) -> None:
        self._evidence = evidence
        self._steps = steps
        self._names = names
        self._start = steps[0].at - FRESH_US if steps else 0
        self._end = steps[-1].at if steps else 0

    def nodes(self) -> list[int]:
        """Return the nodes that act, and those that they send messages to."""
        actors = {step.node for step in self._steps}
        addressed = {message.target for step in self._steps for message in step.messages}
        for node in actors:
            records = self._evidence.between(node, self._start, self._end)
            addressed |= {record.peer for record in records if record.kind == SENT}
        return sorted(actors | addressed)

    def name(self, server: int) -> str | None:
        node = node_of(server)
        return (self._names.get(node) or f"node {node}") if node else None

    def message_json(self, message: Message) -> dict[str, Any]:
        record = message.record
        return {
            "from": self.name(message.source),
            "to": self.name(message.target),
            "reply": record.rpc.is_reply,
            "term": record.fields["term"],
            "arrives": self._arrives(message),
            "fields": record.fields,
        }

    def node_json(self, node: int, number: int) -> State:
        """Return a node's state at a step.

        Its `state` is "up", a failure such as "killed", or "unknown". If the node is not known to
        have been running, it has no role, and the other values are the last ones that are known.
        """
        time = self._time_for(node, number)
        record = self._evidence.latest(node, time)
        is_running = record is not None and self._evidence.is_traced(node, record.at, time)
        state: State = {}
        if record and (is_running or record.at >= self._start):
            state = self._reported(record, time)

        unreported = self._last_unreported(node, number)
        if unreported and (record is None or self._supersedes(unreported, record)):
            # An acknowledgement proves that the log is no longer the reported one.
            is_log_outdated = unreported.record.rpc.name == "AppendEntries"
            state = _only(state, () if is_log_outdated else ("log",)) | self._implied_by(unreported)
            # The message shows that its sender was running only in its own step.
            is_running = unreported in self._steps[number].messages

        if not is_running:
            state = _only(state, ("term", "voted_for", "log"))
        condition = self._failure(node, number) or ("up" if is_running else UNKNOWN)
        return {"name": self.name(node), "state": condition, **state}

    def _failure(self, node: int, number: int) -> str | None:
        """Return a node's failure at a step. Mere silence counts only for the failed leader."""
        period = self._evidence.failure(node, self._steps[number].at, self._end)
        if period is None:
            return None
        failed = {step.node for step in self._steps[: number + 1] if step.kind is Kind.FAILURE}
        return period.failure if period.failure != UNREACHABLE or node in failed else None

    def _arrives(self, message: Message) -> bool:
        """Return whether the target has reported the message. A paused one reads it too late."""
        if message.received is None:
            return False
        is_late = message.received.at > self._end
        return not (is_late and self._evidence.failure(message.target, self._end, self._end))

    def _time_for(self, node: int, number: int) -> int:
        """Return the time at which a step shows a node.

        That is the step's own time, unless clocks differ or messages overtake each other. The node
        must have sent its replies so far, and not yet received the messages from this step on.
        """
        so_far = (message for step in self._steps[: number + 1] for message in step.messages)
        coming = (message for step in self._steps[number:] for message in step.messages)
        replies = (message for message in so_far if message.record.rpc.is_reply)
        sent = [each.sent.at for each in replies if each.sent and each.source == node]
        received = [each.received.at for each in coming if each.received and each.target == node]
        not_before = max([self._steps[number].at, *sent])
        return min([not_before, *received])

    def _last_unreported(self, node: int, number: int) -> Message | None:
        """Return the node's last message so far that only the receiver has reported."""
        so_far = (message for step in self._steps[: number + 1] for message in step.messages)
        unreported = [each for each in so_far if each.source == node and each.sent is None]
        return unreported[-1] if unreported else None

    def _supersedes(self, message: Message, record: Record) -> bool:
        """Return whether a message may be more recent news about its sender than its own record."""
        received = message.record
        error = self._evidence.clock_error(message.source, message.target)
        return record.at < received.at + error and record.state.term <= received.fields["term"]

    def _implied_by(self, message: Message) -> State:
        """Return what a message proves about its sender at the time of sending."""
        record = message.record
        state: State = {"term": record.fields["term"]}
        # Campaigns are built from the candidate's own records, so this request is a leader's.
        if not record.rpc.is_reply:
            return state | {"role": "leader", "voted_for": self.name(message.source)}
        if record.rpc.name == "AppendEntries":
            return state | {"role": "follower", "leader": self.name(message.target)}
        if record.rpc.name == "RequestVote" and record.fields["voteGranted"]:
            return state | {"voted_for": self.name(message.target)}
        return state

    def _reported(self, record: Record, time: int) -> State:
        reported = record.state
        state: State = {
            "role": record.role,
            "term": reported.term,
            "leader": self.name(reported.leader),
            "voted_for": self.name(reported.voted_for),
            "quorum": reported.quorum,
        }
        if with_log := self._record_with_log(record, time):
            names = "first", "last", "commit", "applied", "terms"
            state["log"] = {name: getattr(with_log.state, name) for name in names}
        return state

    def _record_with_log(self, record: Record, time: int) -> Record | None:
        """Return the record whose log to show.

        If no page was open, a node's latest record can be days old. Its next one then has the log
        with which it entered the election.
        """
        if record.at >= self._start:
            return record
        later = self._evidence.between(record.node, time, self._end + FRESH_US)
        following = later[0] if later else None
        return following if following and following.state.term == record.state.term else None


def _only(state: State, keys: tuple[str, ...]) -> State:
    return {key: state[key] for key in keys if key in state}
