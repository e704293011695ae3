"""What happened in the cluster, in sentences."""

from collections import deque
from collections.abc import Iterable
from typing import Any, NamedTuple

from ....actors.bootstrap import join_names

EVENTS_MAX = 200
"""The page shows the latest ones."""

BACK = {
    "paused": "{} goes on",
    "cut off": "{} reaches the others again",
}
"""The event when a node answers again, by its previous state; by default it is "back"."""

GONE = {
    "silent": ("died", "{} is down"),
    "stopped": ("stopped", "{} was stopped"),
    "killed": ("killed", "{} was killed"),
    "paused": ("paused", "{} is paused"),
    "cut off": ("cut", "{} was cut off"),
}
"""The kind and the sentence of the event with which a node comes to a state."""


class ClusterEvent(NamedTuple):
    """One line of `What happened`; what follows a semicolon is less important."""

    id: int
    at: float  # ms
    node: str
    kind: str
    text: str
    replay: bool  # slow motion can show it


class ClusterEvents:
    """The latest events, oldest first."""

    def __init__(self) -> None:
        self.latest: deque[ClusterEvent] = deque(maxlen=EVENTS_MAX)
        self.number = 0
        self._states: dict[str, str] = {}  # of the nodes
        self._facts: dict[tuple[str, str], Any] = {}
        self._leads: dict[str, int] = {}  # by node: the term that it leads

    def after(self, number: int) -> list[ClusterEvent]:
        """The events after the one with that id."""
        return sorted(event for event in self.latest if event.id > number)

    def on_role(
        self, at: float, node: str, *, leads: bool, term: int, votes: Iterable[str]
    ) -> None:
        """A node's role or term has changed."""
        led = self._leads.pop(node, None)
        if leads:
            self._leads[node] = term
            voters = join_names(sorted({*votes, node}))
            more = f"with the votes of {voters}" if votes else ""
            self._add(at, node, "leader", f"{node} leads term {term}", more, replay=True)
        elif led is not None:
            more = f"term {term} has begun" if term > led else "it does not reach a majority"
            self._add(at, node, "follower", f"{node} stepped down", more)

    def on_started(self, at: float, node: str) -> None:
        """A node was started while nobody looked."""
        self._add(at, node, "started", f"{node} was started")

    def on_state(self, at: float, node: str, state: str, behind: int) -> None:
        """A node is in this state; it lacks so many entries that are committed."""
        before = self._states.get(node, state)
        if state == "starting":
            return  # the event comes when the node answers
        self._states[node] = state
        if state == before:
            return
        if state != "answers":
            if state in ("silent", "stopped", "killed"):
                self._leads.pop(node, None)  # that it comes back as a follower is no news
            kind, sentence = GONE[state]
            self._add(at, node, kind, sentence.format(node))
        else:
            sentence = BACK.get(before, "{} is back")
            entries = "entry" if behind == 1 else "entries"
            more = f"{behind:,} {entries} behind" if behind else ""
            self._add(at, node, "back", sentence.format(node), more)

    def on_member(self, at: float, node: str, sentence: str) -> None:
        """Add an event for a change of a node's membership, unless the sentence is empty."""
        if sentence:
            self._add(at, node, "member", sentence)

    def on_fact(self, at: float, node: str, kind: str, value: object, sentence: str) -> None:
        """Add an event if the value has changed, unless the sentence is empty."""
        before = self._facts.get((node, kind), value)
        self._facts[node, kind] = value
        if value != before and sentence:
            self._add(at, node, kind, sentence)

    def _add(
        self, at: float, node: str, kind: str, text: str, more: str = "", *, replay: bool = False
    ) -> None:
        self.number += 1
        text = f"{text}; {more}" if more else text
        self.latest.append(ClusterEvent(self.number, at, node, kind, text, replay))
