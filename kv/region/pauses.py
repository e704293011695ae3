"""Makes an account wait in proportion to how long its writes have made others wait.

The fair queue of proposals shares the log by the size of the requests. That is not enough, because
a small request can take seconds to apply, which is known only afterwards. Pauses are local to the
leader, so they can use its clock (decision 0054).
"""

from collections import Counter
from collections.abc import Collection, Iterable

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
"""A paused account may still send writes that read no stored value, and release its locks."""


def is_long(cost: EntryCost) -> bool:
    """Return whether a log entry has done enough work that an account may have to pause."""
    return cost.steps >= LONG_STEPS


class Pauses:
    """The accounts that have to leave one region's log to others, and for how long."""

    def __init__(self) -> None:
        self._until_ms: dict[bytes, int] = {}  # by account

    def on_long_entry(
        self, cost: EntryCost, writes: Batch, readers: Collection[bytes], now_ms: int
    ) -> None:
        """Pause the accounts that made a log entry long, if anybody else has waited for it.

        Args:
            cost: What applying the entry took.
            writes: All unanswered writes, including those in the entry.
            readers: The accounts whose reads have waited for the entry.
            now_ms: The current time.
        """
        waiting = {pending.account for pending in writes}.union(readers)
        if len(waiting) < 2:
            return
        self._until_ms = {account: ms for account, ms in self._until_ms.items() if ms > now_ms}
        for account, steps in _steps_by_account(cost, writes).items():
            if steps >= LONG_STEPS:
                used_ms = cost.duration_ms * steps // cost.steps
                start_ms = self._until_ms.get(account, now_ms)
                self._until_ms[account] = start_ms + PAUSE_FACTOR * used_ms

    def delays(self, account: bytes, operations: Iterable[Operation], now_ms: int) -> bool:
        """Return whether a request has to wait until its account's pause is over."""
        if account not in self._until_ms or now_ms >= self._until_ms[account]:
            return False
        return any(operation[OPCODE] not in _EXEMPT_OPCODES for operation in operations)


def _steps_by_account(cost: EntryCost, writes: Batch) -> Counter[bytes]:
    accounts = {pending.session: pending.account for pending in writes}
    steps = Counter[bytes]()
    for (session, _), its_steps in cost.steps_by_request.items():
        if session in accounts:
            steps[accounts[session]] += its_steps
    return steps
