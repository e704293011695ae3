"""Whether a history of operations could have happened one after the other.

Wing and Gong's search with Lowe's memory: try the operations that nothing precedes, remember every
(set of done operations, value) that was reached, go back when stuck. What an operation does is its
own definition (kv/commands), applied to one key: keys do not touch each other, so each is checked
alone. An operation whose end nobody knows may take effect at any time after its call, or never; a
read that failed says nothing and is left out.

Three things keep the search short where many writes overlap: a read that fits is taken at once, as
it changes nothing; a value from which a coming read cannot come about is a dead end; and the order
in which a history is listed is tried first.
"""

from collections.abc import Iterable, Sequence
from enum import Enum
from typing import Any, NamedTuple

from ...kv.client.txn import OneKey
from ...kv.commands import COMMANDS, Kind
from ...kv.commands.command import Rejected
from ...kv.commands.increment import Increment

NEVER = float("inf")
"""The return time of an operation that was never answered."""

STATES_MAX = 2_000_000
"""A key whose search has seen so many states is given up: neither good nor bad."""


LOOKED_AHEAD = 8
"""So many reads that are still to come must be possible."""

PROBE = b"\0probe"
"""A value that nobody writes, to see whether an operation keeps the one before."""

READ_TYPES = frozenset(spec.command for spec in COMMANDS.values() if spec.kind is not Kind.WRITE)


class ObservedOperation(NamedTuple):
    """One call, as its client saw it; result: what it returned, where it returns more than None."""

    called: float
    returned: float
    command: Any  # with one key, which is its first field
    result: Any = None

    @property
    def key(self) -> bytes:
        """The key that it is about."""
        found: bytes = self.command[0]
        return found

    @property
    def is_read(self) -> bool:
        """Whether it changes nothing."""
        return type(self.command) in READ_TYPES


class Verdict(Enum):
    """What the search found."""

    LINEARIZABLE = "linearizable"
    NOT_LINEARIZABLE = "not linearizable"
    UNDECIDED = "undecided"


class Finding(NamedTuple):
    """The verdict, and for a bad one the key and the operations that no order explains."""

    verdict: Verdict
    key: bytes = b""
    stuck: tuple[ObservedOperation, ...] = ()


def check(history: Iterable[ObservedOperation], states_max: int = STATES_MAX) -> Finding:
    """The worst finding of all keys."""
    by_key: dict[bytes, list[ObservedOperation]] = {}
    for operation in history:
        if not operation.is_read or operation.returned != NEVER:
            by_key.setdefault(operation.key, []).append(operation)
    finding = Finding(Verdict.LINEARIZABLE)
    for key, operations in by_key.items():
        found = check_key(operations, states_max)
        if found.verdict is Verdict.NOT_LINEARIZABLE:
            return found._replace(key=key)
        if found.verdict is Verdict.UNDECIDED:
            finding = found._replace(key=key)
    return finding


def check_key(operations: list[ObservedOperation], states_max: int) -> Finding:
    """Search for an order of one key's operations, first for the one in which they are listed."""
    order = sorted(range(len(operations)), key=lambda listed: operations[listed].called)
    operations = [operations[listed] for listed in order]
    search = _Search(operations, order)
    while not search.is_done:
        if not search.advance() and not search.go_back():
            stuck = tuple(operations[place] for place in search.furthest)
            return Finding(Verdict.NOT_LINEARIZABLE, stuck=stuck)
        if search.states_seen > states_max:
            return Finding(Verdict.UNDECIDED)
    return Finding(Verdict.LINEARIZABLE)


class _Step(NamedTuple):
    """One operation of the order so far, and where the search stood before it."""

    place: int
    done: int
    value: bytes | None
    first: int
    first_read: int


class _Read(NamedTuple):
    """One read, and the writes that what it returned may have begun with."""

    place: int
    value: bytes | None
    beginnings: tuple[int, ...]

    @classmethod
    def of(cls, place: int, operations: Sequence[ObservedOperation]) -> "_Read":
        """The read at that place."""
        read = operations[place]
        beginnings = [
            at
            for at, operation in enumerate(operations)
            if operation.called <= read.returned and _may_begin(operation, read.result)
        ]
        return cls(place, read.result, tuple(beginnings))

    def is_possible(self, value: bytes | None, done: int) -> bool:
        """Whether it can still come about: from this value, or after a write that is to come."""
        return _can_become(value, self.value) or not all(done >> at & 1 for at in self.beginnings)


