"""The leases that a program holds, and when to renew them; time in seconds is handed in."""

from collections.abc import Collection, Sequence

from .outcomes import NEVER

RENEWALS = 3
"""So many times in its time to live a lease is renewed, so two of them may fail."""

TOGETHER_MAX = 1_000
"""Leases that are renewed in one call."""


class KeptLease:
    """One lease. Wherever the number of a lease is wanted, this will do."""

    def __init__(self, number: int, ttl: float, asked_at: float) -> None:
        """It was asked for at that time, so it lasts until `ttl` later at least."""
        self.number = number
        self.ttl = ttl
        self.has_ended = False
        self.renew_at = NEVER
        self.on_renewed(asked_at)

    def __index__(self) -> int:
        return self.number

    def on_renewed(self, asked_at: float) -> None:
        """The cluster has given it its full time again, after that moment."""
        self.sure_until = asked_at + self.ttl
        self.renew_at = asked_at + self.ttl / RENEWALS

    def is_lost_at(self, now: float) -> bool:
        """Whether it has ended, or may have: nobody has renewed it for as long as it lasts."""
        return self.has_ended or now >= self.sure_until


class KeptLeases:
    """Those of one clerk."""

    def __init__(self) -> None:
        self.all: dict[int, KeptLease] = {}

    @property
    def next_at(self) -> float:
        """When the first of them is to be renewed."""
        return min((lease.renew_at for lease in self.all.values()), default=NEVER)

    def due(self, now: float) -> tuple[list[KeptLease], float]:
        """What to renew together, and how many seconds that may take."""
        found = [lease for lease in self.all.values() if lease.renew_at <= now][:TOGETHER_MAX]
        return found, min((lease.ttl for lease in found), default=0.0) / RENEWALS

    def on_renewed(
        self, leases: Collection[KeptLease], are_alive: Sequence[bool], asked_at: float
    ) -> None:
        """The cluster has answered: those that have ended are not kept any more."""
        for lease, is_alive in zip(leases, are_alive, strict=True):
            if is_alive:
                lease.on_renewed(asked_at)
            else:
                lease.has_ended = True
                self.all.pop(lease.number, None)

    def on_failed(self, leases: Collection[KeptLease], now: float) -> None:
        """Nobody has answered: try again soon, as long as they may be alive."""
        for lease in leases:
            lease.renew_at = now + lease.ttl / 10
            if lease.is_lost_at(now):
                self.all.pop(lease.number, None)
