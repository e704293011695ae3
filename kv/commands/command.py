"""What an operation consists of, so that its one file is all that anybody has to write.

An operation is a NamedTuple. Its fields are what travels and lies in the log; their types say what
they may hold. Its `apply` says what it does to the keys, and what it returns to the caller. Beside
it stands a function for callers: that is its signature, its help and its result's type in every
clerk and on the command line. The table in __init__.py gives it the number that it has in bytes.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager
from typing import Any, Generic, NamedTuple, NewType, Protocol, TypeVar, get_type_hints

from ...messages.client import KEY_BYTES_LIMIT, VALUE_BYTES_LIMIT, ErrorCode, Operation
from ...messages.codec import INTEGER_MAX, CodecError
from ...messages.history import Record, Transition
from ...messages.meta import MemberAddress, Space

T = TypeVar("T")

HEAVY, READ, LONG = 32, 64, 128
"""Parts of an operation's number. A heavy operation may look at thousands of keys: it is a request
of its own, so that the work of a request has a bound (K6). A read changes nothing. A long one is a
write that returns values: a request has at most LONG_MAX of them."""

LONG_MAX = 16
"""The most long writes of a request. Each may return 256 KiB (RESULT_BYTES_MAX), which its
session keeps until the client has it."""

Key = NewType("Key", bytes)
"""A field that names a key: 1 to key_bytes_max bytes."""

Value = NewType("Value", bytes)
"""A field that holds a value: up to value_bytes_max bytes."""

Bound = NewType("Bound", bytes)
"""Where a range of keys begins, or the first key behind it; empty: there is no bound."""

Amount = NewType("Amount", int)
"""A number that may be negative."""

Parts = NewType("Parts", tuple[Any, ...])
"""What the operation itself looks at, with a method `inspect`; its `parts` are operations."""

Name = NewType("Name", bytes)
"""That of a space: up to 64 bytes."""

STEP_BYTES = 16_384
"""To read so much of a value takes as long as to find it."""

PAST_STEPS = 100
"""To look into the past takes as long as so many keys: a node may have to search many flushes."""

Text = str | bytes
"""Keys and values as callers give them: bytes, or text that becomes UTF-8."""


class Keys(Protocol):
    """The keys and values, as an operation sees them: also what it has changed itself so far."""

    steps: int
    """What the operation has looked at so far with all its parts, as steps_of counts it."""

    @property
    def counts_changes(self) -> bool:
        """Whether a look at a range's past counts the changes since then (kv/state/past.py)."""

    @property
    def revision(self) -> int:
        """That of the last operation that changed something; this one will make the next."""

    @property
    def value_bytes_max(self) -> int:
        """How long a value may be; the same on every server, as it decides the state."""

    @property
    def spaces(self) -> Mapping[bytes, Space]:
        """All spaces by name, HOME first."""

    def get(self, key: bytes) -> bytes | None:
        """The value, None where there is none."""

    def has(self, key: bytes) -> bool:
        """Whether there is a value."""

    def size(self, key: bytes) -> int:
        """How long the value is; 0 where there is none."""

    def record(self, key: bytes) -> Record | None:
        """The value and when it changed; None where there is none."""

    def scan(
        self, first: bytes, last: bytes, revision: int = 0, *, reverse: bool = False
    ) -> Iterator[tuple[bytes, Record]]:
        """Keys from first up to last, without it; as they were at a revision, or are now (0)."""

    def names(self, first: bytes, last: bytes) -> Iterator[bytes]:
        """The keys from first up to last as they are now, without their values."""

    def transitions(self, first: bytes, last: bytes, after: int) -> Iterator[Transition]:
        """What was changed in a range after that revision, in the order of revisions."""

    def is_changed(self, first: bytes, last: bytes, since: int) -> bool:
        """Whether any key of the range was set or deleted after that revision."""

    def put(self, key: bytes, value: bytes, lease: int = 0) -> None:
        """Set the value, and attach the key to a lease, or to none."""

    def append(self, key: bytes, value: bytes) -> None:
        """Add to the end of the value."""

    def delete(self, key: bytes) -> None:
        """Let there be no value."""

    @property
    def leases(self) -> Iterable[int]:
        """The numbers of all leases."""

    def grant(self, lease: int, ttl_ms: int) -> int:
        """Let a lease begin, of a new number if it is 0; returns it, 0 if there is one of it."""

    def renew(self, lease: int) -> bool:
        """Give it its full time again; False if it has ended."""

    def revoke(self, lease: int) -> bool:
        """Let it end, and its keys with it; False if it has ended."""

    def time_to_live(self, lease: int) -> tuple[int, int, tuple[Any, ...]] | None:
        """For how long it was granted, how much is left, and its keys, each after its space."""

    wanted_leader: int | None
    """The node that shall lead, 0: any other; None where nobody has asked."""

    def set_member(self, node: int, member: MemberAddress | None) -> None:
        """Let a node belong to the cluster, or not any more."""

    def compact(self, revision: int) -> None:
        """Forget what was before that revision."""

    def raise_revision(self, revision: int) -> bool:
        """Go on from that revision when this operation ends; False if the store is beyond it."""

    def create_space(self, name: bytes, history: int, value_bytes_max: int) -> bool:
        """Let there be a space of that name; False if there is one."""

    def drop_space(self, name: bytes) -> bool:
        """Forget a space and all of its keys; False if there is none."""

    def space(self, name: bytes) -> AbstractContextManager[None]:
        """Until it is left, everything here is about the keys of that space."""

    def execute(self, operation: Operation) -> Any:  # noqa: ANN401 - as it is defined
        """Do another operation as a part of this one; what its `apply` returns."""


