"""Users, roles and permission checks.

Users and roles are ordinary keys in the space `kvorum.users` (messages/access.py). `Logins` knows
the user of each connection, and `Authorizer.guard` returns that user's permissions as a `Guard`.
It returns None if nothing is forbidden. With authentication, a connection without a login gets a
guard that allows nothing. Permissions are checked here:

- **Every request for keys** first passes `Admission`, which requires a login, and refuses the
  commands that only nodes may propose.
- **A read, a watch or a lease renewal** is checked each time that it runs. The command's view of
  the state has the guard, and checks every key or range (kv/state/view.py).
- **A write to an unsharded space** is checked in the same way while it is applied
  (kv/state/write_txn.py), so every replica allows or denies it at the same revision. `Admission`
  makes an early check too, but only to keep forbidden writes out of the log.
- **A write to a sharded space** is checked only by `Admission`, on the leader. The users are in
  another Raft group, which each node applies at its own pace, so replicas could disagree. While
  a node's copy of them may be outdated, its sharded regions serve only the operator.
- **A transaction across regions** also needs access to the other regions that it names
  (kv/state/sharded/two_phase_checks.py).
- **A write to the users during a restore** needs the restore's session or an administrator's
  login, even while authentication is disabled (kv/state/key_writer.py).
- **A request about the node**, such as listing its clients, is checked by `Logins.require_admin`.

A node that is joining or replaying its log makes none of these checks, and sends every client but
the operator away (`Logins.can_judge`).
"""

from bisect import bisect_right
from collections.abc import Callable, Iterable
from functools import cache
from operator import itemgetter

from ..messages.access import (
    ADMIN,
    AUTH_ENABLED,
    OPERATOR,
    ROLE_PREFIX,
    USER_PREFIX,
    USERS,
    WRITE,
    Permission,
    User,
    decode_role,
    decode_user,
)
from ..messages.codec import CodecError
from ..messages.errors import ErrorCode
from ..messages.regions import union
from .commands import COMMANDS, OPCODES
from .commands.command import Command, Rejected
from .commands.spec import Scope, accesses_of
from .commands.transaction import Transaction

Ranges = tuple[tuple[bytes, bytes], ...]
"""Sorted, disjoint ranges `[start, end)`. An empty end is unbounded."""

_START = itemgetter(0)


class Guard:
    """The combined permissions of a user who is not an administrator."""

    def __init__(self, permissions: Iterable[Permission]) -> None:
        self._permissions = tuple(permissions)
        self._spaces = {permission.space for permission in self._permissions}
        self._ranges: dict[tuple[int, bytes | None], Ranges] = {}

    def allows(self, action: int, space: bytes, start: bytes, end: bytes) -> bool:
        """Return whether `action` (READ or WRITE) is allowed on all of `[start, end)`."""
        if space == USERS:
            return False
        # otherwise requests for nonexistent spaces could fill the cache
        scope = space if space in self._spaces else None
        ranges = self._ranges.get((action, scope))
        if ranges is None:
            ranges = self._ranges[action, scope] = self._merged_ranges(action, scope)
        index = bisect_right(ranges, start, key=_START) - 1
        if index < 0:
            return False
        _, allowed_end = ranges[index]
        return not allowed_end or (end != b"" and (end <= allowed_end or start >= end))

    def has_access_to(self, space: bytes) -> bool:
        """Return whether the user has any permission in a space."""
        return space in self._spaces or None in self._spaces

    @property
    def may_write(self) -> bool:
        """Whether the user may write any key."""
        return any(permission.actions & WRITE for permission in self._permissions)

    def allows_key(self, action: int, space: bytes, key: bytes) -> bool:
        """Return whether `action` is allowed on one key."""
        return self.allows(action, space, key, key + b"\0")

    def allows_command(self, command: Command) -> bool:
        """Return whether the user's permissions allow a command, judging only by its arguments.

        Checks that need stored data, such as the keys attached to a lease, happen when it runs. As
        in etcd, a transaction needs permission for all its compares and for both branches. A
        command without a declaration is never allowed.
        """
        if type(command) not in OPCODES:
            return False
        spec = COMMANDS[OPCODES[type(command)]]
        if spec.needs_admin:
            return False
        for action, space, keys in accesses_of(command):
            if not self.allows(action, space or b"", *keys):
                return False
        if type(command) is Transaction:
            return all(map(self.allows_command, (*command.then, *command.otherwise)))
        if spec.scope is Scope.NESTED:
            *_, part = command
            return self.allows_command(part)
        return True

    def check(self, action: int, space: bytes, start: bytes, end: bytes) -> None:
        """Reject the current command unless `action` is allowed on all of `[start, end)`."""
        if not self.allows(action, space, start, end):
            raise Rejected(ErrorCode.PERMISSION_DENIED)

    def check_key(self, action: int, space: bytes, key: bytes) -> None:
        """Reject the current command unless `action` is allowed on the key."""
        self.check(action, space, key, key + b"\0")

    def _merged_ranges(self, action: int, space: bytes | None) -> Ranges:
        return union(
            (permission.start, permission.end)
            for permission in self._permissions
            if permission.actions & action and permission.space in (None, space)
        )


class Authorizer:
    """Looks up users and their permissions, and caches them until `invalidate` is called.

    Args:
        read: Returns the value of a key in the users keyspace, or None if the key is missing.

    Attributes:
        is_enabled: Whether clients have to log in.
        guard: Returns a user's permissions, or None if the user may do everything. A name of None
            stands for a client that has not logged in.
    """

    def __init__(self, read: Callable[[bytes], bytes | None]) -> None:
        self._read = read
        self._users: dict[bytes, User] = {}
        self.guard = cache(self._load_guard)
        self.invalidate()

    def invalidate(self) -> None:
        """Drop the cached users and permissions, because the stored ones may have changed."""
        self.guard.cache_clear()
        self._users.clear()
        self.is_enabled = self._read(AUTH_ENABLED) is not None

    def user(self, name: bytes) -> User | None:
        """Return a user, or None if there is none or its record is malformed."""
        if name not in self._users and (value := self._read(USER_PREFIX + name)) is not None:
            try:
                self._users[name] = decode_user(value)
            except CodecError:
                return None
        return self._users.get(name)

    def is_admin(self, name: bytes | None) -> bool:
        """Return whether a user may do everything even if authentication is enabled."""
        return name == OPERATOR or any(each.actions & ADMIN for each in self._permissions(name))

    def _load_guard(self, name: bytes | None) -> Guard | None:
        if not self.is_enabled or self.is_admin(name):
            return None
        return Guard(self._permissions(name))

    def _permissions(self, name: bytes | None) -> list[Permission]:
        user = None if name is None else self.user(name)
        permissions: list[Permission] = []
        for role in user.roles if user else ():
            value = self._read(ROLE_PREFIX + role)
            try:
                permissions += decode_role(value) if value is not None else ()
            except CodecError:
                continue  # a malformed role grants nothing
        return permissions