class _Search:
    """Depth first over orders; `done` is the set of operations in the order, one bit each.

    All before `first` are done. The next operation was called before every operation that is
    not done returned: that window is short, however long the history.
    """

    def __init__(self, operations: list[ObservedOperation], ranks: list[int]) -> None:
        self._operations = operations  # by their calls
        self._ranks = ranks  # in which they are tried
        self._needed = sum(1 for found in operations if found.returned != NEVER)
        self._answered = 0
        self._done = 0
        self._value: bytes | None = None
        self._first = 0
        self._next = 0  # the first rank to try from here
        self._steps: list[_Step] = []
        self._seen: set[tuple[int, int, bytes | None]] = set()
        self._reads = [_Read.of(place, operations) for place in _reads_among(operations)]
        self._first_read = 0  # all reads before it are done
        self._deepest = -1
        self.furthest: list[int] = []

    @property
    def is_done(self) -> bool:
        """Whether all that was answered has its place; the others need none."""
        return self._answered == self._needed

    @property
    def states_seen(self) -> int:
        """What the search has cost so far."""
        return len(self._seen)

    def advance(self) -> bool:
        """Let one more operation take effect, one that leads to a state not seen before."""
        window = self._window()
        if self._answered > self._deepest:
            self._deepest, self.furthest = self._answered, window
        fitting = [place for place in window if self._fits(place)] if not self._next else []
        for place in fitting[:1] or sorted(window, key=self._ranks.__getitem__):
            if self._ranks[place] < self._next:
                continue
            fits, value = _effect(self._operations[place], self._value)
            if fits and self._enter(place, value):
                return True
        return False

    def go_back(self) -> bool:
        """Take back the last write and go on with the next candidate; False at the start.

        A read that fitted is taken back as well: without it the search would be stuck just so.
        """
        while self._steps:
            place, self._done, self._value, self._first, self._first_read = self._steps.pop()
            operation = self._operations[place]
            self._answered -= operation.returned != NEVER
            self._next = self._ranks[place] + 1
            if not operation.is_read:
                return True
        return False

    def _window(self) -> list[int]:
        """The operations that may be next: none that is not done had returned before their call."""
        found = []
        earliest_return = NEVER
        for place in range(self._first, len(self._operations)):
            operation = self._operations[place]
            if operation.called > earliest_return:
                break
            if not self._is_done_at(place):
                found.append(place)
                earliest_return = min(earliest_return, operation.returned)
        return found

    def _enter(self, place: int, value: bytes | None) -> bool:
        done, first = self._done | 1 << place, self._first
        while first < len(self._operations) and done >> first & 1:
            first += 1
        state = (first, done >> first, value)
        if state in self._seen:
            return False
        self._seen.add(state)
        first_read = self._first_read
        while first_read < len(self._reads) and done >> self._reads[first_read].place & 1:
            first_read += 1
        coming = self._reads[first_read : first_read + LOOKED_AHEAD]
        if not all(done >> read.place & 1 or read.is_possible(value, done) for read in coming):
            return False
        self._steps.append(_Step(place, self._done, self._value, self._first, self._first_read))
        self._first_read = first_read
        self._answered += self._operations[place].returned != NEVER
        self._done, self._value, self._first, self._next = done, value, first, 0
        return True

    def _fits(self, place: int) -> bool:
        """Whether that is a read of the value as it is now."""
        operation = self._operations[place]
        return operation.is_read and _effect(operation, self._value)[0]

    def _is_done_at(self, place: int) -> bool:
        return bool(self._done >> place & 1)


def _reads_among(operations: Sequence[ObservedOperation]) -> Iterable[int]:
    """The places of those that were answered with a value."""
    return (place for place, found in enumerate(operations) if found.is_read)


def _may_begin(operation: ObservedOperation, later: bytes | None) -> bool:
    """Whether `later` may begin with it: after this write nothing is left of the value before."""
    if operation.is_read:
        return False
    if type(operation.command) is Increment:
        return True  # what it leads to depends on the value before
    is_left = (_effect(operation, PROBE)[1] or b"").startswith(PROBE)
    return not is_left and _can_become(_effect(operation, None)[1], later)


def _can_become(value: bytes | None, later: bytes | None) -> bool:
    """Whether operations that only add to a value can lead from one to the other."""
    return value == later if later is None else later.startswith(value or b"")


def _effect(operation: ObservedOperation, value: bytes | None) -> tuple[bool, bytes | None]:
    """Whether it may have returned what it did, and the value after it."""
    key: Any = OneKey(value)
    try:
        returned = operation.command.apply(key)
    except Rejected:
        return False, value
    is_told = operation.returned != NEVER and (operation.is_read or returned is not None)
    return not is_told or returned == operation.result, key.value
