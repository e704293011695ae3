"""Several operations as one, if what they rely on is as expected."""

from collections.abc import Callable, Iterable
from operator import eq, gt, lt, ne
from typing import Any, NamedTuple

from ...messages.client import KEY_BYTES_LIMIT, VALUE_BYTES_LIMIT, ErrorCode, Operation
from ...messages.client_codec import REQUEST_BYTES_MAX
from ...messages.codec import INTEGER_MAX, CodecError
from ...messages.history import Record
from .command import (
    HEAVY,
    LONG,
    NAME_BYTES_MAX,
    READ,
    Keys,
    Parts,
    Rejected,
    Request,
    Text,
    Validator,
    Value,
    key_of,
    make,
    value_of,
    weight,
)
from .put import Put, append, put

LIGHT_PARTS_MAX = 8
"""A light transaction has at most this many compares and operations, each about one key. It
shares a request with others: thousands of them, or LONG_MAX if they return values."""

RESULT_BYTES_MAX = 262_144
"""Of all results of a transaction: its session keeps them until the client has them."""

BYTES_MAX = REQUEST_BYTES_MAX - 1_024
"""Of a whole transaction: a server does not read longer requests."""

STEPS_MAX = 20_000
"""A transaction and all its parts take no more steps than this, as everybody else waits: one for
each key of a range that they look at, and one for each part."""

REVISIONS_A_STEP = 10
"""At feature level 1, the check that a range is unchanged counts a step for so many revisions."""

UNCHANGED_REVISIONS_MAX = 100_000
"""At feature level 1, a range counts as changed after more revisions than this."""

VALUE, VERSION, CREATED, MODIFIED, LEASE, UNCHANGED = range(6)
"""What is compared; UNCHANGED: that nothing in the range has changed since the revision given."""

RELATIONS: tuple[Callable[[Any, Any], bool], ...] = (eq, ne, lt, gt)

_MISSING = Record(0, 0, 0, b"")


