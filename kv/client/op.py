"""Operations and compares, as batches and transactions take them.

op.put("a", "1") is what clerk.put("a", "1") does; the signatures are the same. In a transaction,
`level` and `timeout` of its parts mean nothing. op.version("a") == 0 is a compare: ==, !=, < and >
make one. Of a range, it must hold for each key; an empty range is compared as a missing key is.
"""

import math
from collections.abc import Callable, Iterable
from functools import partial
from operator import eq, gt, index, lt, ne
from typing import Any, Generic, NamedTuple, SupportsIndex, TypeVar, overload

from ...messages.client import VALUE_BYTES_LIMIT
from ...messages.codec import INTEGER_MAX
from ...messages.meta import Alarm
from ..commands.alarms import ListAlarms, SetAlarm
from ..commands.command import NAME_BYTES_MAX, Bound, Command, Key, Name, Signed, Value
from ..commands.compact import Compact, RaiseRevision
from ..commands.delete import Delete, DeleteRange
from ..commands.get import Get, Lookup
from ..commands.increment import Increment
from ..commands.leases import Grant, ListLeases, Renew, Revoke, TimeToLive
from ..commands.members import MoveLeader, RemoveMember, SetLearner, SetMember
from ..commands.put import KEEP_LEASE, KEEP_VALUE, Append, Put, PutWithOptions
from ..commands.scan import KEYS_ONLY, PAGE_KEYS, REVERSE, SORT_OPTIONS, Count, Scan, SortOrder
from ..commands.spaces import CreateSpace, DropSpace, ListSpaces
from ..commands.transaction import (
    CREATE_REVISION,
    LEASE,
    MOD_REVISION,
    RELATIONS,
    UNCHANGED,
    VALUE,
    VERSION,
    Compare,
    Transaction,
)
from ..commands.watch import NO_DELETES, NO_PUTS, NOW, PREVIOUS, Changes

T = TypeVar("T")

Text = str | bytes
"""A key or a value. A `str` is encoded as UTF-8."""

TTL_S_MAX = 10**9
"""About thirty years."""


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


class Item(NamedTuple):
    """A key, its value, and the revisions that say when it changed."""

    key: bytes
    value: bytes
    version: int  # how many revisions changed it since it was created
    create_revision: int  # the revision that created it
    mod_revision: int  # that of its last change
    lease: int = 0  # the key is deleted when that lease ends; 0: it has none


def get(
    key: Text,
    default: Any = b"",  # noqa: ANN401 - as that of a dict
    revision: int = 0,
    level: str = "linearizable",
    timeout: float | None = None,
) -> Request[bytes]:
    """The value of a key, by default the empty one where it has none."""
    return Request(Get(key_of(key), revision), timeout, level, default)


def lookup(
    key: Text, revision: int = 0, level: str = "linearizable", timeout: float | None = None
) -> Request[Item | None]:
    """The value of a key and when it changed, None if it has none."""
    named = key_of(key)

    def result(told: tuple[Any, ...]) -> Item:
        create_revision, mod_revision, version, value, lease = told
        return Item(named, value, version, create_revision, mod_revision, lease)

    return Request(Lookup(named, revision), timeout, level, None, result)


def put(
    key: Text,
    value: Text | None = None,
    timeout: float | None = None,
    *,
    lease: SupportsIndex = 0,
    ttl: float = 0,
    keep_lease: bool = False,
    keep_value: bool = False,
) -> Request[int]:
    """Set the value of a key; returns the revision.

    It is deleted when the lease ends, or after `ttl` seconds. `keep_lease` keeps the present one.
    With `keep_value` it takes no value, and the key must have one.
    """
    if (value is None) != keep_value:
        raise TypeError("put takes a value, which is bytes or str, or else keep_value=True")
    named, content = key_of(key), value_of(b"" if value is None else value)
    if not (lease or ttl or keep_lease or keep_value):
        return Request(Put(named, content), timeout)
    if bool(lease) + bool(ttl) + keep_lease > 1:
        raise ValueError("a key has one lease: lease, ttl or keep_lease, and not several")
    ttl_ms, options = ms_of(ttl) if ttl else 0, KEEP_LEASE * keep_lease | KEEP_VALUE * keep_value
    return Request(PutWithOptions(named, content, index(lease), ttl_ms, options), timeout)


