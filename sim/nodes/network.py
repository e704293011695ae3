"""The networks of a node simulation: one between peers, and one between clerks and nodes."""

from collections.abc import Callable, Iterable
from typing import Any, NamedTuple, Protocol

from ...messages.hello import PeerHello, node_of
from ...messages.peer import PeerMessage, StoreReport
from ..network import Link, Network
from ..timeline import Timeline
from .swarm import NodePlan

ClerkLink = tuple[int, int]
"""A two-way link, as `(clerk, node)`."""


class RegionFault(NamedTuple):
    """A network fault that delays or drops the messages of one Raft group only."""

    region: int
    delay_units: int | None  # None drops the messages
    node: int = 0  # if set, only the messages to this node are affected
    only_reports: bool = False  # only the stores' reports to the controller are affected

    def affects(self, message: PeerMessage) -> bool:
        """Return whether the fault applies to a message."""
        is_selected = not self.only_reports or type(message) is StoreReport
        is_target = self.node in (0, node_of(message.target))
        return message.group == self.region and is_selected and is_target


class PeerNetwork(Network):
    """The simulated network between nodes. It can also delay or drop one region's messages."""

    def __init__(self, timeline: Timeline, receive: Callable[[Any], None]) -> None:
        super().__init__(timeline, receive)
        self._region_faults: list[RegionFault] = []
        self._degraded: dict[Link, int | None] = {}

    def degrade(self, links: Iterable[Link], delay_units: int | None) -> None:
        """Delay all messages on `links` for the rest of the run. None drops them."""
        self._degraded |= dict.fromkeys(links, delay_units)

    def start_region_fault(self, fault: RegionFault) -> None:
        """Delay or drop a region's messages until `end_region_fault` is called."""
        self._timeline.note(0, "region fault starts:", fault)
        self._region_faults.append(fault)

    def end_region_fault(self, fault: RegionFault) -> None:
        """Stop delaying or dropping the messages that `fault` affects."""
        if fault in self._region_faults:  # heal_all() may have ended it
            self._timeline.note(0, "region fault ends:", fault)
            self._region_faults.remove(fault)

    def heal_all(self) -> None:
        """End all partitions and region faults."""
        super().heal_all()
        self._region_faults.clear()

    def _dispatch(self, message: Any) -> None:  # noqa: ANN401 - PeerMessage or PeerHello
        delay_units = self._degraded.get((node_of(message.source), node_of(message.target)), 0)
        if delay_units:
            self._timeline.after(delay_units, self._dispatch_in_region, message)
        elif delay_units is not None:
            self._dispatch_in_region(message)

    def _dispatch_in_region(self, message: Any) -> None:  # noqa: ANN401 - as in _dispatch
        for fault in self._region_faults:
            if isinstance(message, PeerHello) or not fault.affects(message):
                continue
            if fault.delay_units is None:
                self._timeline.stats["messages dropped by region"] += 1
            else:  # delay before dispatching, so that other regions do not queue behind it
                self._timeline.stats["messages delayed by region"] += 1
                self._timeline.after(fault.delay_units, super()._dispatch, message)
            return
        super()._dispatch(message)


class ReceivingClerk(Protocol):
    """The interface through which the simulated network delivers to a client.

    `name` identifies the client process, and changes each time that the client restarts.
    """

    def on_frame(self, name: str, node: int, frame: bytes, /) -> None:
        """Handle a frame from a node."""

    def on_unreachable(self, name: str, node: int, /) -> None:
        """Handle a failed connection to a node."""


class ReceivingNode(Protocol):
    """The interface through which the simulated network delivers client requests to a node."""

    def on_client(self, client: bytes, frame: bytes) -> None:
        """Handle a frame from a client."""


