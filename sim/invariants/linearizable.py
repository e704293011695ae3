"""A linearizability checker: Wing and Gong's search, with Lowe's memoization.

The search tries each operation that could take effect next, caches every (operation set, value)
pair that it reaches, and backtracks when it is stuck. Keys are independent, so each is checked
separately, using the commands' own `apply` methods. A write with an unknown outcome may take effect
at any time after its call, or never. Failed reads are ignored.

Three heuristics keep the search short when many writes overlap: a matching read is taken
immediately, a value that cannot lead to an upcoming read is pruned, and the order in which the
history is listed is tried first.
"""

from collections.abc import Iterable, Sequence
from enum import Enum
from typing import Any, NamedTuple

from ...kv.clerk.txn_buffer import OneKey
from ...kv.commands import COMMANDS
from ...kv.commands.command import Rejected
from ...kv.commands.increment import Increment
from ...kv.commands.spec import Kind

NEVER = float("inf")
"""The return time of an operation that got no response."""

STATES_MAX = 2_000_000
"""The search gives up on a key after this many states."""


LOOKAHEAD_READS = 8
"""How many upcoming reads the search examines to detect a dead end early."""

PROBE = b"\0probe"
"""A sentinel value, used to test whether an operation overwrites a value or appends to it."""

READ_TYPES = frozenset(spec.command for spec in COMMANDS.values() if spec.kind is not Kind.WRITE)


class ObservedOperation(NamedTuple):
    """One call as its client observed it. `result` is its return value, if it has one."""

    called: float
    returned: float
    command: Any  # a single-key command whose first field is the key
    result: Any = None

    @property
    def key(self) -> bytes:
        """The key that the command accesses."""
        key: bytes = self.command[0]
        return key

    @property
    def is_read(self) -> bool:
        """Whether the command is read-only."""
        return type(self.command) in READ_TYPES


class Verdict(Enum):
    """The outcome of a linearizability check."""

    LINEARIZABLE = "linearizable"
    NOT_LINEARIZABLE = "not linearizable"
    UNDECIDED = "undecided"


class Finding(NamedTuple):
    """The result of a linearizability check.

    For a violation, `key` is the affected key. `stuck` lists the operations that could not be
    appended to the longest valid order that the search found.
    """

    verdict: Verdict
    key: bytes = b""
    stuck: tuple[ObservedOperation, ...] = ()


def check(history: Iterable[ObservedOperation], states_max: int = STATES_MAX) -> Finding:
    """Check a history for linearizability, one key at a time.

    Returns:
        The first violation, if there is one. Otherwise UNDECIDED if the search for some key
        visited more than `states_max` states, or else LINEARIZABLE.
    """
    by_key: dict[bytes, list[ObservedOperation]] = {}
    for operation in history:
        if not operation.is_read or operation.returned != NEVER:
            by_key.setdefault(operation.key, []).append(operation)
    finding = Finding(Verdict.LINEARIZABLE)
    for key, operations in by_key.items():
        key_finding = check_key(operations, states_max)
        if key_finding.verdict is Verdict.NOT_LINEARIZABLE:
            return key_finding._replace(key=key)
        if key_finding.verdict is Verdict.UNDECIDED:
            finding = key_finding._replace(key=key)
    return finding


def check_key(operations: list[ObservedOperation], states_max: int) -> Finding:
    """Search for a linearization of one key's operations.

    The search first tries the order in which `operations` lists them. It gives up, with the verdict
    UNDECIDED, after visiting more than `states_max` states.
    """
    order = sorted(range(len(operations)), key=lambda listed: operations[listed].called)
    operations = [operations[listed] for listed in order]
    search = _Search(operations, order)
    while not search.is_done:
        if not search.advance() and not search.backtrack():
            stuck = tuple(operations[index] for index in search.furthest)
            return Finding(Verdict.NOT_LINEARIZABLE, stuck=stuck)
        if search.states_seen > states_max:
            return Finding(Verdict.UNDECIDED)
    return Finding(Verdict.LINEARIZABLE)


class _Step(NamedTuple):
    """One operation in the order being tried, with the state needed to backtrack from it."""

    position: int
    done: int
    value: bytes | None
    first: int
    first_read: int


class _Read(NamedTuple):
    """A read in the history, with the writes that could have produced the value that it saw."""

    position: int
    value: bytes | None
    origins: tuple[int, ...]

    @classmethod
    def at_index(cls, index: int, operations: Sequence[ObservedOperation]) -> _Read:
        """Build a `_Read` for `operations[index]`, by finding the writes that it may have seen."""
        read = operations[index]
        origins = [
            position
            for position, operation in enumerate(operations)
            if operation.called <= read.returned and _may_originate(operation, read.result)
        ]
        return cls(index, read.result, tuple(origins))

    def is_possible(self, value: bytes | None, done: int) -> bool:
        """Return whether this read could still return the value that the client observed.

        Args:
            value: The key's value at this point in the search.
            done: A bitset of the operations that the search has already ordered.
        """
        # The observed value can arise in two ways: by appending to the current value, or from
        # a write that the search has not ordered yet.
        return _can_become(value, self.value) or not all(
            done >> position & 1 for position in self.origins
        )


