"""Keeps one busy or misbehaving connection from delaying the others on a port."""

import asyncio
import math
from collections.abc import Callable, Hashable
from time import monotonic, perf_counter

from ....kv.fair_queue import FairQueue

TURN_S = 0.002
"""How long queued work may run before the event loop polls its sockets again."""

RUNNING_MAX = 128
"""The most unary calls that a connection runs at once while others are making calls too.

A user's calls share one Kvorum client, in whose queues the nodes cannot tell connections apart.
"""

BYTES_PER_CALL = 8_192
"""Toward `RUNNING_MAX`, a call counts as one extra call per this many request bytes."""

ALONE_S = 1.0
"""A connection is exempt from `RUNNING_MAX` once it has been the only caller for this long."""

PENALTY_S = 0.25
"""How long a connection is paused after a malformed message."""

MALFORMED_MAX, MALFORMED_RESET_S = 8, 10.0
"""A connection is closed after MALFORMED_MAX malformed messages. The count resets after
MALFORMED_RESET_S without one."""


class FairShare:
    """Shares the gateway between the connections of a port."""

    def __init__(self) -> None:
        self._queue = FairQueue[Callable[[], None]]()
        self._turn: asyncio.Handle | None = None
        self._caller = 0  # the `id` of the connection that made the last call
        self._caller_since = -math.inf

    def add(self, connection: Hashable, work: Callable[[], None]) -> None:
        """Run `work` in its turn. Connections with queued work get equal shares of time."""
        self._queue.add(connection, work)
        self._turn = self._turn or asyncio.get_running_loop().call_soon(self._serve)

    def on_call(self, connection: object) -> float:
        """Record that a connection is making calls, and return how many it may run at once."""
        if id(connection) != self._caller:
            self._caller, self._caller_since = id(connection), monotonic()
        return RUNNING_MAX if monotonic() - self._caller_since < ALONE_S else math.inf

    def _serve(self) -> None:
        self._queue.serve(TURN_S, _timed)
        self._turn = asyncio.get_running_loop().call_soon(self._serve) if self._queue.size else None


class MalformedCount:
    """Counts the recent malformed messages of one connection."""

    def __init__(self) -> None:
        self._count, self._last_at = 0, -math.inf

    def add(self) -> bool:
        """Record a malformed message, and return whether the connection must be closed."""
        now = monotonic()
        self._count = 1 if now - self._last_at > MALFORMED_RESET_S else self._count + 1
        self._last_at = now
        return self._count >= MALFORMED_MAX


def _timed(work: Callable[[], None]) -> float:
    started = perf_counter()
    work()
    return perf_counter() - started
