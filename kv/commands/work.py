"""The bound on the work of one write (decision 0054).

A region applies one write at a time, so all other writers wait for it. A write may therefore spend
`WRITE_STEPS_MAX` steps, plus `LARGEST_COMMAND_FACTOR` times as many as its most expensive compare
or command. One range can then have any number of keys, but cannot be visited over and over.

All replicas must reject the same writes. A charge may depend on the request and on the replicated
state, but not on where chunks end, what is cached, or what has been flushed. Logs are replayed with
these constants, so changing one needs a new feature level.
"""

from ...messages.errors import ErrorCode
from ...messages.history import KeyRange
from .command import Rejected

WRITE_STEPS_MAX = 120_000
"""The steps that any write may spend. One step visits a key, or reads `STEP_BYTES` of values."""

LARGEST_COMMAND_FACTOR = 4
"""This is enough to compare, count and scan one range of any size in the same transaction."""

RANGE_STEPS = 20
"""The cost of finding the start of a range, even if it is empty."""

PAST_RANGE_STEPS = 5_000
"""The same for a range at a past revision.

Such a read also passes over the keys that did not exist at that revision. They cannot be counted,
because replicas discard deleted keys at different times.
"""

CHANGES_PER_STEP = 50
"""How many changes in the history an UNCHANGED compare checks in one step."""


def range_steps(keys: KeyRange, revision: int = 0) -> int:
    """Return the cost of reading a range, besides that of its keys."""
    start, end = keys
    is_one_key = end == start + b"\0"
    return PAST_RANGE_STEPS if revision and not is_one_key else RANGE_STEPS


def history_steps(changes: int) -> int:
    """Return the cost of an UNCHANGED compare, given the number of changes since its revision."""
    return RANGE_STEPS + changes // CHANGES_PER_STEP


class WorkBound:
    """Adds up the work of one write.

    Attributes:
        spent: The steps that have been charged.
    """

    def __init__(self) -> None:
        self.spent = 0
        self._largest = 0

    def charge(self, steps: int) -> None:
        """Add the work of one compare or command, and reject the write if it is over the bound."""
        self.spent += steps
        self._largest = max(self._largest, steps)
        if self.spent > WRITE_STEPS_MAX + LARGEST_COMMAND_FACTOR * self._largest:
            raise Rejected(ErrorCode.TOO_LARGE, WRITE_STEPS_MAX)