class ClientNetwork:
    """Carries frames between clients and nodes, and delays, drops and duplicates them.

    Clients are addressed by name: C3.7 is the seventh process of client 3. A frame for a crashed
    node is lost, and the client may be notified that the connection failed.
    """

    def __init__(
        self, timeline: Timeline, plan: NodePlan, find_node: Callable[[int], ReceivingNode | None]
    ) -> None:
        self.plan = plan
        self._clerks: dict[int, ReceivingClerk] = {}
        self._find_node = find_node
        self._timeline = timeline
        self._random = timeline.random.random
        self._partitions: list[ClerkLink] = []
        self._last_arrival: dict[tuple[str, int, bool], int] = {}
        self._delay_units: dict[int, int] = {}  # by node
        self._burst_units: dict[int, int] = {}  # by node

    def attach(self, number: int, clerk: ReceivingClerk) -> None:
        """Register `clerk` to receive the frames addressed to the client with ID `number`."""
        self._clerks[number] = clerk

    def to_node(self, name: str, node: int, frame: bytes) -> None:
        """Send a request frame from the client called `name` to a node."""
        self._send(name, node, frame, is_request=True)

    def to_clerk(self, node: int, client: bytes, frame: bytes) -> None:
        """Send a response frame from a node to a client."""
        self._send(client.decode(), node, frame, is_request=False)

    def slow_down(self, nodes: Iterable[int], delay_units: int) -> None:
        """Delay all frames to and from `nodes` for the rest of the run."""
        self._delay_units |= dict.fromkeys(nodes, delay_units)

    def start_bursts(self, node: int, period_units: int) -> None:
        """Release a node's responses only once per period, one to two periods late."""
        self._burst_units[node] = period_units

    def end_bursts(self, node: int) -> None:
        """Undo `start_bursts`."""
        self._burst_units.pop(node, None)

    def partition(self, link: ClerkLink) -> None:
        """Drop all frames between a client and a node."""
        self._partitions.append(link)

    def heal(self, link: ClerkLink) -> None:
        """Undo one `partition`."""
        if link in self._partitions:
            self._partitions.remove(link)

    def heal_all(self) -> None:
        """End all partitions and bursts, and stop dropping and duplicating frames."""
        self._burst_units.clear()
        self._partitions.clear()
        self.plan = self.plan.without_faults()

    def _send(self, name: str, node: int, frame: bytes, *, is_request: bool) -> None:
        swarm, stats, random = self._timeline.swarm, self._timeline.stats, self._random
        stats["frames"] += 1
        is_partitioned = bool(self._partitions) and (_clerk_number(name), node) in self._partitions
        if is_partitioned or (swarm.loss and random() < swarm.loss):
            stats["lost frames"] += 1
            return
        self._dispatch(name, node, frame, is_request=is_request)
        if self.plan.duplicate and random() < self.plan.duplicate:
            stats["duplicated frames"] += 1
            self._dispatch(name, node, frame, is_request=is_request)

    def _dispatch(self, name: str, node: int, frame: bytes, *, is_request: bool) -> None:
        swarm, random, now = self._timeline.swarm, self._random, self._timeline.now
        delay = swarm.delay_units + int(random() * swarm.delay_spread_units)
        if swarm.straggler and random() < swarm.straggler:
            delay *= 10
        delay += self._delay_units.get(node, 0)
        if not is_request and (period := self._burst_units.get(node)):
            delay += 2 * period - now % period
        link = (name, node, is_request)
        if swarm.in_order:
            arrival = max(now + delay, self._last_arrival.get(link, 0))
            self._last_arrival[link] = arrival
            delay = arrival - now
        self._timeline.after(delay, self._arrive, (*link, frame))

    def _arrive(self, delivery: tuple[str, int, bool, bytes]) -> None:
        name, number, is_request, frame = delivery
        clerk = self._clerks[_clerk_number(name)]
        if not is_request:
            clerk.on_frame(name, number, frame)
            return
        node = self._find_node(number)
        if node is not None:
            node.on_client(name.encode(), frame)
        elif self._random() < self.plan.connection_refused:
            clerk.on_unreachable(name, number)


def _clerk_number(name: str) -> int:
    return int(name[1:].partition(".")[0])
