"""Limits on the number of connections to a port and on the memory they use."""

import asyncio
import resource
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from typing import Protocol

CONNECTIONS_MAX = 65_536
"""Caps the derived connection limit; containers often allow a million descriptors or more."""

RESERVED_DESCRIPTORS_MIN, RESERVED_DESCRIPTORS_MAX = 96, 2_048
"""Bounds on the quarter of all descriptors that is kept for the gateway's own sockets and files."""

BUFFERED_BYTES_MAX = 268_435_456
"""The budget for unprocessed requests and unsent responses, over all connections of a port."""

DropReporter = Callable[[str, Mapping[str, int]], None]
"""Receives an event name and its running total whenever a limit closes a connection."""


def connection_limit() -> int:
    """Return how many client connections fit in the process's soft file descriptor limit."""
    descriptors, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    if descriptors == resource.RLIM_INFINITY:
        return CONNECTIONS_MAX
    reserved = min(max(descriptors // 4, RESERVED_DESCRIPTORS_MIN), RESERVED_DESCRIPTORS_MAX)
    return max(1, min(descriptors - reserved, CONNECTIONS_MAX))


class TrackedConnection(Protocol):
    """What `ConnectionTracker` needs from a connection."""

    @property
    def idle_since(self) -> float | None:
        """The event loop time when the connection became idle, or None during a request."""

    def shutdown(self) -> None:
        """Start closing the connection, gracefully if the protocol allows it."""

    def abort(self) -> None:
        """Close the connection immediately, discarding unsent data."""


class ConnectionTracker:
    """Tracks the open connections of one port and enforces its limits.

    Attributes:
        dropped: How many connections the limits have closed, by event name.
        is_empty: Set while no connection is open.
    """

    def __init__(
        self,
        connections_max: int,
        buffered_bytes_max: int = BUFFERED_BYTES_MAX,
        report: DropReporter | None = None,
    ) -> None:
        self._connections_max, self._buffered_bytes_max = connections_max, buffered_bytes_max
        self._report = report
        self._buffered: dict[TrackedConnection, int] = {}
        self._buffered_total = 0
        self.dropped = Counter[str]()
        self.is_empty = asyncio.Event()
        self.is_empty.set()

    def __iter__(self) -> Iterator[TrackedConnection]:
        return iter(tuple(self._buffered))

    def admit(self, connection: TrackedConnection) -> bool:
        """Track a new connection, evicting the longest-idle one if the port is full.

        Returns:
            False if the port is full and no connection is idle. The new one is then aborted.
        """
        if len(self._buffered) >= self._connections_max:
            idle = {other: since for other in self if (since := other.idle_since) is not None}
            if not idle:
                self._drop(connection, "connections_refused_at_limit")
                return False
            self._drop(min(idle, key=idle.__getitem__), "idle_connections_evicted")
        self._buffered[connection] = 0
        self.is_empty.clear()
        return True

    def remove(self, connection: TrackedConnection) -> None:
        """Stop tracking a connection. Does nothing if it is not tracked."""
        self._buffered_total -= self._buffered.pop(connection, 0)
        if not self._buffered:
            self.is_empty.set()

    def set_buffered(self, connection: TrackedConnection, size: int) -> None:
        """Record how many bytes a connection has buffered, and enforce the memory limit.

        If the total for all connections exceeds the limit, the connection with the largest buffer
        is aborted.
        """
        if connection not in self._buffered:
            return
        self._buffered_total += size - self._buffered[connection]
        self._buffered[connection] = size
        if self._buffered_total > self._buffered_bytes_max:
            largest = max(self._buffered, key=self._buffered.__getitem__)
            self._drop(largest, "connections_closed_over_memory_budget")

    def _drop(self, connection: TrackedConnection, event: str) -> None:
        # asyncio reports the close on a later turn; until then it must not be picked again.
        self.remove(connection)
        connection.abort()
        self.dropped[event] += 1
        if self._report is not None:
            self._report(event, {"total": self.dropped[event]})
