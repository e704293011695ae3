"""Slows a region's writers, so that a copy of its keys can catch up with them.

Any replica may ask the leader for a limit, and the lowest one applies. A limit ends unless it is
repeated, so a replica that fails cannot leave its region slow. Writes are delayed, never refused.

Limits are in *cost* per second. A write costs its bytes plus `OPERATION_COST`.
"""

from typing import NamedTuple

REPEAT_MS, LIMIT_MS = 200, 2_000
"""How often a replica repeats its limit, and how long the leader obeys it."""

WAIT_MS_MAX, BATCH_COST_MIN = 300, 32_768
"""Whatever the limit, a batch of this cost is proposed this often, so that writes never stop."""

BURST_MS = 100
"""Idle writers save up the allowance of at most this long."""


class _Limit(NamedTuple):
    cost_per_s: int
    until_ms: int


class Throttle:
    """A token bucket for the writes that a leader proposes.

    Attributes:
        is_active: Whether a limit was in force at the last call.
    """

    def __init__(self) -> None:
        self.is_active = False
        self._limits: dict[int, _Limit] = {}  # by the replica that asked for it
        self._credit = 0  # negative after a batch that cost more than was left
        self._refilled_ms = 0
        self._proposed_ms = 0

    @property
    def batch_cost(self) -> int:
        """What the next batch may cost. Its last request may exceed that."""
        return max(self._credit, BATCH_COST_MIN)

    def limit(self, peer: int, cost_per_s: int, now_ms: int) -> None:
        """Set or renew the limit that `peer` asks for."""
        if not self.is_active:
            self.is_active = True
            self._credit = 0
            self._refilled_ms = now_ms
        self._limits[peer] = _Limit(max(1, cost_per_s), now_ms + LIMIT_MS)

    def wait_ms(self, now_ms: int) -> int:
        """Return how long the next batch has to wait, or 0 if it may be proposed now."""
        self._limits = {peer: each for peer, each in self._limits.items() if each.until_ms > now_ms}
        if not self._limits:
            self.is_active = False
            return 0
        cost_per_s = min(each.cost_per_s for each in self._limits.values())
        earned = cost_per_s * (now_ms - self._refilled_ms) // 1000
        self._credit = min(self._credit + earned, cost_per_s * BURST_MS // 1000)
        self._refilled_ms = now_ms
        until_forced_ms = max(0, self._proposed_ms + WAIT_MS_MAX - now_ms)
        # The next batch goes then in any case, so a debt that takes longer to repay would pile up.
        self._credit = max(self._credit, -cost_per_s * until_forced_ms // 1000)
        until_repaid_ms = -self._credit * 1000 // cost_per_s
        return max(0, min(until_repaid_ms, until_forced_ms))

    def on_proposed(self, cost: int, now_ms: int) -> None:
        """Charge for a batch."""
        self._credit -= cost
        self._proposed_ms = now_ms

    def on_applied(self, entry_bytes: int, stored_bytes: int) -> None:
        """Charge for what an entry has stored beyond its size, as an append to a value does."""
        self._credit -= max(0, stored_bytes - entry_bytes)