class _Search:
    """A depth-first search for a valid sequential order of one key's operations."""

    def __init__(self, operations: list[ObservedOperation], ranks: list[int]) -> None:
        self._operations = operations  # sorted by call time
        self._ranks = ranks  # the order in which candidates are tried
        self._needed = sum(1 for operation in operations if operation.returned != NEVER)
        self._returned = 0
        self._done = 0  # a bitset of the operations that have been ordered
        self._value: bytes | None = None
        self._first = 0  # all operations before this index are ordered
        self._next = 0  # the first rank to try from here
        self._steps: list[_Step] = []
        self._seen: set[tuple[int, int, bytes | None]] = set()
        self._reads = [_Read.at_index(index, operations) for index in _read_indexes(operations)]
        self._first_read = 0  # all earlier entries of _reads are ordered
        self._deepest = -1
        self.furthest: list[int] = []

    @property
    def is_done(self) -> bool:
        """Whether the search has ordered every completed operation.

        Operations that never returned may be left out, because they may not have taken effect.
        """
        return self._returned == self._needed

    @property
    def states_seen(self) -> int:
        """The number of distinct states that the search for a linearization has visited."""
        return len(self._seen)

    def advance(self) -> bool:
        """Append one more operation to the order being tried.

        Returns False at a dead end, where every candidate is invalid or has been explored before.
        """
        window = self._window()
        if self._returned > self._deepest:
            self._deepest, self.furthest = self._returned, window
        matching = (
            [index for index in window if self._is_matching_read(index)] if not self._next else []
        )
        for index in matching[:1] or sorted(window, key=self._ranks.__getitem__):
            if self._ranks[index] < self._next:
                continue
            is_possible, value = _effect(self._operations[index], self._value)
            if is_possible and self._enter(index, value):
                return True
        return False

    def backtrack(self) -> bool:
        """Remove the last write, and the reads after it, from the order being tried.

        Return False if there is no write to remove, which means that the search has failed.
        """
        while self._steps:
            index, self._done, self._value, self._first, self._first_read = self._steps.pop()
            operation = self._operations[index]
            self._returned -= operation.returned != NEVER
            self._next = self._ranks[index] + 1
            # Keep going past reads: postponing a read that matches the current value never helps.
            if not operation.is_read:
                return True
        return False

    def _window(self) -> list[int]:
        """Return the indexes of the operations that may come next in the linearization.

        Among the operations not yet linearized, one qualifies if none of the others returned before
        it was called.
        """
        candidates = []
        earliest_return = NEVER
        for index in range(self._first, len(self._operations)):
            operation = self._operations[index]
            if operation.called > earliest_return:
                break
            if not self._is_done_at(index):
                candidates.append(index)
                earliest_return = min(earliest_return, operation.returned)
        return candidates

    def _enter(self, index: int, value: bytes | None) -> bool:
        done, first = self._done | 1 << index, self._first
        while first < len(self._operations) and done >> first & 1:
            first += 1
        state = (first, done >> first, value)
        if state in self._seen:
            return False
        self._seen.add(state)
        first_read = self._first_read
        while first_read < len(self._reads) and done >> self._reads[first_read].position & 1:
            first_read += 1
        upcoming = self._reads[first_read : first_read + LOOKAHEAD_READS]
        if not all(done >> read.position & 1 or read.is_possible(value, done) for read in upcoming):
            return False
        self._steps.append(_Step(index, self._done, self._value, self._first, self._first_read))
        self._first_read = first_read
        self._returned += self._operations[index].returned != NEVER
        self._done, self._value, self._first, self._next = done, value, first, 0
        return True

    def _is_matching_read(self, index: int) -> bool:
        """Return whether operation `index` is a read whose result fits the key's current value."""
        operation = self._operations[index]
        return operation.is_read and _effect(operation, self._value)[0]

    def _is_done_at(self, index: int) -> bool:
        return bool(self._done >> index & 1)


def _read_indexes(operations: Sequence[ObservedOperation]) -> Iterable[int]:
    return (index for index, operation in enumerate(operations) if operation.is_read)


def _may_originate(operation: ObservedOperation, later: bytes | None) -> bool:
    """Return whether `operation` could be the last overwrite before the key held `later`.

    That is the case if the value it writes, followed by any number of appends, could equal `later`.
    Reads and appends overwrite nothing, so the result for them is False.
    """
    if operation.is_read:
        return False
    if type(operation.command) is Increment:
        return True  # its result depends on the previous value
    keeps_value = (_effect(operation, PROBE)[1] or b"").startswith(PROBE)
    return not keeps_value and _can_become(_effect(operation, None)[1], later)


def _can_become(value: bytes | None, later: bytes | None) -> bool:
    """Return whether `later` could be the result of appending zero or more bytes to `value`."""
    return value == later if later is None else later.startswith(value or b"")


def _effect(operation: ObservedOperation, value: bytes | None) -> tuple[bool, bytes | None]:
    """Replay one operation on a key that holds `value`.

    Returns:
        Whether the replay gives the result that the client observed, and the key's new value.
    """
    key: Any = OneKey(value)
    try:
        returned = operation.command.apply(key)
    except Rejected:
        return False, value
    has_result = operation.returned != NEVER and (operation.is_read or returned is not None)
    return not has_result or returned == operation.result, key.value