class Command(Protocol):
    """An operation; a replicated one does the same on every server, so it reads no clock."""

    def __iter__(self) -> Iterator[Any]:
        """Its fields, in their order."""

    def apply(self, keys: Keys) -> Any:  # noqa: ANN401 - the caller's function tells the type
        """Do it. A write that returns None gives its caller the revision."""


class Noop(NamedTuple):
    """Stands in for an operation that its caller gave up after its number in the session was used.

    Without it, the operations with later numbers would never be executed.
    """

    def apply(self, keys: Keys) -> None:
        """Leave everything as it is."""


class Rejected(Exception):  # noqa: N818 - named as Refused is
    """The state does not allow this operation: all that it has changed is taken back."""

    def __init__(self, reason: int, limit: int) -> None:
        super().__init__(reason, limit)
        self.reason = reason
        self.limit = limit


class ScanCut(Rejected):
    """A read has passed too many keys without a value; another one can go on at `key`."""

    def __init__(self, key: bytes, passed: int) -> None:
        super().__init__(ErrorCode.TOO_MANY_KEYS, passed)
        self.key = key


class Request(NamedTuple, Generic[T]):
    """A call that ends with a T: what to do, and how the caller wants it done."""

    command: Command
    timeout: float | None = None  # in seconds; None: the clerk's own
    level: str | None = None  # of a read; None: this is a write
    missing: Any = None  # what a read gives where there is no value
    result: Callable[[Any], T] | None = None  # makes it of what the servers tell
    wants_revision: bool = False  # see dated()

    def returns(self, told: Any, revision: int = 0) -> Any:  # noqa: ANN401 - a T, not known here
        """The result for the caller; `revision` is the store's at the time of the result."""
        found = self.missing
        if told is not None:
            found = told if self.result is None else self.result(told)
        return WithRevision(revision, found) if self.wants_revision else found


class WithRevision(NamedTuple, Generic[T]):
    """A result, and the revision of the store of which it is true."""

    revision: int
    result: T


def with_revision(request: Request[T]) -> Request[WithRevision[T]]:
    """Do the same, and also return the revision that the store had then."""
    return request._replace(wants_revision=True)  # type: ignore[return-value]


class UnknownOperation(CodecError):  # noqa: N818 - named as it is said
    """A later version may know it; place: which of several operations it is, or is a part of."""

    def __init__(self, number: int, place: int) -> None:
        super().__init__(f"operation {number} is not known here")
        self.place = place


class SizeLimits(NamedTuple):
    """What a cluster takes of keys and values."""

    key_bytes_max: int = KEY_BYTES_LIMIT
    value_bytes_max: int = VALUE_BYTES_LIMIT


Field = tuple[type, int, int]
"""A field's exact type, and the least and the most that it holds, or how long it is."""

Known = dict[int, tuple[Field, ...]]
"""The fields of operations by their numbers."""

PARTS_MAX = 1_024
"""Compares, or operations, of one transaction."""

NAME_BYTES_MAX = 64

NESTED_MAX = 16
"""Transactions within transactions: so deep."""


