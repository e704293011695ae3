"""Enforces what users may do: an operation sees only the keys that its user's roles allow.

Each operation of such a user gets GuardedKeys instead of the state machine. So it is checked where
it touches the keys, with all of its parts, alike on every server, and at the revision where it
takes effect. An operation that is not allowed changes nothing.
"""

from bisect import bisect_right
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from operator import itemgetter
from typing import Any, NoReturn

from ..messages.access import (
    ADMIN,
    LIMITED,
    OPERATOR,
    READ,
    ROLE,
    USER,
    USERS,
    WRITE,
    Permission,
    User,
    decode_role,
    decode_user,
)
from ..messages.client import ErrorCode, Operation
from ..messages.codec import CodecError
from ..messages.history import Record, Transition
from ..messages.meta import DEFAULT_SPACE, MemberAddress, Space
from .commands import OPERATIONS, command_of, written_key
from .commands.command import Keys, Rejected, make

Find = Callable[[bytes], bytes | None]
"""The value of a key in the space of the users, None where there is none."""

FirstKey = Callable[[int], tuple[bytes, bytes] | None]
"""The space and the key that were attached to a lease first, None where that is not known."""

Ranges = list[tuple[bytes, bytes]]
"""Sorted, disjoint ranges of keys; each excludes its end, and an empty end means no end."""


_FIRST = itemgetter(0)


class Guard:
    """What all roles of a user allow together."""

    def __init__(self, permissions: Iterable[Permission]) -> None:
        self._permissions = tuple(permissions)
        self._spaces = {permission.space for permission in self._permissions}
        self._ranges: dict[tuple[int, bytes | None], Ranges] = {}
        self.is_admin = any(permission.may & ADMIN for permission in self._permissions)

    def allows(self, may: int, space: bytes, first: bytes, last: bytes) -> bool:
        """Whether it covers all keys from first up to last; an empty last: all behind first."""
        named = space if space in self._spaces else None  # or invented names would fill the cache
        ranges = self._ranges.get((may, named))
        if ranges is None:
            ranges = self._ranges[may, named] = _joined(self._permissions, may, named)
        place = bisect_right(ranges, first, key=_FIRST) - 1
        if place < 0:
            return False
        end = ranges[place][1]
        return not end or (last != b"" and last <= end) or (first >= last != b"")


