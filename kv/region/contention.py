"""Detects when several clients use a region, so that a busy one can be held back for the others."""

SHARED_MS = 1_000
"""Clients count as competing for this long after requests from two different connections."""

REST_FACTOR, REST_MS_MAX = 2, 50
"""A rest lasts REST_FACTOR times as long as the turn that caused it, up to REST_MS_MAX."""


class Contention:
    """Tracks whether clients compete for a region, and when a busy client's backlog has to wait.

    A request needs several turns of several threads. If each of those turns were filled with
    another client's reads, its latency would rise tenfold. After one client has used up a turn, its
    backlog therefore *rests*, and other clients' requests run on an idle node.

    Attributes:
        is_shared: Whether clients are competing.
        is_resting: Whether backlogs have to wait in this turn.
    """

    def __init__(self) -> None:
        self.is_shared = self.is_resting = False
        self._last_client = b""
        self._now_ms = self._shared_until_ms = self._rest_until_ms = 0
        self._needs_rest = False

    def on_request(self, client: bytes) -> None:
        """Record a request from a connection."""
        if client != self._last_client:
            if self._last_client:
                self._shared_until_ms = self._now_ms + SHARED_MS
            self._last_client = client

    def on_turn_used_up(self) -> None:
        """Record that one client has used up this turn's budget."""
        self._needs_rest = True

    def start_turn(self, now_ms: int) -> None:
        """Update the attributes for a new event loop iteration."""
        self.is_shared = now_ms < self._shared_until_ms
        if self._needs_rest and self.is_shared:
            self._rest_until_ms = now_ms + min(REST_MS_MAX, REST_FACTOR * (now_ms - self._now_ms))
        self._now_ms, self._needs_rest = now_ms, False
        self.is_resting = now_ms < self._rest_until_ms