class Validator:
    """Looks at operations before they are sent or let into the log."""

    def __init__(
        self, table: Mapping[int, type[Command]], limits: SizeLimits, kind: int = 0
    ) -> None:
        """Of all operations in the table, `kind` tells which may be asked for: READ, or 0: writes.

        In a transaction all of them may be.
        """
        self.limits = limits
        kinds: dict[Any, Field] = {
            Key: (bytes, 1, limits.key_bytes_max),
            Value: (bytes, 0, limits.value_bytes_max),
            Bound: (bytes, 0, limits.key_bytes_max + 1),
            int: (int, 0, INTEGER_MAX),
            Amount: (int, -INTEGER_MAX, INTEGER_MAX),
            Name: (bytes, 0, NAME_BYTES_MAX),
            Parts: (tuple, 0, PARTS_MAX),
        }
        self._are_reads = kind == READ
        self.all: Known = {
            number: tuple(kinds[kind] for kind in get_type_hints(command).values())
            for number, command in table.items()
        }
        self.parts = {
            number: found
            for number, found in self.all.items()
            if not hasattr(table[number], "stands_alone")
        }
        light = {number: self.all[number] for number in of_one_key(table)}
        writes = {number: found for number, found in light.items() if not number & READ}
        self.light_parts = {0: writes, LONG: light}
        asked = {number: found for number, found in self.all.items() if number & READ == kind}
        self._shared = {number: found for number, found in asked.items() if not number & HEAVY}
        self._alone = {number: found for number, found in asked.items() if number & HEAVY}
        self._nested = {
            number: command for number, command in table.items() if hasattr(command, "inspect")
        }

    def first_too_large(self, operations: tuple[Operation, ...]) -> int | None:
        """The place of the first one that passes a limit; CodecError for what is no operation.

        A write that only a later version knows is an UnknownOperation. Such a read passes, because
        each read has an answer of its own.
        """
        if len(operations) == 1 and operations[0][0] & HEAVY:
            return self._first_too_large(operations, self._alone, 0)
        if sum([operation[0] & LONG for operation in operations]) > LONG * LONG_MAX:
            raise CodecError("a request with too many long operations")
        return self._first_too_large(operations, self._shared, 0)

    def parts_fit(self, operations: tuple[Operation, ...], depth: int, known: Known) -> bool:
        """Whether operations within another one are within the limits.

        `known` has the operations that are allowed there: `all`, `parts` or `light_parts`.
        """
        for operation in operations:
            if type(operation) is not tuple or not operation or type(operation[0]) is not int:
                raise CodecError("an operation is not an array that opens with a number")
        if depth > NESTED_MAX:
            raise CodecError("transactions are nested too deeply")
        return self._first_too_large(operations, known, depth) is None

    def _first_too_large(
        self, operations: tuple[Operation, ...], known: Known, depth: int
    ) -> int | None:
        values: list[Any]
        for place, (number, *values) in enumerate(operations):
            fields = known.get(number)
            if fields is None:
                self._check_unknown(number, place)
                continue
            if len(fields) != len(values):
                raise CodecError("an operation with a field too many or too few")
            value: Any
            for value, (exact, low, high) in zip(values, fields, strict=True):
                found: type = type(value)
                if found is not exact:
                    raise CodecError("an operation with a field of another type")
                size = value if exact is int else len(value)
                if size < low:
                    raise CodecError("an operation with an empty key or too small a number")
                if size > high:
                    return place
            if number in self._nested and not self._nested_fits(number, values, place, depth + 1):
                return place
        return None

    def _nested_fits(self, number: int, values: list[Any], place: int, depth: int) -> bool:
        """Whether all parts of that operation do; an unknown one has the place of the whole."""
        nested: Any = make(self._nested[number], values)
        try:
            return bool(nested.inspect(self, number, depth))
        except UnknownOperation as unknown:
            unknown.place = place
            raise

    def _check_unknown(self, number: int, place: int) -> None:
        """Let it pass only if it is a read of a later version among other reads."""
        if number in self.all:
            raise CodecError("an operation where another kind belongs")
        if not (self._are_reads and number & READ):
            raise UnknownOperation(number, place)


def of_one_key(table: Mapping[int, type[Command]]) -> frozenset[int]:
    """The operations that are about one key, and so quick."""
    return frozenset(
        number for number, command in table.items() if Key in get_type_hints(command).values()
    )


make: Callable[[type[Command], Sequence[Any]], Command] = tuple.__new__  # type: ignore[assignment]
"""An operation from its fields, as they were decoded; three times as quick as calling its type."""


def key_of(given: Text) -> Key:
    """The bytes of a key; an empty one names nothing."""
    key = given if type(given) is bytes else value_of(given)
    if not key:
        raise ValueError("a key is empty: it must have at least one byte")
    return Key(key)


def value_of(given: Text) -> Value:
    """The bytes of a value."""
    if type(given) is bytes:
        return Value(given)
    if isinstance(given, str):
        return Value(given.encode())
    if isinstance(given, bytes | bytearray | memoryview):
        return Value(bytes(given))
    raise TypeError(f"keys and values are bytes or str, not {type(given).__name__}")


def steps_of(record: Record) -> int:
    """To look at a key of a range is one step; a long value takes as long as many short ones."""
    return 1 + len(record.value) // STEP_BYTES


def weight(value: Any) -> int:  # noqa: ANN401 - whatever an operation returns
    """How many bytes a result is, about."""
    if type(value) is bytes:
        return len(value)
    if not isinstance(value, tuple):
        return 8
    size = 16
    for part in value:  # most are no tuples: a call for each would take most of a scan's time
        if type(part) is bytes:
            size += len(part)
        else:
            size += weight(part) if isinstance(part, tuple) else 8
    return size
