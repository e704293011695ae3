"""Detects when clients compete for a region, so that one cannot starve the others with reads."""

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
    """A short pause in serving one busy client's queued requests, so that others get a turn.

    Attributes:
        is_active: Whether the busy client's requests are paused now.
        is_pending: Whether a pause is requested or active. If so, `update` must be called.
    """

    def __init__(self) -> None:
        self.is_active = self.is_pending = self._is_requested = False
        self._until_ms = 0

    def request(self) -> None:
        """Ask to pause the requests of a client that is starving the other clients.

        The pause starts in the next event loop iteration. This does nothing if one is already
        active.
        """
        self._is_requested, self.is_pending = not self.is_active, True

    def update(self, now_ms: int, worked_ms: int) -> None:
        """Start the pause if one was requested, or end it if it has expired.

        The pause holds back a client that is flooding the node with reads or watches. It lasts a
        multiple of `worked_ms`, the duration of the last event loop iteration.
        """
        if self._is_requested:
            self._until_ms = now_ms + min(COOLDOWN_MS_MAX, COOLDOWN_FACTOR * worked_ms)
        self._is_requested = False
        self.is_active = self.is_pending = now_ms < self._until_ms


class Contention:
    """Keeps latency low for other clients while one client floods the node with reads.

    When a client's reads or watches fill a whole event loop iteration and another client is active,
    the busy client's queued requests are paused briefly. A client is a user if authentication is
    enabled, and otherwise a connection.

    Attributes:
        is_shared: Whether more than one client has sent a request recently.
        reads: Tracks whether the busy client's queued reads are paused.
        watches: Tracks whether the busy client's watches are paused.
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
        """Whether requests from different clients have recently been interleaved.

        Watch requests are not counted.
        """
        return self._now_ms - self._alternations_ms[0] < SHARED_MS

    def on_request(self, account: bytes, *, is_watch: bool = False) -> None:
        """Record which client sent a request, to detect when several compete for the region.

        `account` identifies the user or, without authentication, the connection. `is_watch` marks a
        watch's long poll, which does not count toward `is_contended`.
        """
        if account != self._last_account:
            if self._last_account:
                self._shared_until_ms = self._now_ms + SHARED_MS
            self._last_account = account
        if account != self._last_caller and not is_watch:
            self._last_caller = account
            self._alternations_ms.append(self._now_ms)

    def start_turn(self, now_ms: int, *, has_reads: bool = True) -> None:
        """Update the contention state. Call this at the start of each event loop iteration.

        This rechecks whether several clients are active. If `has_reads` is True, it also starts or
        ends the short pauses in serving a client that floods the node with reads or watches.
        """
        self.is_shared = now_ms < self._shared_until_ms
        worked_ms, self._now_ms = now_ms - self._now_ms if self.is_shared else 0, now_ms
        if has_reads and (self.reads.is_pending or self.watches.is_pending):
            self.reads.update(now_ms, worked_ms)
            self.watches.update(now_ms, worked_ms)