def attach(key: Text, lease: SupportsIndex, timeout: float | None = None) -> Request[int]:
    """Let a key end with a lease, 0: with none, and keep its value; returns the revision."""
    return Request(PutWithOptions(key_of(key), Value(b""), index(lease), 0, KEEP_VALUE), timeout)


def append(key: Text, value: Text, timeout: float | None = None) -> Request[int]:
    """Add to the end of a value, a missing key being empty; returns the revision."""
    return Request(Append(key_of(key), value_of(value)), timeout)


def delete(key: Text, timeout: float | None = None) -> Request[bool]:
    """Remove a key; returns whether it was there."""
    return Request(Delete(key_of(key)), timeout)


def delete_range(
    prefix: Text | None = None,
    first: Text = b"",
    last: Text = b"",
    timeout: float | None = None,
) -> Request[int]:
    """Remove all keys of a prefix, or from `first` up to `last`; returns how many there were."""
    if prefix is None and not (first or last):
        raise ValueError("no range is named: prefix='' is every key")
    low, high = range_of(prefix, first, last)
    return Request(DeleteRange(Bound(low), Bound(high)), timeout)


def increment(key: Text, amount: int = 1, timeout: float | None = None) -> Request[int]:
    """Add to a number in decimal digits, a missing key being 0; returns the sum."""
    return Request(Increment(key_of(key), Signed(amount)), timeout)


class Page(NamedTuple):
    """Some keys of a range, in order, all as they were at one revision."""

    revision: int
    items: list[Item]  # with filters, or in the past, there may be none and still more to come
    rest: tuple[bytes, bytes] | None  # the range that is left; None: this was the last page


class Counted(NamedTuple):
    """How many keys of a range there are, as far as they were counted."""

    revision: int
    found: int
    rest: tuple[bytes, bytes] | None


def page(  # noqa: PLR0913 - each is a choice of the caller's
    first: Text = b"",
    last: Text = b"",
    revision: int = 0,
    limit: int = PAGE_KEYS,
    *,
    reverse: bool = False,
    keys_only: bool = False,
    min_create_revision: int = 0,
    max_create_revision: int = 0,
    min_mod_revision: int = 0,
    max_mod_revision: int = 0,
    level: str = "linearizable",
    timeout: float | None = None,
) -> Request[Page]:
    """The first keys from `first` up to `last`, without it; an empty one is no bound."""
    low, high = Bound(value_of(first)), Bound(value_of(last))

    def result(told: tuple[Any, ...]) -> Page:
        at, behind, rows = told
        rest = (low, behind + b"\0") if reverse else (behind, high)
        return Page(at, _items(rows), rest if behind else None)

    options = REVERSE * reverse | KEYS_ONLY * keys_only
    filters = (min_create_revision, max_create_revision, min_mod_revision, max_mod_revision)
    command = Scan(low, high, revision, limit, options, *filters)
    return Request(command, timeout, level, None, result)


def sort(  # noqa: PLR0913 - each is a choice of the caller's
    prefix: Text | None = None,
    first: Text = b"",
    last: Text = b"",
    *,
    by: SortOrder = "key",
    reverse: bool = False,
    limit: int = PAGE_KEYS,
    keys_only: bool = False,
    revision: int = 0,
    min_create_revision: int = 0,
    max_create_revision: int = 0,
    min_mod_revision: int = 0,
    max_mod_revision: int = 0,
    level: str = "linearizable",
    timeout: float | None = None,
) -> Request[list[Item]]:
    """The first `limit` of a range in another order, up to 1,000 of up to 10,000 keys."""
    if by not in SORT_OPTIONS:
        raise ValueError(f"keys are sorted by {', '.join(SORT_OPTIONS)}, not by {by!r}")
    if limit > PAGE_KEYS:
        raise ValueError(f"a sort returns at most {PAGE_KEYS:,} keys: scan, and sort them yourself")
    low, high = map(Bound, range_of(prefix, first, last))
    options = SORT_OPTIONS[by] | REVERSE * reverse | KEYS_ONLY * keys_only
    filters = (min_create_revision, max_create_revision, min_mod_revision, max_mod_revision)
    command = Scan(low, high, revision, limit, options, *filters)
    return Request(command, timeout, level, None, lambda told: _items(told[2]))


