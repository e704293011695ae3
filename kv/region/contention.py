"""Detects when several clients use a region, so that a busy one can be slowed for the others."""

from collections import deque

SHARED_MS = 1_000
"""Clients count as competing for this long after requests from two different clients."""

ALTERNATIONS_MIN = 6
"""A region is contended if the requesting client changed this many times within SHARED_MS.

Three requests per second reach this number. A health check or a metrics scraper does not.
"""

COOLDOWN_FACTOR, COOLDOWN_MS_MAX = 2, 50
"""The length of the pause in serving a busy client.

The pause lasts COOLDOWN_FACTOR times as long as the event loop iteration that triggered it, and at
most COOLDOWN_MS_MAX.
"""


class Cooldown:
    """A short pause in serving a busy client's queued requests.

    Attributes:
        is_active: Whether those requests must wait in the current event loop iteration.
        is_pending: Whether a pause is requested or active, so that `update` has work to do.
    """

    def __init__(self) -> None:
        self.is_active = self.is_pending = self._is_requested = False
        self._until_ms = 0

    def request(self) -> None:
        """Ask to pause a busy client's requests, starting in the next event loop iteration.

        This does nothing if a pause is already active.
        """
        self._is_requested, self.is_pending = not self.is_active, True

    def update(self, now_ms: int, worked_ms: int) -> None:
        """Start a requested pause of a busy client's requests, or end a pause that has run out.

        The pause lasts a multiple of `worked_ms`, the duration of the last event loop iteration.
        """
        if self._is_requested:
            self._until_ms = now_ms + min(COOLDOWN_MS_MAX, COOLDOWN_FACTOR * worked_ms)
        self._is_requested = False
        self.is_active = self.is_pending = now_ms < self._until_ms


class Contention:
    """Keeps latency low for other clients while one client sends as many reads as it can.

    When a client's reads or watches fill a whole event loop iteration and another client is active,
    the busy client's queued requests are paused briefly. A client is a user if authentication is
    enabled, and otherwise a connection.

    Attributes:
        is_shared: Whether more than one client has sent a request recently.
        reads: The pause for postponed reads.
        watches: The pause for the busy client's watches.
    """

    def __init__(self) -> None:
        self.is_shared = False
        self.reads, self.watches = Cooldown(), Cooldown()
        self._last_account = b""
        self._now_ms = self._shared_until_ms = 0
        self._last_caller = b""  # of the last request other than a watch's long poll
        self._alternations_ms = deque([-SHARED_MS] * ALTERNATIONS_MIN, ALTERNATIONS_MIN)

    @property
    def is_contended(self) -> bool:
        """Whether at least two clients send requests frequently, not counting their watches."""
        return self._now_ms - self._alternations_ms[0] < SHARED_MS

    def on_request(self, account: bytes, *, is_watch: bool = False) -> None:
        """Record a request from the client whose ID is `account`."""
        if account != self._last_account:
            if self._last_account:
                self._shared_until_ms = self._now_ms + SHARED_MS
            self._last_account = account
        if account != self._last_caller and not is_watch:
            self._last_caller = account
            self._alternations_ms.append(self._now_ms)

    def start_turn(self, now_ms: int, *, has_reads: bool = True) -> None:
        """Update whether several clients are active, and start or end a busy client's pauses.

        Call this at the start of each event loop iteration. The pauses apply to reads and watches,
        so they are left unchanged if `has_reads` is False.
        """
        self.is_shared = now_ms < self._shared_until_ms
        worked_ms, self._now_ms = now_ms - self._now_ms if self.is_shared else 0, now_ms
        if has_reads and (self.reads.is_pending or self.watches.is_pending):
            self.reads.update(now_ms, worked_ms)
            self.watches.update(now_ms, worked_ms)