class Compare(NamedTuple):
    """What must hold for each key from first up to last, without it."""

    what: int
    relation: int
    first: bytes
    last: bytes
    operand: bytes | int
    space: bytes | None = None  # None: that of the transaction

    def __bool__(self) -> bool:
        """Refuse `and`, `or` and 0 < version < 5: Python would drop one of the two compares."""
        raise TypeError("only the cluster decides a compare: list each compare in `when`")

    def holds(self, keys: Keys) -> bool:
        """Whether it does. A key that is missing has version 0 and no value to compare."""
        if self.space is None:
            return self._holds(keys)
        with keys.space(self.space):
            return self._holds(keys)

    def _holds(self, keys: Keys) -> bool:
        what, relation, first, last, operand, _ = self
        if what == UNCHANGED:
            assert isinstance(operand, int)
            revisions = 0 if keys.counts_changes else keys.revision - operand
            if revisions > UNCHANGED_REVISIONS_MAX:
                return False
            count_steps(keys, 1 + revisions // REVISIONS_A_STEP)
            return not keys.is_changed(first, last, operand)
        compare = RELATIONS[relation]
        if last == first + b"\0":
            count_steps(keys, 1)
            return _compares(what, compare, keys.record(first), operand)
        is_empty = True
        for _, record in keys.scan(first, last):
            count_steps(keys, 0)
            if not _compares(what, compare, record, operand):
                return False
            is_empty = False
        count_steps(keys, int(is_empty))
        return not is_empty or _compares(what, compare, None, operand)


class Transaction(NamedTuple):
    """Where all compares hold, the first operations are executed, else the others."""

    compares: Parts
    then: Parts
    otherwise: Parts

    def apply(self, keys: Keys) -> tuple[bool, tuple[Any, ...]]:
        """Whether they held, and what each operation returned. All is one revision, or nothing."""
        holds = all(Compare(*compare).holds(keys) for compare in self.compares)
        results: list[Any] = []
        size = 0
        for operation in self.then if holds else self.otherwise:
            value = keys.execute(operation)
            if value is None and not operation[0] & READ:
                value = keys.revision + 1
            count_steps(keys, 1)
            results.append(value)
            size += weight(value)
            if size > RESULT_BYTES_MAX:
                raise Rejected(ErrorCode.TOO_LARGE, RESULT_BYTES_MAX)
        return holds, tuple(results)

    @property
    def parts(self) -> tuple[Operation, ...]:
        """What it may execute."""
        return (*self.then, *self.otherwise)

    def inspect(self, inspector: Validator, number: int, depth: int) -> bool:
        """Whether its parts are within the limits; CodecError for what is none."""
        for compare in self.compares:
            _check(compare)
            if max(len(compare[2]), len(compare[3])) > KEY_BYTES_LIMIT + 1:
                return False
        parts = self.then + self.otherwise
        if number & HEAVY:
            known = inspector.parts
        elif are_light(self.compares, len(parts)):
            known = inspector.light_parts[number & LONG]
        else:
            raise CodecError("a heavy transaction whose number says that it is light")
        return inspector.parts_fit(parts, depth, known) and weight(self) <= BYTES_MAX


def are_light(compares: tuple[Any, ...], operations: int) -> bool:
    """Whether a transaction of these compares and so many operations of one key is light."""
    if len(compares) + operations > LIGHT_PARTS_MAX:
        return False
    for what, _, first, last, *_ in compares:
        if what == UNCHANGED or last != first + b"\0":
            return False
    return True


class TxnResult(NamedTuple):
    """How a transaction ended."""

    succeeded: bool  # whether all compares held
    results: list[Any]  # of the operations that were executed


def transaction(
    when: Iterable[Compare] = (),
    then: Iterable[Request[Any]] = (),
    otherwise: Iterable[Request[Any]] = (),
    timeout: float | None = None,
) -> Request[TxnResult]:
    """If all of `when` holds, do what `then` says, else what `otherwise` says: all or nothing."""
    then, otherwise = tuple(then), tuple(otherwise)
    for request in then + otherwise:
        if request.wants_revision:
            raise ValueError("a part has no revision of its own: date the whole transaction")

    def result(told: tuple[bool, tuple[Any, ...]]) -> TxnResult:
        holds, results = told
        requests = then if holds else otherwise
        return TxnResult(
            holds,
            [request.returns(value) for request, value in zip(requests, results, strict=True)],
        )

    first, second = [tuple([request.command for request in some]) for some in (then, otherwise)]
    command = make(Transaction, (tuple(when), first, second))
    return Request(command, timeout, None, None, result)


def compare_and_set(
    key: Text, expected: Text | None, value: Text, timeout: float | None = None
) -> Request[bool]:
    """Set the value if it is the expected one, None: if there is none; returns whether it was."""
    named = key_of(key)
    if expected is None:
        compare = Compare(VERSION, RELATIONS.index(eq), named, named + b"\0", 0)
    else:
        compare = Compare(VALUE, RELATIONS.index(eq), named, named + b"\0", value_of(expected))
    request = transaction([compare], [Request(Put(named, value_of(value)))], timeout=timeout)
    return Request(request.command, timeout, result=_succeeded)


def create(key: Text, value: Text, timeout: float | None = None) -> Request[bool]:
    """Set the value if the key has none; returns whether it was so."""
    return compare_and_set(key, None, value, timeout)


def put_long(key: Text, value: bytes) -> Request[Any]:
    """Set the value in two parts if appends have made it longer than a put may be."""
    half = VALUE_BYTES_LIMIT // 2
    if len(value) <= half:
        return Request(Put(key_of(key), Value(value)))
    return transaction(then=[put(key, value[:half]), append(key, value[half:])])


def _succeeded(told: tuple[bool, tuple[Any, ...]]) -> bool:
    return told[0]


def count_steps(keys: Keys, steps: int) -> None:
    """Add to the steps of a transaction, and reject it beyond STEPS_MAX."""
    keys.steps += steps
    if keys.steps > STEPS_MAX:
        raise Rejected(ErrorCode.TOO_MANY_KEYS, STEPS_MAX)


def _compares(
    what: int, compare: Callable[[Any, Any], bool], record: Record | None, operand: bytes | int
) -> bool:
    if what == VALUE:
        return record is not None and compare(record.value, operand)
    create_revision, mod_revision, version, _, lease = record or _MISSING
    return compare((version, create_revision, mod_revision, lease)[what - VERSION], operand)


def _check(compare: object) -> None:
    if type(compare) is not tuple or len(compare) != 6:
        raise CodecError("a compare is not an array of six")
    what, relation, first, last, operand, space = compare
    if space is not None and not (type(space) is bytes and len(space) <= NAME_BYTES_MAX):
        raise CodecError("a compare of a space without a name")
    kind = bytes if what == VALUE else int
    is_whole = type(what) is int and type(relation) is int and type(operand) is kind
    if not (is_whole and 0 <= what <= UNCHANGED and 0 <= relation < len(RELATIONS)):
        raise CodecError("a compare with a field of another type")
    for key in (first, last):
        if type(key) is not bytes:
            raise CodecError("a compare whose range is none")
    size = len(operand) if type(operand) is bytes else operand
    if not 0 <= size <= (VALUE_BYTES_LIMIT if what == VALUE else INTEGER_MAX):
        raise CodecError("a compare with a value that cannot be")
