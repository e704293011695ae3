"""Schedules background checks of a node's on-disk key-value data for corruption."""

from collections.abc import Callable, Mapping
from typing import NamedTuple, Protocol

from ..messages.client import CounterList
from .mvcc.keyspaces import Verifier

STEP_BYTES = 131_072
"""One verification step checks about this many bytes, which takes a millisecond or two."""

BYTES_PER_INTERVAL = 4 * 10**9
"""A node with more data than this pauses for proportionally longer between two passes."""


class Verifiable(Protocol):
    """The interface through which `Verification` checks a stored state."""

    def new_verifier(self) -> Verifier:
        """Start checking all stored rows for damage."""

    def verify(self, verifier: Verifier, size: int, /) -> None:
        """Check about `size` more bytes of stored rows, continuing where `verifier` stopped.

        Raises `CorruptRecord` if a row is damaged.
        """


class _Pass(NamedTuple):
    verifier: Verifier
    starts_at: float


class Verification:
    """Verifies each region's state at startup, after a snapshot install, and periodically.

    Args:
        states: The state store of each region, by region ID.
        interval_s: The time between the end of one pass and the start of the next, on a small node.
        clock: Returns monotonic time in seconds.
        log_event: Records an event, given its name, level and fields.
    """

    def __init__(
        self,
        states: Mapping[int, Verifiable],
        interval_s: float,
        clock: Callable[[], float],
        log_event: Callable[..., None],
    ) -> None:
        self._states = states
        self._interval_s = interval_s
        self._clock = clock
        self._log_event = log_event
        self._passes: dict[int, _Pass] = {}  # the current or next one, by region
        self._sizes: dict[int, int] = {}  # the bytes that each region's last pass has checked
        self._completed = self._checked_bytes = 0
        for region in states:
            self.restart(region)

    @property
    def has_work(self) -> bool:
        """Whether a verification of some region's state is due or in progress."""
        return self.due_region() is not None

    def counters(self) -> CounterList:
        """Return the counts of completed passes and verified bytes. Any thread may call this."""
        return ("verifications", self._completed), ("verified_bytes", self._checked_bytes)

    def restart(self, region: int, *, is_new: bool = False) -> None:
        """Restart the background check of a region's stored data from the beginning.

        Set `is_new` if the data was just written or checked. The check then starts after the usual
        interval, instead of immediately.
        """
        intervals = max(1, sum(self._sizes.values()) / BYTES_PER_INTERVAL)
        delay_s = intervals * self._interval_s if is_new else 0.0
        self._passes.pop(region, None)  # it goes last, so that every region gets its turn
        self._passes[region] = _Pass(self._states[region].new_verifier(), self._clock() + delay_s)

    def forget(self, region: int) -> None:
        """Stop checking a region's stored data for damage, because the data is being deleted."""
        self._passes.pop(region, None)
        self._sizes.pop(region, None)

    def step(self) -> None:
        """Check the next few stored rows for damage, if a verification is due.

        Raises:
            CorruptRecord: Rows are missing, extra or altered.
        """
        region = self.due_region()
        if region is None:
            return
        verifier, starts_at = self._passes[region]
        checked_before = verifier.checked_bytes
        if not checked_before:
            starts_at = self._clock()
            self._passes[region] = _Pass(verifier, starts_at)
        self._states[region].verify(verifier, STEP_BYTES)
        self._checked_bytes += verifier.checked_bytes - checked_before
        if verifier.is_done:
            self._completed += 1
            self._sizes[region] = verifier.checked_bytes
            verify_ms = round((self._clock() - starts_at) * 1000)
            self._log_event(
                "state_verified", bytes=verifier.checked_bytes, verify_ms=verify_ms, region=region
            )
            self.restart(region, is_new=True)

    def due_region(self) -> int | None:
        """Return the region that the next `step` checks, or None if no verification is due."""
        now = self._clock()
        return next((key for key, each in self._passes.items() if each.starts_at <= now), None)