def count_page(
    first: Text = b"",
    last: Text = b"",
    revision: int = 0,
    level: str = "linearizable",
    timeout: float | None = None,
) -> Request[Counted]:
    """How many keys there are from `first` up to `last`, up to 10,000 at a time."""
    low, high = Bound(value_of(first)), Bound(value_of(last))

    def result(told: tuple[int, bytes, int]) -> Counted:
        at, behind, count = told
        return Counted(at, count, (behind, high) if behind else None)

    return Request(Count(low, high, revision), timeout, level, None, result)


def range_of(prefix: Text | None, first: Text = b"", last: Text = b"") -> tuple[bytes, bytes]:
    """Return the bounds of the keys with this prefix; without a prefix, `first` and `last`."""
    if prefix is None:
        return value_of(first), value_of(last)
    if first or last:
        raise ValueError("a range is a prefix, or first and last, and not both")
    begin = value_of(prefix)
    kept = begin.rstrip(b"\xff")
    return begin, kept[:-1] + bytes([kept[-1] + 1]) if kept else b""


def _items(rows: tuple[tuple[Any, ...], ...]) -> list[Item]:
    return [
        Item(key, value, version, create_revision, mod_revision, lease)
        for key, create_revision, mod_revision, version, value, lease in rows
    ]


class TxnResult(NamedTuple):
    """How a transaction ended."""

    succeeded: bool  # whether all compares held
    results: list[Any]  # of the operations that were executed


