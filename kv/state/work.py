"""How much work one entry of the log, or one read, may be (K6).

The size of a request does not tell: a few bytes may ask to read thousands of keys. So every server
counts the same steps while it applies an entry. Operations beyond the bounds are not executed, and
their clerks send them again.

A read is answered by one server, so it also counts work that depends on that server's flushes.
"""

from collections.abc import Iterator

from ...messages.history import Record
from ..commands.command import Keys, ScanCut, steps_of

SESSION_STEPS_MAX = 20_000
"""The most steps of one session in one entry, plus one more operation."""

ENTRY_STEPS_MAX = 100_000
"""The most steps of all sessions in one entry."""

PASSED_KEYS_MAX = 10_000
"""A read of the past passes at most so many keys that had no value then; its page ends there."""

PASSED_STEPS, FLUSHED_STEPS = 1, 10
"""The steps that a read counts for a key without a value, and for a watch's change on disk."""


def counted(found: Iterator[tuple[bytes, Record]], keys: Keys) -> Iterator[tuple[bytes, Record]]:
    """Yield the keys, and count the steps of each."""
    for pair in found:
        keys.steps += steps_of(pair[1])
        yield pair


def with_values(
    found: Iterator[tuple[bytes, Record | None]], keys: Keys
) -> Iterator[tuple[bytes, Record]]:
    """Yield the keys with a value. Count a step for each other key; raise ScanCut at the limit."""
    passed = 0
    for key, record in found:
        if record is not None:
            yield key, record
        elif passed == PASSED_KEYS_MAX:
            raise ScanCut(key, passed)
        else:
            passed += 1
            keys.steps += PASSED_STEPS


class EntryWork:
    """The steps that the operations of one entry have taken so far; a plain put takes none."""

    def __init__(self) -> None:
        self._of_all = 0
        self._of: dict[int, int] = {}

    def left(self, session: int) -> int:
        """How many more steps this session may take."""
        if not self._of_all:
            return SESSION_STEPS_MAX
        return min(SESSION_STEPS_MAX - self._of.get(session, 0), ENTRY_STEPS_MAX - self._of_all)

    def add(self, session: int, steps: int) -> None:
        """Count steps that a session has taken."""
        self._of_all += steps
        self._of[session] = self._of.get(session, 0) + steps
