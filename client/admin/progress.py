"""Decides how long to wait for work whose duration is unknown, such as the copy of a region."""

from collections.abc import Hashable, Iterable

from ...platforms.clocks import monotonic


class ProgressWait:
    """A wait that lasts for as long as some work advances.

    The work advances when it reaches a *milestone*, such as a log index or a percentage, that it
    has not reached before. A copy that keeps starting over therefore does not advance.

    Args:
        timeout: If given, the wait lasts for this many seconds instead, whatever the progress.
    """

    def __init__(self, timeout: float | None = None) -> None:
        self._timeout = timeout
        self._started_at = self._advanced_at = monotonic()
        self._reached: set[Hashable] = set()

    def record(self, milestones: Iterable[Hashable]) -> None:
        """Note the milestones at which the work is now."""
        if new := set(milestones) - self._reached:
            self._reached |= new
            self._advanced_at = monotonic()

    def is_over(self, stall_s: float) -> bool:
        """Return whether the timeout has passed or, without one, `stall_s` without progress."""
        if self._timeout is not None:
            return monotonic() - self._started_at >= self._timeout
        return monotonic() - self._advanced_at >= stall_s
