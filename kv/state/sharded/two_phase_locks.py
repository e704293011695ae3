"""The locks of transactions across regions, and the bans that limit how long they delay others.

A client could block a key forever by locking it again as soon as its last lock has ended. So an
account whose lock has kept another account waiting is *banned*: for a multiple of the lock's age,
it cannot lock the disputed keys again. Bans decide the results of logged commands, so changing
these rules needs a new feature level.
"""

from collections.abc import Iterable
from typing import Any, NamedTuple

from ....messages.client import Operation
from ...commands.command import approximate_size
from ...commands.footprint import Footprint
from ...commands.two_phase import REVOCABLE

OVERDUE_MS = 50
"""The age from which a lock can be *overdue*, which gets its account banned."""

OVERDUE_REFUSALS = 5
"""A lock is overdue only once another account's request has also been refused this often.

Each refusal takes a log entry, so locks get more time in a slow cluster.
"""

BAN_FACTOR = 2
"""A ban lasts for this multiple of the lock's age, which leaves most of the time to others."""

ABANDONED_BAN_FACTOR = 4
"""The multiple for a lock that its client never finished."""

REVOCABLE_BAN_MS_MAX = 5_000
"""The longest ban for a user who can write nothing."""

REVOCABLE_STEP_MS = 20
"""For a user who can write nothing, the multiple is the lock's age divided by this step.

An honest reader that needed 60 ms is banned for 180 ms, and one that took a second for the maximum.
"""

BAN_BYTES_MAX = 4_096
"""If listing the disputed keys would take more memory than this, the ban covers all keys."""

_ALL_KEYS = Footprint(reads=(), writes=((b"", b""),))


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


class _Ban(NamedTuple):
    footprint: Footprint  # of the request that had to wait
    until_ms: int


class Bans:
    """The banned accounts of one region. Each has at most one ban."""

    def __init__(self, dump: Iterable[Any]) -> None:
        self._bans: dict[bytes, _Ban] = {
            account: _Ban(Footprint(*keys), until_ms) for account, (keys, until_ms) in dump
        }

    def dump(self) -> tuple[Any, ...]:
        """Return the state as plain values, which the constructor accepts."""
        return tuple(self._bans.items())

    def __contains__(self, account: bytes) -> bool:
        return account in self._bans

    def forbids(self, account: bytes, footprint: Footprint) -> bool:
        """Return whether an account may not lock these keys."""
        ban = self._bans.get(account)
        return ban is not None and footprint.conflicts_with(ban.footprint)

    def add(self, lock: Lock, victim: bytes, disputed: Footprint, now_ms: int) -> None:
        """Ban a lock's account, because the account `victim` waits for the `disputed` keys."""
        if lock.account == victim:
            return
        until_ms = now_ms + _ban_ms(lock, now_ms)
        covers_all_keys = lock.is_revocable or approximate_size(disputed) > BAN_BYTES_MAX
        if earlier := self._bans.get(lock.account):
            until_ms = max(until_ms, earlier.until_ms)
            covers_all_keys |= earlier.footprint != disputed
        self._bans[lock.account] = _Ban(_ALL_KEYS if covers_all_keys else disputed, until_ms)

    def on_abandoned(self, lock: Lock, now_ms: int) -> None:
        """Extend an account's ban, if it has one, because the regions had to abort its lock."""
        if ban := self._bans.get(lock.account):
            until_ms = now_ms + ABANDONED_BAN_FACTOR * lock.age_ms(now_ms)
            self._bans[lock.account] = ban._replace(until_ms=max(until_ms, ban.until_ms))

    def expire(self, now_ms: int) -> None:
        """Forget the bans that have ended."""
        self._bans = {account: ban for account, ban in self._bans.items() if ban.until_ms > now_ms}


def _ban_ms(lock: Lock, now_ms: int) -> int:
    age_ms = lock.age_ms(now_ms)
    if lock.is_revocable:
        return min(age_ms * age_ms // REVOCABLE_STEP_MS, REVOCABLE_BAN_MS_MAX)
    return BAN_FACTOR * age_ms
