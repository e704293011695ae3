"""Adds a backup's users and roles to a cluster, which may have its own."""

from collections.abc import Callable
from typing import NamedTuple

from ..client import Clerk, NoSuchSpace, op
from ..messages.access import (
    ADMIN,
    AUTH_ENABLED,
    READ,
    ROLE_PREFIX,
    USER_PREFIX,
    USERS,
    WRITE,
    Permission,
    decode_role,
    decode_user,
    encode_user,
)
from ..messages.codec import CodecError
from ..messages.regions import contains, intersection, union
from .file import BackupReader
from .steps import entries_of

Records = dict[bytes, bytes]
"""The keys and values of the users' space."""

Role = tuple[Permission, ...]


class UserChanges(NamedTuple):
    """What a restore adds to the cluster's users and roles, by name."""

    users: list[bytes]
    roles: list[bytes]
    withheld: dict[bytes, list[bytes]]  # the roles that a user has in the backup, but does not get
    other_users: list[bytes]  # those of the cluster that are not as in the backup
    same_users: list[bytes]  # those that are, for example after an interrupted attempt


OnUserChanges = Callable[[UserChanges], object]
"""Called before the changes are written, so that an interruption cannot hide any of them."""


def add_missing_users(clerk: Clerk, backup: BackupReader, on_changes: OnUserChanges) -> None:
    """Add the users and roles that the cluster lacks. The backup's spaces must exist.

    An added user does not get a role that allows more in the cluster than in the backup.
    """
    saved = {each.key: each.value for each in entries_of(backup, USERS) if each.key != AUTH_ENABLED}
    space = clerk.space(USERS)
    try:
        existing = {item.key: item.value for item in space.scan()}
    except NoSuchSpace:  # neither the cluster nor the backup has ever had a user or role
        existing = {}
    missing, changes = plan_changes(saved, existing)
    on_changes(changes)
    space.batch(op.create(key, value) for key, value in missing.items())


def plan_changes(saved: Records, existing: Records) -> tuple[Records, UserChanges]:
    """Return the records to create, and their description."""
    saved_roles = _named(saved, ROLE_PREFIX)
    wider_roles = {
        name
        for name, value in _named(existing, ROLE_PREFIX).items()
        if not _covers(_permissions(saved_roles.get(name)), _permissions(value))
    }
    wanted = dict(saved)
    withheld = {}
    for name, value in _named(saved, USER_PREFIX).items():
        key = USER_PREFIX + name
        wanted[key], removed_roles = _without_roles(value, wider_roles)
        # An interrupted attempt may have added the user already.
        is_restored_user = key not in existing or existing[key] == wanted[key]
        if removed_roles and is_restored_user:
            withheld[name] = removed_roles
    missing = {key: value for key, value in wanted.items() if key not in existing}
    users = list(_named(missing, USER_PREFIX))
    roles = list(_named(missing, ROLE_PREFIX))
    others = {key: value for key, value in existing.items() if value != wanted.get(key)}
    other_users = list(_named(others, USER_PREFIX))
    same_users = [name for name in _named(existing, USER_PREFIX) if name not in other_users]
    return missing, UserChanges(users, roles, withheld, other_users, same_users)


def _named(records: Records, prefix: bytes) -> dict[bytes, bytes]:
    return {
        key.removeprefix(prefix): value for key, value in records.items() if key.startswith(prefix)
    }


def _without_roles(record: bytes, roles: set[bytes]) -> tuple[bytes, list[bytes]]:
    """Return a user's record without these roles, and those of them that it had."""
    try:
        user = decode_user(record)
    except CodecError:  # such a user cannot log in
        return record, []
    removed = [role for role in user.roles if role in roles]
    if not removed:
        return record, []
    kept = tuple(role for role in user.roles if role not in roles)
    return encode_user(user._replace(roles=kept)), removed


def _permissions(record: bytes | None) -> Role:
    """Decode a role. As on the nodes, a missing or malformed one grants nothing."""
    try:
        return () if record is None else decode_role(record)
    except CodecError:
        return ()


def _covers(role: Role, other: Role) -> bool:
    """Return whether `role` allows everything that `other` allows."""
    if any(permission.actions & ADMIN for permission in role):
        return True
    if any(permission.actions & ADMIN for permission in other):
        return False
    return all(
        _allows(role, action, permission)
        for permission in other
        for action in (READ, WRITE)
        if permission.actions & action
    )


def _allows(role: Role, action: int, wanted: Permission) -> bool:
    """Return whether `role` allows `action` on all keys of `wanted`."""
    keys = wanted.start, wanted.end
    if intersection(keys, keys) is None:  # the range is empty
        return True
    allowed = union(
        (permission.start, permission.end)
        for permission in role
        if permission.actions & action and permission.space in (None, wanted.space)
    )
    return any(contains(each, keys) for each in allowed)
