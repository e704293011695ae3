"""A simulated network that delays, drops, duplicates and reorders messages."""

from collections.abc import Callable, Iterable
from typing import Any

from ..messages.codec import TAGS, decode, encode
from ..messages.hello import node_of
from ..messages.peer import InstallSnapshot, PeerMessage
from .timeline import Timeline

Link = tuple[int, int]
"""A one-way link, as `(source, target)`."""


def _link(message: PeerMessage) -> Link:
    """Return the node numbers of a message's sender and receiver.

    Partitions use node numbers, because a node's Raft server ID changes when its disk is wiped.
    """
    return node_of(message.source), node_of(message.target)


class Network:
    """Carries messages between servers."""

    def __init__(self, timeline: Timeline, receive: Callable[[Any], None]) -> None:
        self._timeline = timeline
        self._receive = receive
        self._random = timeline.random.random
        self._partitions: list[frozenset[Link]] = []
        self._down_links: frozenset[Link] = frozenset()
        self._last_arrival: dict[Link, int] = {}

    def send(self, messages: Iterable[PeerMessage]) -> None:
        """Send messages, randomly delaying, dropping, duplicating or corrupting some of them."""
        swarm, stats, random = self._timeline.swarm, self._timeline.stats, self._random
        loss, duplicate = swarm.loss, swarm.duplicate
        for message in messages:
            stats["messages"] += 1
            if (self._down_links and _link(message) in self._down_links) or (
                loss and random() < loss
            ):
                stats["lost messages"] += 1
                self._timeline.note(message.source, "lost:", message)
                continue
            if type(message) is InstallSnapshot and random() < swarm.corrupt:
                message = _corrupted(message)  # noqa: PLW2901 - send the corrupted copy
                stats["corrupted chunks"] += 1
            self._dispatch(message)
            if duplicate and random() < duplicate:
                self._dispatch(message)
                stats["duplicated messages"] += 1

    @property
    def down_links(self) -> frozenset[Link]:
        """The links that some partition covers."""
        return self._down_links

    def partition(self, links: Iterable[Link]) -> frozenset[Link]:
        """Start dropping all messages on `links`. Return a handle to pass to `heal`."""
        links = frozenset(links)
        self._partitions.append(links)
        self._down_links |= links
        return links

    def heal(self, links: frozenset[Link]) -> None:
        """Undo one `partition`. Its links stay down if another partition also covers them."""
        if links in self._partitions:  # heal_all() may have ended it
            self._partitions.remove(links)
        self._down_links = frozenset[Link]().union(*self._partitions)

    def heal_all(self) -> None:
        """End all partitions."""
        self._partitions.clear()
        self._down_links = frozenset()

    def _dispatch(self, message: PeerMessage) -> None:
        swarm, random = self._timeline.swarm, self._random
        delay = swarm.delay_units + int(random() * swarm.delay_spread_units)
        if swarm.straggler and random() < swarm.straggler:
            delay *= 10
        if swarm.in_order:
            link = _link(message)
            arrival = max(self._timeline.now + delay, self._last_arrival.get(link, 0))
            self._last_arrival[link] = arrival
            delay = arrival - self._timeline.now
        self._timeline.after(delay, self._arrive, message)

    def _arrive(self, message: PeerMessage) -> None:
        if self._timeline.swarm.codec and type(message) in TAGS:
            frame = encode(message)
            copy = decode(frame)
            assert copy == message, f"codec: {message} became {copy}"
            message = copy
        self._receive(message)


def _corrupted(message: InstallSnapshot) -> InstallSnapshot:
    """Return the chunk with a bit flipped in its last byte."""
    if not message.data:
        return message
    return message._replace(data=message.data[:-1] + bytes([message.data[-1] ^ 1]))