def txn(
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
    command = Transaction(tuple(when), first, second)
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
    request = txn([compare], [Request(Put(named, value_of(value)))], timeout=timeout)
    return Request(request.command, timeout, result=_succeeded)


def create(key: Text, value: Text, timeout: float | None = None) -> Request[bool]:
    """Set the value if the key has none; returns whether it was so."""
    return compare_and_set(key, None, value, timeout)


def _succeeded(told: tuple[bool, tuple[Any, ...]]) -> bool:
    return told[0]


class Event(NamedTuple):
    """One change of a key, or a progress mark, which has only a revision."""

    key: bytes
    value: bytes | None  # None: it was deleted
    revision: int
    version: int  # how many revisions changed it since it was created; 0: it was deleted
    previous: bytes | None  # the value before, if it was asked for and there was one

    @property
    def is_delete(self) -> bool:
        """Whether the key has no value any more."""
        return self.value is None and not self.is_progress

    @property
    def is_progress(self) -> bool:
        """Whether it only says that all events up to its revision have come."""
        return not self.key

    @property
    def is_create(self) -> bool:
        """Whether the key had no value before."""
        return self.version == 1


class WatchResponse(NamedTuple):
    """All events of a range after the requested revision, through `revision`."""

    revision: int
    events: list[Event]


def changes(
    first: Text = b"",
    last: Text = b"",
    after: int = NOW,
    *,
    previous: bool = False,
    puts: bool = True,
    deletes: bool = True,
    level: str = "linearizable",
    timeout: float | None = None,
) -> Request[WatchResponse]:
    """What was changed from `first` up to `last` after a revision; by default only how far it is.

    With the level "wait" the answer comes when there is an event, or after a minute.
    """
    options = PREVIOUS * previous | NO_PUTS * (not puts) | NO_DELETES * (not deletes)
    command = Changes(Bound(value_of(first)), Bound(value_of(last)), after, options)
    return Request(command, timeout, level, None, _news)


def _news(told: tuple[int, tuple[Any, ...]]) -> WatchResponse:
    revision, rows = told
    return WatchResponse(revision, [_event(*row) for row in rows])


def _event(
    revision: int, key: bytes, record: tuple[Any, ...] | None, before: tuple[Any, ...] | None
) -> Event:
    _, _, version, value, _ = record or (0, 0, 0, None, 0)
    return Event(key, value, revision, version, before[3] if before else None)


class Remaining(NamedTuple):
    """What is known of a lease."""

    ttl: float  # for how many seconds it was granted
    left: float  # how many of them it has left, if nobody renews it
    keys: list[bytes]  # the attached keys; a key in a named space appears as space/key


def grant(ttl: float, lease: int = 0, timeout: float | None = None) -> Request[int]:
    """Let a lease begin that ends after so many seconds; returns its number.

    If `lease` asks for a number that is taken, the call returns 0 and changes nothing.
    """
    return Request(Grant(lease, ms_of(ttl)), timeout)


def keep_alive(*leases: SupportsIndex, timeout: float | None = None) -> Request[list[bool]]:
    """Give leases their full time again; returns False for each that has ended."""
    return Request(
        Renew(tuple(map(index, leases))), timeout, result=lambda told: list(map(bool, told))
    )


def revoke(lease: SupportsIndex, timeout: float | None = None) -> Request[bool]:
    """End a lease now, and its keys with it; returns whether there was one."""
    return Request(Revoke(index(lease)), timeout)


def time_to_live(
    lease: SupportsIndex, level: str = "linearizable", timeout: float | None = None
) -> Request[Remaining | None]:
    """How much time a lease has left, and its keys; None if it has ended."""

    def result(told: tuple[int, int, tuple[Any, ...]]) -> Remaining:
        ttl_ms, left_ms, keys = told
        names = [space + b"/" + key if space else key for space, key in keys]
        return Remaining(ttl_ms / 1000, left_ms / 1000, names)

    return Request(TimeToLive(index(lease)), timeout, level, None, result)


def leases(
    after: int = 0, level: str = "linearizable", timeout: float | None = None
) -> Request[list[int]]:
    """The first 1,000 leases with greater numbers, in order."""
    return Request(ListLeases(after), timeout, level, None, list)


def ms_of(ttl: float) -> int:
    """Check a time to live in seconds, and round it up to milliseconds."""
    if not 0 < ttl <= TTL_S_MAX:
        raise ValueError(f"a lease lasts more than 0 and up to {TTL_S_MAX} seconds, not {ttl}")
    ttl_ms: int = math.ceil(ttl * 1000)
    return ttl_ms


def compact(revision: int, timeout: float | None = None) -> Request[bool]:
    """Forget what keys were before that revision, which stays readable itself."""
    return Request(Compact(revision), timeout)


def raise_revision(revision: int, timeout: float | None = None) -> Request[bool]:
    """Skip all revisions up to that one; returns False if the store is at it, or beyond it."""
    return Request(RaiseRevision(revision), timeout)


def set_member(
    node: int, name: str, client: str, peer: str, timeout: float | None = None
) -> Request[bool]:
    """Let a node belong to the cluster, and say where clients and other nodes find it."""
    found = (Value(part.encode()) for part in (name, client, peer))
    return Request(SetMember(node, *found), timeout)


def set_learner(
    node: int, name: str, client: str, peer: str, timeout: float | None = None
) -> Request[bool]:
    """Let a node belong to the cluster without a vote, until set_member gives it one."""
    found = (Value(part.encode()) for part in (name, client, peer))
    return Request(SetLearner(node, *found), timeout)


def remove_member(node: int, timeout: float | None = None) -> Request[bool]:
    """Let a node not belong to the cluster any more."""
    return Request(RemoveMember(node), timeout)


def lead(node: int = 0, timeout: float | None = None) -> Request[bool]:
    """Ask the leader to hand over to that node, or to the fittest one."""
    return Request(MoveLeader(node), timeout)


class SpaceInfo(NamedTuple):
    """What is known of a space."""

    name: str
    create_revision: int  # the revision that created it
    history: int  # so many revisions of its past can be read, if the store keeps them
    value_bytes_max: int


def create_space(
    name: Text,
    history: int = INTEGER_MAX,
    value_bytes_max: int = VALUE_BYTES_LIMIT,
    timeout: float | None = None,
) -> Request[bool]:
    """Create a space, whose keys are its own; returns False if there is one of that name."""
    return Request(CreateSpace(name_of(name), history, value_bytes_max), timeout)


def drop_space(name: Text, timeout: float | None = None) -> Request[bool]:
    """Remove a space and all of its keys, at once; returns whether there was one."""
    return Request(DropSpace(name_of(name)), timeout)


def spaces(level: str = "linearizable", timeout: float | None = None) -> Request[list[SpaceInfo]]:
    """All spaces that were created."""

    def result(told: tuple[tuple[Any, ...], ...]) -> list[SpaceInfo]:
        return [SpaceInfo(name.decode(errors="replace"), *rest) for name, *rest in told]

    return Request(ListSpaces(), timeout, level, None, result)


@overload
def in_space(name: Text, request: Request[T]) -> Request[T]: ...


@overload
def in_space(name: Text, request: Compare) -> Compare: ...


def in_space(name: Text, request: Request[T] | Compare) -> Request[T] | Compare:
    """The same request or compare, for the keys of that space; with "" for those of none."""
    if isinstance(request, Compare):
        return request._replace(space=value_of(name)) if request.space is None else request
    return request._replace(command=_bind(request.command, value_of(name)))


def _bind(command: Any, space: bytes) -> Any:  # noqa: ANN401 - any command or compare
    """Fill in `space` wherever a command, or a part of a transaction, does not name one."""
    if type(command) is Transaction:
        return Transaction(*(tuple([_bind(part, space) for part in parts]) for parts in command))
    if command._fields[-1:] == ("space",) and command.space is None:
        return type(command)(*command[:-1], space)
    return command


def set_alarm(kind: int, member: int = 0, *, active: bool) -> Request[bool]:
    """Raise or disarm an alarm. Returns False if it was already in that state."""
    return Request(SetAlarm(kind, Signed(member), int(active)))


def alarms(level: str = "linearizable") -> Request[list[Alarm]]:
    """List the active alarms."""
    return Request(ListAlarms(), None, level, None, lambda rows: [Alarm(*row) for row in rows])


def name_of(given: Text) -> Name:
    """The bytes of a name."""
    name = value_of(given)
    if not name:
        raise ValueError("the name of a space is empty")
    if len(name) > NAME_BYTES_MAX:
        raise ValueError(f"the name of a space is longer than {NAME_BYTES_MAX} bytes")
    return Name(name)


def previous(write: Request[Any]) -> Request[Item | None]:
    """Do this write of one key; returns the item that was there before, None if there was none."""
    command: Any = write.command
    before = lookup(command.key)._replace(command=Lookup(command.key, 0, command.space))
    both = txn(then=[before, write], timeout=write.timeout)
    return Request(both.command, both.timeout, result=lambda told: both.returns(told).results[0])


class Compared:
    """What is compared: a value or a revision of a key, or of each key of a range."""

    __hash__: None  # type: ignore[assignment]  # == makes a compare, and tells nothing

    def __init__(
        self,
        what: int,
        key: Text | None = None,
        prefix: Text | None = None,
        first: Text = b"",
        last: Text = b"",
    ) -> None:
        self._what = what
        self._range = range_of(prefix, first, last)
        if key is not None:
            if prefix is not None or first or last:
                raise ValueError("a compare is about a key or a range, and not both")
            self._range = key_of(key), key_of(key) + b"\0"

    def __eq__(self, operand: Text | int) -> Compare:  # type: ignore[override]
        return self._compare(eq, operand)

    def __ne__(self, operand: Text | int) -> Compare:  # type: ignore[override]
        return self._compare(ne, operand)

    def __lt__(self, operand: Text | int) -> Compare:
        return self._compare(lt, operand)

    def __gt__(self, operand: Text | int) -> Compare:
        return self._compare(gt, operand)

    def _compare(self, relation: Any, operand: Text | int) -> Compare:  # noqa: ANN401
        given = operand if isinstance(operand, int) else value_of(operand)
        if isinstance(given, int) == (self._what == VALUE):
            raise TypeError("a value is compared with bytes or str, all else with a number")
        return Compare(self._what, RELATIONS.index(relation), *self._range, given)


value = partial(Compared, VALUE)
"""The value; a missing key has none, and so no compare of it holds."""

version = partial(Compared, VERSION)
"""How many revisions have changed the key since it was created; 0 if it is missing."""

create_revision = partial(Compared, CREATE_REVISION)
"""The revision that created the key; 0 if it is missing."""

mod_revision = partial(Compared, MOD_REVISION)
"""The revision of the key's last change; 0 if it is missing."""

lease = partial(Compared, LEASE)
"""The number of the lease that the key ends with; 0 if it has none."""


def exists(
    key: Text | None = None, prefix: Text | None = None, first: Text = b"", last: Text = b""
) -> Compare:
    """The key has a value, or the range has keys."""
    return version(key, prefix, first, last) > 0


def missing(
    key: Text | None = None, prefix: Text | None = None, first: Text = b"", last: Text = b""
) -> Compare:
    """The key has no value, or the range no keys."""
    return version(key, prefix, first, last) == 0


def unchanged(
    since: int, prefix: Text | None = None, first: Text = b"", last: Text = b""
) -> Compare:
    """No key of the range was set or deleted after that revision."""
    return Compare(UNCHANGED, RELATIONS.index(eq), *range_of(prefix, first, last), since)
