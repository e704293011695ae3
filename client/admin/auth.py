"""Manages users and roles, which are keys in a reserved space.

The methods of `Admin` document the arguments and errors.
"""

import logging
import secrets
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Literal, NamedTuple

from ...kv.clerk import op
from ...kv.clerk.op import Request, Text
from ...kv.clerk.op.admin import list_regions
from ...kv.clerk.op.pagination import Paginator
from ...kv.clerk.op.requests import bind
from ...kv.clerk.op.values import BYTES, key_range, to_bytes
from ...messages import access as records
from ...messages.access import AUTH_ENABLED, ROLE_PREFIX, USER_PREFIX, USERS, Permission, User
from ...messages.client import ListedMember, Status
from ...messages.codec import INTEGER_MAX
from ...platforms.clocks import monotonic
from ..errors import NoSuchSpace, OutcomeUnknown
from ..procedures import POLL_S, ClientProcedure, Sleep, after_acceptance, call
from .nodes import known_members, read_statuses
from .status import leadership

logger = logging.getLogger("kvorum")

CONFIRM_TIMEOUT_S = 10.0
"""How long a change to users or roles waits for the nodes to apply it."""

Permissions = tuple[Permission, ...]

SECRET_BYTES = records.PASSWORD_BYTES + 8
"""The length of a login key.

It is longer than a secret derived from a password, so that servers can distinguish the two.
"""

FINGERPRINT_DIGITS = 12

Access = Literal["read", "write", "admin"]

ACCESS_BITS: dict[Access, int] = {
    "read": records.READ,
    "write": records.WRITE,
    "admin": records.ADMIN,
}


class UserInfo(NamedTuple):
    """A user's name, roles and credential fingerprints.

    There is one fingerprint for the password and one for each login key, oldest first.
    """

    name: str
    roles: list[str]
    fingerprints: list[str]


def new_secret() -> bytes:
    """Return a random login key."""
    return secrets.token_bytes(SECRET_BYTES)


def fingerprint_of(digest: bytes) -> str:
    """Return the fingerprint of a password or login key: the first hex digits of its digest."""
    return digest.hex()[:FINGERPRINT_DIGITS]


def make_permission(
    access: Access, prefix: Text | None, start: Text, end: Text, space: Text | None
) -> Permission:
    """Build a permission for a prefix, or for `[start, end)`. A `space` of None means all spaces.

    Raises:
        ValueError: `access` is invalid, or both a prefix and `start` or `end` were given.
    """
    if access not in ACCESS_BITS:
        raise ValueError(f"access must be 'read', 'write' or 'admin', not {access!r}")
    name = None if space is None else to_bytes(space)
    return Permission(ACCESS_BITS[access], name, *key_range(prefix, start, end))


def enable(*, confirms_only_if_sharded: bool = False) -> ClientProcedure[None]:
    """Enable authentication, and raise `OutcomeUnknown` unless every node confirms it.

    With `confirms_only_if_sharded`, a cluster without a sharded space needs only a quorum, as etcd
    does.
    """
    yield from call(op.create_space(USERS))
    # The change may revoke this client's own access, so only status requests can follow it.
    members = yield from (_members_if_sharded() if confirms_only_if_sharded else _members())
    yield from _call_users(op.put(AUTH_ENABLED, b""))
    if late := (yield from _late_nodes(members, needs_all=True)):
        raise OutcomeUnknown(
            f"authentication is enabled, but {_describe(late)} did not confirm it and may serve"
            " clients without a login; reconnect or stop those nodes, and retry"
        )


def disable() -> ClientProcedure[None]:
    with suppress(NoSuchSpace):
        yield from _change_users(op.delete(AUTH_ENABLED))


def is_enabled() -> ClientProcedure[bool]:
    with suppress(NoSuchSpace):
        return (yield from _call_users(op.contains(AUTH_ENABLED)))
    return False


def list_users() -> ClientProcedure[list[UserInfo]]:
    users = []
    for name, value in (yield from _list(USER_PREFIX)):
        user = records.decode_user(value)
        roles = [role.decode() for role in user.roles]
        fingerprints = [fingerprint_of(digest) for digest in user.digests]
        users.append(UserInfo(name, roles, fingerprints))
    return users


