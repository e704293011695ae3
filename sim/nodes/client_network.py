"""The network between clerks and nodes, which delays, loses and repeats frames.

A frame to a node that is down is lost, and the clerk may notice.
"""

from typing import Protocol

from ..timeline import Timeline
from .swarm import NodePlan

ClerkLink = tuple[int, int]
"""A clerk and a node; a cut stops both directions."""


class ReceivingClerk(Protocol):
    """A clerk, as the network sees it."""

    def on_frame(self, name: str, node: int, frame: bytes) -> None:
        """A node's frame has arrived for that life of the clerk."""

    def on_absent(self, name: str, node: int) -> None:
        """There is no connection to that node now."""


class ReceivingNode(Protocol):
    """A node, as the network sees it."""

    def on_client(self, client: bytes, frame: bytes) -> None:
        """A clerk's frame has arrived."""


class ClientNetwork:
    """Carries frames; the seventh life of clerk 3 is called C3.7."""

    def __init__(self, timeline: Timeline, plan: NodePlan) -> None:
        self.plan = plan
        self.clerks: dict[int, ReceivingClerk] = {}
        self.nodes: dict[int, ReceivingNode] = {}  # that are alive
        self._timeline = timeline
        self._random = timeline.random.random
        self._cuts: list[ClerkLink] = []
        self._last_arrival: dict[tuple[str, int, bool], int] = {}

    def to_node(self, name: str, node: int, frame: bytes) -> None:
        """Send a clerk's frame."""
        self._send(name, node, frame, is_up=True)

    def to_clerk(self, node: int, client: bytes, frame: bytes) -> None:
        """Send a node's answer."""
        self._send(client.decode(), node, frame, is_up=False)

    def cut(self, link: ClerkLink) -> None:
        """Let no frame pass between this clerk and this node."""
        self._cuts.append(link)

    def mend(self, link: ClerkLink) -> None:
        """End one cut of that link."""
        if link in self._cuts:
            self._cuts.remove(link)

    def mend_all(self) -> None:
        """End all cuts."""
        self._cuts.clear()

    def _send(self, name: str, node: int, frame: bytes, *, is_up: bool) -> None:
        swarm, stats, random = self._timeline.swarm, self._timeline.stats, self._random
        stats["frames"] += 1
        cut = bool(self._cuts) and (number_of(name), node) in self._cuts
        if cut or (swarm.loss and random() < swarm.loss):
            stats["lost frames"] += 1
            return
        self._dispatch(name, node, frame, is_up=is_up)
        if self.plan.duplicate and random() < self.plan.duplicate:
            stats["repeated frames"] += 1
            self._dispatch(name, node, frame, is_up=is_up)

    def _dispatch(self, name: str, node: int, frame: bytes, *, is_up: bool) -> None:
        swarm, random, now = self._timeline.swarm, self._random, self._timeline.now
        delay = swarm.delay_units + int(random() * swarm.delay_spread_units)
        if swarm.straggler and random() < swarm.straggler:
            delay *= 10
        link = (name, node, is_up)
        if swarm.in_order:
            arrival = max(now + delay, self._last_arrival.get(link, 0))
            self._last_arrival[link] = arrival
            delay = arrival - now
        self._timeline.after(delay, self._arrive, (*link, frame))

    def _arrive(self, arrived: tuple[str, int, bool, bytes]) -> None:
        name, number, is_up, frame = arrived
        clerk = self.clerks[number_of(name)]
        if not is_up:
            clerk.on_frame(name, number, frame)
            return
        node = self.nodes.get(number)
        if node is not None:
            node.on_client(name.encode(), frame)
        elif self._random() < self.plan.notices:
            clerk.on_absent(name, number)


def number_of(name: str) -> int:
    """The number of the clerk with this name."""
    return int(name[1:].partition(".")[0])
