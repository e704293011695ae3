"""Makes scans give way to a node's other requests (decision 0105).

A node sends nothing until its turn is over, so each request waits for the scans of one or more
turns. Short turns keep that wait short, but slow the scans. They are therefore short only just
after another request.
"""

from ..timers import Timers

GIVE_WAY_MS = 100
"""For how long turns stay short after a request that is not a scan."""

SHORT_TURN_DIVISOR = 10


class ScanPace:
    """Decides how much each region of a node may scan in one turn."""

    def __init__(self, timers: Timers, slice_steps: int) -> None:
        self._timers = timers
        self._slice_steps = slice_steps
        self._give_way_until_ms = 0

    @property
    def turn_steps(self) -> int:
        """The work that a region's scans may do in the current turn."""
        if self._timers.now_ms < self._give_way_until_ms:
            return max(1, self._slice_steps // SHORT_TURN_DIVISOR)
        return self._slice_steps

    def on_other_request(self) -> None:
        """Note that the node has served a read that is not a scan, or applied a client's write."""
        self._give_way_until_ms = self._timers.now_ms + GIVE_WAY_MS
