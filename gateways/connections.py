"""Limits on the number of connections to a port and on the memory they use."""

import asyncio
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from typing import Protocol

from ..platforms.descriptors import descriptor_limit

CONNECTIONS_MAX = 65_536
"""The upper bound on a port's connections, however high the file descriptor limit is."""

RESERVED_DESCRIPTORS_MIN, RESERVED_DESCRIPTORS_MAX = 96, 2_048
"""The gateway reserves a quarter of its file descriptors for its own use, within these bounds."""

BUFFERED_BYTES_MAX = 268_435_456
"""The memory budget for open calls and unsent responses on all connections of a port."""

OVERRUN_FACTOR = 1.5
"""Once a port has this many times its memory budget in use, connections get no time to drain."""

DRAIN_S = 1.0
"""How long connections get to drain their buffers once a port has exceeded its memory budget."""

REFUSED = "connections_refused_at_limit"
EVICTED = "idle_connections_evicted"
OVER_BUDGET = "connections_closed_over_memory_budget"
MALFORMED = "connections_closed_for_malformed_requests"

DropReporter = Callable[[str, Mapping[str, int]], None]
"""Called with a log event's name and its running total whenever a limit closes a connection."""


def connection_limit() -> int:
    """Return how many client connections fit in the process's soft file descriptor limit."""
    descriptors = descriptor_limit()
    reserved = min(max(descriptors // 4, RESERVED_DESCRIPTORS_MIN), RESERVED_DESCRIPTORS_MAX)
    return max(1, min(descriptors - reserved, CONNECTIONS_MAX))


class TrackedConnection(Protocol):
    """The interface that a connection must implement to be managed by `ConnectionTracker`."""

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
        connections_max: The connection limit.
        buffered_bytes_max: The memory budget.
        buffered_bytes: The total size of the buffers of all connections.
        dropped: How many connections the tracker has closed, counted separately for each reason.
        is_empty: Set while no connection is open.
    """

    def __init__(
        self,
        connections_max: int,
        buffered_bytes_max: int = BUFFERED_BYTES_MAX,
        report: DropReporter | None = None,
    ) -> None:
        self.connections_max, self.buffered_bytes_max = connections_max, buffered_bytes_max
        self._report = report
        self._buffered: dict[TrackedConnection, int] = {}
        # While a drain period runs, maps each connection to the bytes that it has yet to release.
        self._undrained: dict[TrackedConnection, int] | None = None
        self.buffered_bytes = 0
        self.dropped = Counter[str]()
        self.is_empty = asyncio.Event()
        self.is_empty.set()

    def __iter__(self) -> Iterator[TrackedConnection]:
        return iter(tuple(self._buffered))

    def admit(self, connection: TrackedConnection) -> bool:
        """Track a new connection, evicting the longest-idle one if the port is full.

        Returns:
            False if the port is full and no connection is idle. `connection` is then aborted.
        """
        if len(self._buffered) >= self.connections_max:
            idle = {other: since for other in self if (since := other.idle_since) is not None}
            if not idle:
                self._drop(connection, REFUSED)
                return False
            self._drop(min(idle, key=idle.__getitem__), EVICTED)
        self._buffered[connection] = 0
        self.is_empty.clear()
        return True

    def remove(self, connection: TrackedConnection) -> None:
        """Stop tracking a connection. Does nothing if it is not tracked."""
        self.buffered_bytes -= self._buffered.pop(connection, 0)
        if not self._buffered:
            self.is_empty.set()

    def set_buffered(self, connection: TrackedConnection, size: int) -> None:
        """Record how many bytes a connection has buffered, and enforce the memory budget.

        A connection that exceeds the whole budget on its own is aborted at once. If several
        connections exceed it together, they first get `DRAIN_S` seconds to drain their buffers.
        Clients can fill gigabytes in that time, so beyond `OVERRUN_FACTOR` the largest is aborted.
        """
        if connection not in self._buffered:
            return
        growth = size - self._buffered[connection]
        self.buffered_bytes += growth
        self._buffered[connection] = size
        if growth < 0 and self._undrained and connection in self._undrained:
            self._undrained[connection] += growth
        if size > self.buffered_bytes_max:
            self._drop(connection, OVER_BUDGET)
        while self.buffered_bytes > OVERRUN_FACTOR * self.buffered_bytes_max:
            self._drop(max(self._buffered, key=self._buffered.__getitem__), OVER_BUDGET)
        # Wait instead of aborting the largest: a healthy client that is reading one large response
        # may hold more than each of a thousand stalled clients.
        self._start_drain_period_if_over_budget()

    def count_drop(self, event: str) -> None:
        """Count and log a connection that was closed for exceeding a limit.

        `event` names the reason, and is used as the name of the log event.
        """
        self.dropped[event] += 1
        if self._report is not None:
            self._report(event, {"total": self.dropped[event]})

    def _start_drain_period_if_over_budget(self) -> None:
        if self._undrained is None and self.buffered_bytes > self.buffered_bytes_max:
            self._undrained = self._buffered.copy()
            loop = asyncio.get_running_loop()
            loop.call_later(DRAIN_S, self._end_drain_period, self._buffered.copy())

    def _end_drain_period(self, initial: Mapping[TrackedConnection, int]) -> None:
        """Abort the slowest connections if buffers still exceed the memory budget after `DRAIN_S`.

        `initial` maps each connection to its buffer size `DRAIN_S` seconds ago.
        """
        assert self._undrained is not None
        # Data that was buffered during the drain period does not count.
        undrained = {
            connection: size
            for connection, size in self._undrained.items()
            if size > 0 and connection in self._buffered
        }
        self._undrained = None
        excess = sum(undrained.values()) - self.buffered_bytes_max
        slowest_first = sorted(
            undrained,
            key=lambda connection: (
                undrained[connection] / initial[connection],
                initial[connection],
            ),
            reverse=True,
        )
        for connection in slowest_first:
            # Spare a connection that holds no more than an equal share of the budget.
            if excess > 0 and undrained[connection] > self.buffered_bytes_max / len(undrained):
                excess -= undrained[connection]
                self._drop(connection, OVER_BUDGET)
        self._start_drain_period_if_over_budget()

    def _drop(self, connection: TrackedConnection, event: str) -> None:
        # asyncio reports the close later. Until then, the connection must not be chosen again.
        self.remove(connection)
        connection.abort()
        self.count_drop(event)
