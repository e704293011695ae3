"""The page's event list: elections, failures, recoveries and membership changes."""

from collections import deque
from collections.abc import Collection
from typing import Any, NamedTuple

EVENTS_MAX = 200

FAILURE_TEXTS = {
    "unreachable": "{} is unreachable",
    "stopped": "{} was stopped",
    "killed": "{} was killed",
    "paused": "{} was paused",
    "partitioned": "{} was partitioned",
}
"""Maps a failure state to the text of the event that is listed when a node enters that state."""

RECOVERY_TEXTS = {"paused": "{} was resumed", "partitioned": "{} reconnected"}
"""Maps a node's previous state to the event text for its recovery, if it has its own."""

MEMBER_TEXTS = {
    "voter": "{} became a voter",
    "joining": "{} is joining; it becomes a voter once it has caught up",
    "learner": "{} became a learner",
    "removed": "{} was removed",
}


class ClusterEvent(NamedTuple):
    """An event listed on the web page, such as an election or a node going down."""

    id: int
    at: float  # Unix time in milliseconds
    node: str
    kind: str
    text: str  # a headline, optionally followed by a semicolon and details
    replay: bool  # whether slow motion can replay it
    is_dated: bool = True  # if False, it happened at an unknown time before `at`


class EventTime(NamedTuple):
    """The time of a cluster event, such as an election, and how precisely it is known."""

    at: float  # Unix time in milliseconds
    is_dated: bool = True  # False if it happened while nobody was polling, and `at` is only a bound
    is_reported: bool = False  # a node or the supervisor has recorded the time


class ClusterEvents:
    """Derives events from changes in the nodes' states, and keeps the most recent ones."""

    def __init__(self) -> None:
        self.last_id = 0
        self._recent: deque[ClusterEvent] = deque(maxlen=EVENTS_MAX)
        self._states: dict[str, str] = {}
        self._has_been_up: set[str] = set()
        self._conditions: dict[tuple[str, str], Any] = {}
        self._leader_terms: dict[str, int] = {}

    def after(self, event_id: int) -> list[ClusterEvent]:
        """Return the events whose ID is greater than `event_id`, oldest first."""
        return [event for event in self._recent if event.id > event_id]

    def get(self, event_id: int) -> ClusterEvent | None:
        """Return the event with this ID, or None if it is no longer kept."""
        return next((event for event in self._recent if event.id == event_id), None)

    def on_role(
        self, at: float, node: str, *, is_leader: bool, term: int, voters: Collection[str]
    ) -> None:
        """Record a change of a node's role or term. `voters` are the nodes that voted for it."""
        led_term = self._leader_terms.pop(node, None)
        if is_leader:
            self._leader_terms[node] = term
            details = f"votes from {', '.join(sorted({*voters, node}))}" if voters else ""
            headline = f"{node} elected in term {term}"
            self._add(EventTime(at), node, "leader", headline, details, replay=True)
        elif led_term is not None:
            # Within its term, it may have lost its quorum, been removed, or had a stalled disk.
            details = f"term {term} has started" if term > led_term else ""
            self._add(EventTime(at), node, "follower", f"{node} stepped down", details)

    def on_process_ended(self, node: str) -> None:
        """Record that a node's process has ended. Restarting as a follower is not a step-down."""
        self._leader_terms.pop(node, None)

    def on_started(self, at: float, node: str) -> None:
        """Add a "started" event for a node that is first seen at time `at`."""
        self._add(EventTime(at), node, "started", f"{node} was started")

    def forget_state(self, node: str) -> None:
        """Treat a node as never seen, because it has moved or is not the member that it was."""
        self._states.pop(node, None)
        self._has_been_up.discard(node)

    def on_state(self, when: EventTime, node: str, state: str, behind: int) -> None:
        """Add an event if a node has gone down or come back since the last call.

        `behind` is the number of committed entries that the node has not yet applied. A node that
        is down when it is first seen gets an event only if the time of its failure is known.
        """
        previous = self._states.get(node, "up" if when.is_reported else state)
        if state == "starting":
            return  # reported when the node is up
        is_back = node in self._has_been_up
        if state == "up" or (when.is_reported and node not in self._states):
            self._has_been_up.add(node)
        self._states[node] = state
        if state == previous:
            return
        if state != "up":
            if state in ("unreachable", "stopped", "killed"):
                self.on_process_ended(node)
            self._add(when, node, state, FAILURE_TEXTS[state].format(node))
        else:
            default = "{} is back up" if is_back else "{} is up"
            headline = RECOVERY_TEXTS.get(previous, default).format(node)
            details = f"{behind:,} {'entry' if behind == 1 else 'entries'} behind" if behind else ""
            self._add(when, node, "recovered", headline, details)

    def on_member(self, when: EventTime, node: str, kind: str) -> None:
        """Add an event for a membership change.

        `kind` is "voter", "joining", "learner" or "removed".
        """
        self._add(when, node, "member", MEMBER_TEXTS[kind].format(node))

    def on_condition(self, when: EventTime, node: str, kind: str, value: object, text: str) -> None:
        """Add an event to the page's list if a monitored condition of a node has changed.

        Args:
            when: The time of the change.
            node: The node's name.
            kind: The condition's name, such as "disk".
            value: The condition's current value, such as whether the disk is full.
            text: The event's description. If it is empty, no event is added.
        """
        previous = self._conditions.get((node, kind), value)
        self._conditions[node, kind] = value
        if value != previous and text:
            self._add(when, node, kind, text)

    def _add(
        self,
        when: EventTime,
        node: str,
        kind: str,
        text: str,
        details: str = "",
        *,
        replay: bool = False,
    ) -> None:
        self.last_id += 1
        text = f"{text}; {details}" if details else text
        self._recent.append(
            ClusterEvent(self.last_id, when.at, node, kind, text, replay, when.is_dated)
        )
