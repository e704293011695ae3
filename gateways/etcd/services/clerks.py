"""Shares Kvorum clients between the calls of a user, and keeps some open for later calls."""

from collections.abc import Callable, Iterator

from ....client import AsyncClerk

ClerkKey = tuple[str, str]
"""A login, and the client address to report to the audit log, or "" for none."""


class ClerkPool:
    """Opens clients on demand. A client is never closed while a call holds it.

    Args:
        connect: Opens a client, given the two parts of its key.
        idle_max: How many clients stay open without a call. The least recently used is closed.
    """

    def __init__(self, connect: Callable[[str, str], AsyncClerk], idle_max: int) -> None:
        self._connect = connect
        self._idle_max = idle_max
        self._clerks: dict[ClerkKey, AsyncClerk] = {}
        self._calls: dict[ClerkKey, int] = {}  # for the clients that are not idle
        self._idle: dict[ClerkKey, None] = {}  # least recently used first

    def __iter__(self) -> Iterator[AsyncClerk]:
        return iter(self._clerks.values())

    def hold(self, key: ClerkKey) -> AsyncClerk:
        """Return a client, which stays open at least until the matching `release`."""
        if key not in self._clerks:
            self._clerks[key] = self._connect(*key)
        self._idle.pop(key, None)
        self._calls[key] = self._calls.get(key, 0) + 1
        return self._clerks[key]

    def release(self, key: ClerkKey) -> None:
        """Record that a call no longer needs its client."""
        self._calls[key] -= 1
        if self._calls[key]:
            return
        del self._calls[key]
        self._idle[key] = None
        if len(self._idle) > self._idle_max:
            oldest = next(iter(self._idle))
            del self._idle[oldest]
            self._clerks.pop(oldest).close()
