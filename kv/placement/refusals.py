"""Notices that a node keeps refusing users in the sharded regions that it leads.

It does that while its copy of the permissions may be outdated. Those regions append no entries, so
raftstore/stalls.py cannot see that their writes are stalled.
"""

from collections.abc import Mapping

from ...messages.health import STALL_S
from ..region.region import Region


class RefusalTimer:
    """Measures for how long a node has led a region and refused its users, without a break."""

    def __init__(self, regions: Mapping[int, Region]) -> None:
        self._regions = regions
        self._since_ms: int | None = None

    def on_turn(self, now_ms: int, *, may_authorize: bool) -> None:
        if may_authorize or not self._led_regions():
            self._since_ms = None
        elif self._since_ms is None:
            self._since_ms = now_ms

    def stalled_regions(self, now_ms: int) -> tuple[int, ...]:
        """Return the regions that the node leads, if it has refused their users for `STALL_S`."""
        if self._since_ms is None or now_ms - self._since_ms < STALL_S * 1000:
            return ()
        return self._led_regions()

    def _led_regions(self) -> tuple[int, ...]:
        replicas = (region.replica for region in self._regions.values())
        led = (each for each in replicas if each.is_sharded and each.is_leader)
        return tuple(each.id for each in led if not each.machine.is_sealed)
