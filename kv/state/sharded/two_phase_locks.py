"""The locks of transactions across regions, and the penalties for those that delay others.

A client could block a key forever by locking it again before its last lock has ended. A lock that
has kept another account waiting is therefore *overdue*, which has two consequences:

- Its account *yields*: it cannot lock the keys for which another account or an expiry is queued.
- If the lock only reads the disputed keys, or is a barrier, its account is also *banned* for a
  multiple of the lock's age. It can then take no barrier, and lock only keys that it may write.

Penalties are not part of the replicated state. The leader enforces them before a `Prepare` enters
the log (two_phase_checks.py). Applying an entry may note a penalty, but must never depend on one.
"""

from typing import NamedTuple

from ....messages.client import Operation
from ...commands.footprint import Footprint
from ...commands.two_phase import REVOCABLE

OVERDUE_MS = 50
"""The age from which a lock can be overdue."""

OVERDUE_REFUSALS = 5
"""A lock is overdue only once another account's request has also been refused this often.

Each refusal takes a log entry, so locks get more time in a slow cluster.
"""

YIELD_MS = 500
"""For how long an account yields after its overdue lock has last made a request wait.

That is enough for the request to be repeated. Yielding for as long as a ban lasts would keep an
application off a busy shared key for ten seconds, only because one of its processes has died.
"""

BAN_FACTOR = 2
"""A ban lasts for this multiple of the lock's age, which leaves most of the time to others."""

ABANDONED_BAN_FACTOR = 4
"""The multiple for a lock that the regions had to abort while its account was banned."""


class Lock(NamedTuple):
    """The keys that one region has locked for a transaction, and what it writes on a commit."""

    footprint: Footprint
    account: bytes
    size: int
    since_ms: int
    decider: int
    epoch: int
    writes: Operation  # a transaction without compares

    @property
    def is_revocable(self) -> bool:
        """Whether its user can write nothing, so that the lock may end without its decider."""
        return self.epoch == REVOCABLE

    def age_ms(self, now_ms: int) -> int:
        """Return for how long the lock has been held."""
        return now_ms - self.since_ms

    def is_overdue(self, refusals: int, now_ms: int) -> bool:
        """Return whether it has delayed a request for too long, given that request's refusals."""
        return refusals >= OVERDUE_REFUSALS and self.age_ms(now_ms) >= OVERDUE_MS

    def writes_keys_needed_by(self, request: Footprint) -> bool:
        """Return whether its writes alone would make a request wait. A barrier writes nothing."""
        return request.conflicts_with(Footprint(reads=(), writes=self.footprint.writes))


class Penalties:
    """The accounts of one region that must yield or are banned, and until when.

    Every replica notes them as it applies the log, so that a new leader knows them too. A replica
    forgets them when it restarts or installs a snapshot.
    """

    def __init__(self) -> None:
        self._yield_until_ms: dict[bytes, int] = {}
        self._ban_until_ms: dict[bytes, int] = {}

    def must_yield(self, account: bytes, now_ms: int) -> bool:
        """Return whether an account may not lock the keys for which others are queued."""
        return now_ms < self._yield_until_ms.get(account, 0)

    def is_banned(self, account: bytes, now_ms: int) -> bool:
        """Return whether an account may neither take a barrier nor lock keys it cannot write."""
        return now_ms < self._ban_until_ms.get(account, 0)

    def on_overdue(self, lock: Lock, victim: bytes, request: Footprint, now_ms: int) -> None:
        """Penalize an overdue lock's account, because a request of `victim` has been refused."""
        if lock.account == victim:
            return
        self._yield_until_ms[lock.account] = now_ms + YIELD_MS
        if not lock.writes_keys_needed_by(request):
            self._ban(lock.account, now_ms + BAN_FACTOR * lock.age_ms(now_ms))

    def on_abandoned(self, lock: Lock, now_ms: int) -> None:
        """Extend an account's ban, if it has one, because the regions had to abort its lock."""
        if self.is_banned(lock.account, now_ms):
            self._ban(lock.account, now_ms + ABANDONED_BAN_FACTOR * lock.age_ms(now_ms))

    def expire(self, now_ms: int) -> None:
        """Forget the penalties that have ended."""
        self._yield_until_ms = _without_ended(self._yield_until_ms, now_ms)
        self._ban_until_ms = _without_ended(self._ban_until_ms, now_ms)

    def _ban(self, account: bytes, until_ms: int) -> None:
        self._ban_until_ms[account] = max(until_ms, self._ban_until_ms.get(account, 0))


def _without_ended(penalties: dict[bytes, int], now_ms: int) -> dict[bytes, int]:
    return {account: until_ms for account, until_ms in penalties.items() if until_ms > now_ms}
