"""Makes an account wait in proportion to how long its writes have made others wait.

The fair queue of proposals shares the log by the size of the requests. That is not enough, because
a small request can take seconds to apply, which is known only afterwards. Pauses are local to the
leader, so they can use its clock (decision 0054).

An application's processes share an account, so a pause at first covers only the session that did
the work. It spreads to the whole account if another of its sessions begins a long entry meanwhile.
The pauses then add up, so a client cannot shorten them by changing sessions.
"""

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable
from typing import NamedTuple

from ...messages.client import Operation
from ..commands import OPCODE
from ..commands.spec import opcodes_where
from .applier import EntryCost
from .proposals import Batch

LONG_STEPS = 20_000
"""An account that does less work than this in a log entry is not paused."""

PAUSE_FACTOR = 2
"""A pause lasts this many times as long as applying the account's writes took.

Others should keep at least half of the time. A factor of 1 would leave them less, because a write
also takes time to decode, replicate and flush.
"""

_EXEMPT_OPCODES = opcodes_where(lambda spec: spec.runs_while_paused)
"""A paused session may still send writes that read no stored value, and release its locks."""


def is_long(cost: EntryCost) -> bool:
    """Return whether a log entry has done enough work that an account may have to pause."""
    return cost.steps >= LONG_STEPS


class _Pause(NamedTuple):
    until_ms: int
    session: int | None  # None if all sessions of the account are paused

    def covers(self, session: int, now_ms: int) -> bool:
        return now_ms < self.until_ms and self.session in (None, session)


class Pauses:
    """The accounts that have to leave one region's log to others, and for how long."""

    def __init__(self) -> None:
        self._pauses: dict[bytes, _Pause] = {}  # by account

    def on_long_entry(
        self, cost: EntryCost, writes: Batch, readers: Collection[bytes], now_ms: int
    ) -> None:
        """Pause the sessions that made a log entry long, if anybody else has waited for it.

        Args:
            cost: What applying the entry took.
            writes: All unanswered writes, including those in the entry.
            readers: The accounts whose reads have waited for the entry.
            now_ms: The current time.
        """
        waiting = {pending.account for pending in writes}.union(readers)
        if len(waiting) < 2:
            return
        # Keep each pause during which the entry began, even if that pause has ended by now.
        began_ms = now_ms - cost.duration_ms
        self._pauses = {key: each for key, each in self._pauses.items() if each.until_ms > began_ms}
        for account, steps_by_session in _steps_by_account(cost, writes).items():
            steps = steps_by_session.total()
            if steps >= LONG_STEPS:
                ((session, _),) = steps_by_session.most_common(1)
                used_ms = cost.duration_ms * steps // cost.steps
                self._add_pause(account, session, PAUSE_FACTOR * used_ms, now_ms)

    def delays(
        self, account: bytes, session: int, operations: Iterable[Operation], now_ms: int
    ) -> bool:
        """Return whether a request has to wait until a pause is over."""
        if account not in self._pauses or not self._pauses[account].covers(session, now_ms):
            return False
        return any(operation[OPCODE] not in _EXEMPT_OPCODES for operation in operations)

    def _add_pause(self, account: bytes, session: int, duration_ms: int, now_ms: int) -> None:
        earlier = self._pauses.get(account, _Pause(now_ms, session))
        until_ms = max(earlier.until_ms, now_ms) + duration_ms
        self._pauses[account] = _Pause(until_ms, session if session == earlier.session else None)


def _steps_by_account(cost: EntryCost, writes: Batch) -> dict[bytes, Counter[int]]:
    """Return each account's work in an entry, by session."""
    accounts = {pending.session: pending.account for pending in writes}
    steps = defaultdict[bytes, Counter[int]](Counter)
    for (session, _), its_steps in cost.steps_by_request.items():
        if session in accounts:
            steps[accounts[session]][session] += its_steps
    return steps
