"""The work that one log entry may do. kv/commands/work.py bounds a single write."""

from msgspec import Struct, field

from ...messages.client import Operation
from ..commands import cost_of
from ..commands.spec import Cost

SESSION_STEPS_MAX = 20_000
"""The most work that one session may do in one log entry, roughly in keys visited.

The operation that exceeds the limit still completes.
"""

FULL_SESSION_STEPS_MAX = 1_000
"""The same in a full store, whose reserve has to hold what the session rewrites."""

ENTRY_STEPS_MAX = 100_000
"""The budget of one log entry, roughly in keys visited.

Once it is spent, heavy operations are skipped, and light ones get a second budget of the same size.
Clients resend the skipped operations.
"""


class EntryBudget(Struct):
    """Limits the work that applying one log entry may do, in total and for each session.

    A limit on the entry's size is not enough, because a request of a few bytes can read thousands
    of keys. Simple puts are not counted, since their work is bounded by their size.
    """

    session_max: int
    total: int = 0
    _beyond_limit: int = 0
    _by_session: dict[int, int] = field(default_factory=dict)

    @classmethod
    def for_entry(cls, *, is_full: bool) -> EntryBudget:
        """Return an unused budget."""
        return cls(FULL_SESSION_STEPS_MAX if is_full else SESSION_STEPS_MAX)

    def spend(self, session_id: int, steps: int) -> None:
        if self.total >= ENTRY_STEPS_MAX:
            self._beyond_limit += steps
        self.total += steps
        self._by_session[session_id] = self._by_session.get(session_id, 0) + steps

    def is_exhausted(self, session_id: int, operation: Operation) -> bool:
        """Return whether `operation` must be skipped because a work budget is used up.

        Applying a log entry has two budgets, roughly in keys visited: one for each client session,
        and one for the whole entry. Clients resend the skipped operations.
        """
        if self._by_session.get(session_id, 0) >= self.session_max:
            return True
        # If long commands used up the share of light ones, they could starve lease renewals.
        return self.total >= ENTRY_STEPS_MAX and (
            self._beyond_limit >= ENTRY_STEPS_MAX or cost_of(operation) is Cost.HEAVY
        )