class GuardedKeys:
    """The keys as one user may see and change them; all else is NOT_ALLOWED.

    A user that may write a key may know whether it is there.
    """

    def __init__(self, keys: Keys, guard: Guard, first_key: FirstKey) -> None:
        self._keys = keys
        self._guard = guard
        self._first_key = first_key
        self._space = DEFAULT_SPACE.name

    @property
    def steps(self) -> int:
        """The steps that the whole operation has taken."""
        return self._keys.steps

    @steps.setter
    def steps(self, steps: int) -> None:
        self._keys.steps = steps

    @property
    def counts_changes(self) -> bool:
        """Whether a look at a range's past counts the changes since then."""
        return self._keys.counts_changes

    @property
    def revision(self) -> int:
        """The revision of the store."""
        return self._keys.revision

    @property
    def value_bytes_max(self) -> int:
        """The limit on values, which is the same for all users."""
        return self._keys.value_bytes_max

    @property
    def spaces(self) -> Mapping[bytes, Space]:
        """All spaces except the one that holds the users."""
        return {name: space for name, space in self._keys.spaces.items() if name != USERS}

    def get(self, key: bytes) -> bytes | None:
        """The value."""
        self._check_key(READ, key)
        return self._keys.get(key)

    def has(self, key: bytes) -> bool:
        """Whether there is a value."""
        self._check_key(WRITE, key)
        return self._keys.has(key)

    def size(self, key: bytes) -> int:
        """The length of the value."""
        self._check_key(WRITE, key)
        return self._keys.size(key)

    def record(self, key: bytes) -> Record | None:
        """The value and when it changed."""
        self._check_key(READ, key)
        return self._keys.record(key)

    def scan(
        self, first: bytes, last: bytes, revision: int = 0, *, reverse: bool = False
    ) -> Iterator[tuple[bytes, Record]]:
        """The keys of a range and their values."""
        self._check(READ, first, last)
        return self._keys.scan(first, last, revision, reverse=reverse)

    def names(self, first: bytes, last: bytes) -> Iterator[bytes]:
        """The keys of a range."""
        self._check(WRITE, first, last)
        return self._keys.names(first, last)

    def transitions(self, first: bytes, last: bytes, after: int) -> Iterator[Transition]:
        """What was changed in a range."""
        self._check(READ, first, last)
        return self._keys.transitions(first, last, after)

    def is_changed(self, first: bytes, last: bytes, since: int) -> bool:
        """Whether anything was changed there."""
        self._check(READ, first, last)
        return self._keys.is_changed(first, last, since)

    def put(self, key: bytes, value: bytes, lease: int = 0) -> None:
        """Set the value."""
        self._check_key(WRITE, key)
        if lease:
            self._check_attaching(key, lease)
        self._keys.put(key, value, lease)

    def append(self, key: bytes, value: bytes) -> None:
        """Append to the value."""
        self._check_key(WRITE, key)
        self._keys.append(key, value)

    def delete(self, key: bytes) -> None:
        """Delete the key."""
        self._check_key(WRITE, key)
        self._keys.delete(key)

    @property
    def leases(self) -> Iterable[int]:
        """All leases: a lease has no owner."""
        return self._keys.leases

    def grant(self, lease: int, ttl_ms: int) -> int:
        """Everybody may have leases."""
        return self._keys.grant(lease, ttl_ms)

    def renew(self, lease: int) -> bool:
        """Renew a lease; any user that knows its number may."""
        return self._keys.renew(lease)

    def revoke(self, lease: int) -> bool:
        """End a lease, if the user may write all of its keys."""
        self._check_lease(WRITE, lease)
        return self._keys.revoke(lease)

    def time_to_live(self, lease: int) -> tuple[int, int, tuple[Any, ...]] | None:
        """The time that a lease has left, if the user may read all of its keys."""
        self._check_lease(READ, lease)
        return self._keys.time_to_live(lease)

    @contextmanager
    def space(self, name: bytes) -> Iterator[None]:
        """The keys of another space; those of the users are for administrators."""
        if name == USERS:
            _refuse()
        outer, self._space = self._space, name
        try:
            with self._keys.space(name):
                yield
        finally:
            self._space = outer

    def execute(self, operation: Operation) -> Any:  # noqa: ANN401 - as it is defined
        """Do another operation, with the same limits."""
        return make(command_of(OPERATIONS, operation[0]), operation[1:]).apply(self)

    @property
    def wanted_leader(self) -> int | None:
        """Only administrators ask for a leader."""
        return self._keys.wanted_leader

    @wanted_leader.setter
    def wanted_leader(self, _: int | None) -> None:
        _refuse()

    def set_member(self, _: int, __: MemberAddress | None) -> None:
        """Change a member; only administrators may call this and the methods below."""
        _refuse()

    def compact(self, _: int) -> None:
        """Forget the past."""
        _refuse()

    def raise_revision(self, _: int) -> bool:
        """Go on from another revision."""
        _refuse()

    def create_space(self, _: bytes, __: int, ___: int) -> bool:
        """Create a space."""
        _refuse()

    def drop_space(self, _: bytes) -> bool:
        """Forget a space."""
        _refuse()

    def first_forbidden(self, operations: Iterable[Operation]) -> int | None:
        """The place of the first write that names a key which this user may not write."""
        for place, operation in enumerate(operations):
            written = written_key(operation)
            if written is not None and not self._allows_key(WRITE, *written):
                return place
        return None

    def _check_key(self, may: int, key: bytes) -> None:
        if not self._guard.allows(may, self._space, key, key + b"\0"):
            _refuse()

    def _check(self, may: int, first: bytes, last: bytes) -> None:
        if not self._guard.allows(may, self._space, first, last):
            _refuse()

    def _check_attaching(self, key: bytes, lease: int) -> None:
        """A stranger's key would keep the holder of a lease from ending it.

        The first key mostly decides: to look at thousands with each put would take too long.
        """
        first = self._first_key(lease)
        if first is not None and self._allows_key(WRITE, *first):
            return
        record = self._keys.record(key)
        if record is None or record.lease != lease:
            self._check_lease(WRITE, lease)

    def _allows_key(self, may: int, space: bytes, key: bytes) -> bool:
        return space != USERS and self._guard.allows(may, space, key, key + b"\0")

    def _check_lease(self, may: int, lease: int) -> None:
        found = self._keys.time_to_live(lease)
        for space, key in found[2] if found else ():
            if not self._allows_key(may, space, key):
                _refuse()


def keys_of(user: bytes | None, keys: Keys, find: Find, first_key: FirstKey) -> Keys:
    """The keys as that user sees them; None stands for a client that has not logged in."""
    if user == OPERATOR or find(LIMITED) is None:
        return keys
    guard = Guard(()) if user is None else guard_of(user, find)
    return keys if guard.is_admin else GuardedKeys(keys, guard, first_key)


def user_of(name: bytes, find: Find) -> User | None:
    """A user by name; a damaged record lets nobody in."""
    value = find(USER + name)
    try:
        return decode_user(value) if value is not None else None
    except CodecError:
        return None


def guard_of(name: bytes, find: Find) -> Guard:
    """What that user may do; nothing, if there is none."""
    user = user_of(name, find)
    permissions: list[Permission] = []
    for role in user.roles if user else ():
        value = find(ROLE + role)
        try:
            permissions += decode_role(value) if value is not None else ()
        except CodecError:
            continue  # a damaged role allows nothing
    return Guard(permissions)


def _joined(permissions: Iterable[Permission], may: int, space: bytes | None) -> Ranges:
    """The ranges in which this action is allowed in that space, merged where they touch."""
    found = sorted(
        (permission.first, permission.last)
        for permission in permissions
        if permission.may & may and permission.space in (None, space)
    )
    joined: Ranges = []
    for first, last in found:
        if joined and (not joined[-1][1] or first <= joined[-1][1]):
            begin, end = joined[-1]
            joined[-1] = begin, max(end, last) if end and last else b""
        else:
            joined.append((first, last))
    return joined


def _refuse() -> NoReturn:
    raise Rejected(ErrorCode.PERMISSION_DENIED, 0)
