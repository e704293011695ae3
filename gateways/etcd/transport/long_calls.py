"""Limits the memory of *long calls*: streams, and calls that wait for a lock or an election.

They keep their memory although their clients are healthy. If they could fill a port's memory
budget, the port would close those clients' connections.
"""

from collections import Counter

from ..calls import Method, StreamMethod

LONG_CALLS_SHARE = 0.9
"""How much of the memory budget all long calls may use. The rest is left for ordinary requests."""

METHOD_SHARE = 0.8
"""The same for one method, so that too many watches cannot prevent the renewal of leases."""


def is_long(method: Method) -> bool:
    """Return whether a method's calls may stay open indefinitely."""
    return isinstance(method, StreamMethod) or method.may_block


class LongCalls:
    """Counts the memory of the long calls on all gRPC connections of a port."""

    def __init__(self, budget_bytes: int) -> None:
        self._budget_bytes = budget_bytes
        self._bytes_by_path = Counter[str]()

    def has_room(self, method: Method) -> bool:
        """Return whether another call of a method may start."""
        return (
            self._bytes_by_path[method.path] < METHOD_SHARE * self._budget_bytes
            and self._bytes_by_path.total() < LONG_CALLS_SHARE * self._budget_bytes
        )

    def charge(self, method: Method, growth: int) -> None:
        """Record that a call's memory has grown by some bytes, or shrunk if they are negative."""
        self._bytes_by_path[method.path] += growth