def add_user(
    name: str, password: str = "", *, roles: Iterable[str] = (), etcd_hash: bytes = b""
) -> ClientProcedure[bytes]:
    roles = tuple(roles)
    yield from _check_roles(roles)
    salt = secrets.token_hex(records.SALT_DIGITS // 2)
    secret = records.password_secret(password, salt) if password else new_secret()
    user = User(
        salt, (records.digest_of(secret),), tuple(role.encode() for role in roles), etcd_hash
    )
    if not (yield from _create(_key(USER_PREFIX, name), records.encode_user(user))):
        raise ValueError(f"user {name} already exists")
    return secret


def delete_user(name: str) -> ClientProcedure[None]:
    yield from update_user(name, lambda _: None)


def set_password(name: str, password: str, *, etcd_hash: bytes = b"") -> ClientProcedure[None]:
    """Set a password. With its bcrypt hash, `etcd_hash`, it also works in an etcd snapshot."""

    def update(user: User) -> User:
        return user.with_digests(
            (records.digest_of(records.password_secret(password, user.salt)),), etcd_hash
        )

    yield from update_user(name, update)


def add_key(name: str) -> ClientProcedure[bytes]:
    secret = new_secret()

    def update(user: User) -> User:
        if len(user.digests) >= records.SECRETS_MAX:
            raise ValueError(
                f"user {name} already has {records.SECRETS_MAX} keys; revoke one first"
            )
        return user._replace(digests=(*user.digests, records.digest_of(secret)))

    yield from update_user(name, update)
    return secret


def revoke_key(name: str, fingerprint: str) -> ClientProcedure[None]:

    def update(user: User) -> User:
        kept = tuple(each for each in user.digests if fingerprint_of(each) != fingerprint)
        if kept == user.digests:
            raise LookupError(f"user {name} has no key {fingerprint}")
        return user.with_digests(kept)

    yield from update_user(name, update)


def grant_role(name: str, role: str) -> ClientProcedure[None]:
    yield from _check_roles([role])

    def update(user: User) -> User:
        return user._replace(roles=tuple(sorted({*user.roles, role.encode()})))

    yield from update_user(name, update)


def revoke_role(name: str, role: str) -> ClientProcedure[None]:

    def update(user: User) -> User:
        return user._replace(roles=tuple(each for each in user.roles if each != role.encode()))

    yield from update_user(name, update)


def list_roles() -> ClientProcedure[dict[str, Permissions]]:
    return {name: records.decode_role(value) for name, value in (yield from _list(ROLE_PREFIX))}


def add_role(role: str) -> ClientProcedure[None]:
    if not (yield from _create(_key(ROLE_PREFIX, role), records.encode_role(()))):
        raise ValueError(f"role {role} already exists")


def delete_role(role: str) -> ClientProcedure[None]:
    existed = False
    with suppress(NoSuchSpace):
        existed = yield from _change_users(op.delete(_key(ROLE_PREFIX, role)))
    if not existed:
        raise LookupError(f"role {role} does not exist")
    advice = "revoke the role from any user that `kvorum user list` still shows with it"
    with after_acceptance(f"the deletion of role {role}", advice):
        for user in (yield from list_users()):
            if role in user.roles:
                with suppress(LookupError):  # the user has just been deleted
                    yield from revoke_role(user.name, role)


def grant_permission(role: str, added: Permission) -> ClientProcedure[None]:
    if added.actions == records.ADMIN and added != Permission(records.ADMIN, None):
        raise ValueError(
            "admin access cannot be limited to a key range or keyspace; grant read and write"
            " access instead"
        )
    yield from update_role(role, lambda old: old if added in old else (*old, added))


def revoke_permission(role: str, removed: Permission) -> ClientProcedure[None]:
    def update(permissions: Permissions) -> Permissions:
        if removed not in permissions:
            raise LookupError(f"role {role} has no such permission")
        return tuple(each for each in permissions if each != removed)

    with suppress(NoSuchSpace):
        return (yield from _update_role(role, update))
    raise LookupError(f"role {role} does not exist")


def update_role(role: str, update: Callable[[Permissions], Permissions]) -> ClientProcedure[None]:
    """Atomically replace a role's permissions with `update(permissions)`.

    The role is created if necessary. After a conflict, `update` is called again.
    """
    yield from call(op.create_space(USERS))
    yield from _update_role(role, update)


def _change_users[T](request: Request[T]) -> ClientProcedure[T]:
    """Execute a request that changes users, roles or the authentication setting.

    If a sharded keyspace exists, every node checks permissions itself, so this waits for all
    nodes to apply the change. If a node does not confirm it, this logs a warning.
    """
    # The change may revoke this client's own access, so only status requests can follow it.
    members = yield from _members_if_sharded()
    result = yield from _call_users(request)
    if late := (yield from _late_nodes(members, needs_all=False)):
        logger.warning(
            "%s did not confirm the change to users and roles, and may use the old ones for"
            " sharded spaces for up to 10 s",
            _describe(late),
        )
    return result


def _members() -> ClientProcedure[list[ListedMember]]:
    return [member for member in (yield from known_members()) if member.kind != "removed"]


def _members_if_sharded() -> ClientProcedure[list[ListedMember]]:
    listing = yield from call(list_regions(after=INTEGER_MAX))
    return (yield from _members()) if listing.spaces else []


def _describe(members: list[ListedMember]) -> str:
    return ", ".join(
        f"node {each.node} at {each.client or 'an unknown address'}" for each in members
    )


def _late_nodes(
    members: list[ListedMember], *, needs_all: bool
) -> ClientProcedure[list[ListedMember]]:
    """Wait for the members to catch up with the leader. Return those that are still behind.

    Unless `needs_all` is set, this does not wait for members that have never responded.
    """
    if not members:
        return []
    deadline = monotonic() + CONFIRM_TIMEOUT_S
    late = members
    awaited = {member.node for member in members if needs_all}
    term = index = 0
    while True:
        with after_acceptance("the change", "see `kvorum status` for nodes that are behind"):
            statuses = yield from read_statuses(each.client for each in members if each.client)
        responses = {status.node: status for status in statuses.values() if status}
        leader = _current_leader(members, responses)
        if leader and leader.term != term:
            # A new leader's commit index may lag, but its log has every committed entry.
            term = leader.term
            index = leader.last_index
        applied = {node for node, each in responses.items() if 0 < index <= each.applied_index}
        late = [member for member in late if member.node not in applied]
        awaited |= responses.keys()
        is_waiting = any(member.node in awaited for member in late)
        if not is_waiting or monotonic() >= deadline:
            return late
        yield Sleep(POLL_S)


def _list(prefix: bytes) -> ClientProcedure[list[tuple[str, bytes]]]:
    paginator = Paginator(prefix)
    items: list[op.Item] = []
    with suppress(NoSuchSpace):
        while (request := paginator.next()) is not None:
            items += paginator.take((yield from _call_users(request)))
    return [(one.key.removeprefix(prefix).decode(errors="replace"), one.value) for one in items]


def _create(key: bytes, value: bytes) -> ClientProcedure[bool]:
    yield from call(op.create_space(USERS))
    return (yield from _change_users(op.create(key, value)))


def _check_roles(roles: Iterable[str]) -> ClientProcedure[None]:
    for role in roles:
        if role not in (yield from list_roles()):
            raise LookupError(f"unknown role {role}: create it with `kvorum role add {role}`")


def update_user(name: str, update: Callable[[User], User | None]) -> ClientProcedure[None]:
    """Atomically replace a user with `update(user)`, or delete the user if that is None."""
    missing = LookupError(f"user {name} does not exist")

    def replace(value: bytes | None) -> bytes | None:
        if value is None:
            raise missing
        user = update(records.decode_user(value))
        return user and records.encode_user(user)

    try:
        yield from _update(_key(USER_PREFIX, name), replace)
    except NoSuchSpace:
        raise missing from None


def _update_role(role: str, update: Callable[[Permissions], Permissions]) -> ClientProcedure[None]:
    def replace(value: bytes | None) -> bytes:
        permissions = () if value is None else records.decode_role(value)
        return records.encode_role(update(permissions))

    yield from _update(_key(ROLE_PREFIX, role), replace)


def _update(key: bytes, replace: Callable[[bytes | None], bytes | None]) -> ClientProcedure[None]:
    """Read, modify and write a key, retrying if another client changed it in between."""
    while True:
        item = yield from _call_users(op.lookup(key))
        value = replace(item.value if item else None)
        write = op.delete(key) if value is None else op.put(key, value)
        unchanged = op.mod_revision(key) == (item.mod_revision if item else 0)
        result = yield from _change_users(op.txn([unchanged], [write]))
        if result.succeeded:
            return


def _call_users[T](request: Request[T]) -> ClientProcedure[T]:
    return call(bind(request, USERS, BYTES))


def _current_leader(members: list[ListedMember], statuses: dict[int, Status]) -> Status | None:
    """Return the leader's status, or None if there is no leader that is certainly current.

    If fewer than half of the voters responded, the others could have elected a newer leader.
    """
    voters = {member.node for member in members if member.kind == "voter"}
    if 2 * len(voters & statuses.keys()) < len(voters):
        return None
    leader = leadership(statuses.values()).leader
    return next((each for each in statuses.values() if each.name == leader), None)


def _key(prefix: bytes, name: str) -> bytes:
    if not name:
        raise ValueError("the name of a user or role must not be empty")
    return prefix + name.encode()
