"""Manages the users of a cluster, and the roles that say what they may do.

They lie in a space of their own, so they are changed by the same calls as all else, hold on every
node from the same revision on, and are in each backup.
"""

import secrets
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Literal, NamedTuple

from ..kv.client import op
from ..kv.client.op import Text, range_of, value_of
from ..messages.access import (
    ADMIN,
    AUTH_ENABLED,
    PASSWORD_BYTES,
    READ,
    ROLE_PREFIX,
    SALT_DIGITS,
    SECRETS_MAX,
    USER_PREFIX,
    USERS,
    WRITE,
    Permission,
    User,
    decode_role,
    decode_user,
    digest_of,
    encode_role,
    encode_user,
    password_secret,
)
from ..recipes.both_clerks import AnyClerk, Recipe, Steps, for_both_clerks
from .errors import NoSuchSpace

SECRET_BYTES = PASSWORD_BYTES + 8
FINGERPRINT_DIGITS = 12

May = Literal["read", "write", "admin"]
KINDS: dict[May, int] = {"read": READ, "write": WRITE, "admin": ADMIN}


class UserInfo(NamedTuple):
    """What an administrator sees of a user."""

    name: str
    roles: list[str]
    fingerprints: list[str]  # of its secrets, the oldest first


class Users(Recipe[AnyClerk]):
    """All users of a cluster, for its administrators.

    A client that can read cluster.key is an administrator, so the operator is never locked out.
    """

    def __init__(self, clerk: AnyClerk) -> None:
        super().__init__(clerk)
        self._space = clerk.space(USERS)

    @for_both_clerks
    def limit(self) -> Steps[None]:
        """From now on, serve only users, and only what their roles allow."""
        yield self.clerk.create_space(USERS)
        yield self._space.put(AUTH_ENABLED, b"")

    @for_both_clerks
    def unlimit(self) -> Steps[None]:
        """Serve everybody; the users stay."""
        yield self.clerk.create_space(USERS)
        yield self._space.delete(AUTH_ENABLED)

    @for_both_clerks
    def is_limited(self) -> Steps[bool]:
        """Whether only users are served."""
        with suppress(NoSuchSpace):
            return (yield self._space.get(AUTH_ENABLED, None)) is not None
        return False

    @for_both_clerks
    def add(self, name: str, password: str = "", roles: Iterable[str] = ()) -> Steps[bytes]:
        """Add a user; returns its secret, a new one where no password is given."""
        salt = secrets.token_hex(SALT_DIGITS // 2)
        secret = password_secret(password, salt) if password else secrets.token_bytes(SECRET_BYTES)
        user = User(salt, (digest_of(secret),), tuple(role.encode() for role in roles))
        key = _key(USER_PREFIX, name)
        yield self.clerk.create_space(USERS)
        if not (yield self._space.create(key, encode_user(user))):
            raise ValueError(f"there is a user {name} already")
        return secret

    @for_both_clerks
    def remove(self, name: str) -> Steps[None]:
        """Remove a user; its connections are served no more."""
        yield from self._change_user(name, lambda _: None)

    @for_both_clerks
    def set_password(self, name: str, password: str) -> Steps[None]:
        """Set a user's password, and revoke all of its keys."""

        def change(user: User) -> User:
            return user._replace(digests=(digest_of(password_secret(password, user.salt)),))

        yield from self._change_user(name, change)

    @for_both_clerks
    def add_key(self, name: str) -> Steps[bytes]:
        """Add a secret to a user; the earlier ones stay valid until they are revoked."""
        secret = secrets.token_bytes(SECRET_BYTES)

        def change(user: User) -> User:
            if len(user.digests) >= SECRETS_MAX:
                raise ValueError(f"{name} has {SECRETS_MAX} keys: revoke one first")
            return user._replace(digests=(*user.digests, digest_of(secret)))

        yield from self._change_user(name, change)
        return secret

    @for_both_clerks
    def revoke_key(self, name: str, fingerprint: str) -> Steps[None]:
        """Revoke a secret; connections that logged in with it are served no more."""

        def change(user: User) -> User:
            rest = tuple(found for found in user.digests if _fingerprint(found) != fingerprint)
            if rest == user.digests:
                raise LookupError(f"{name} has no key {fingerprint}")
            return user._replace(digests=rest)

        yield from self._change_user(name, change)

    @for_both_clerks
    def give(self, name: str, role: str) -> Steps[None]:
        """Give a role to a user."""

        def change(user: User) -> User:
            return user._replace(roles=tuple(sorted({*user.roles, role.encode()})))

        yield from self._change_user(name, change)

    @for_both_clerks
    def take(self, name: str, role: str) -> Steps[None]:
        """Take a role from a user."""

        def change(user: User) -> User:
            return user._replace(
                roles=tuple(found for found in user.roles if found != role.encode())
            )

        yield from self._change_user(name, change)

    @for_both_clerks
    def allow(
        self,
        role: str,
        may: May,
        prefix: Text | None = None,
        first: Text = b"",
        last: Text = b"",
        space: Text | None = None,
    ) -> Steps[None]:
        """Let a role do this with a range of keys, all keys by default; the role may be new."""
        if may == "admin" and (prefix or first or last or space is not None):
            raise ValueError(
                "admin allows everything, everywhere: for some keys allow read and write"
            )
        where = None if space is None else value_of(space)
        permission = Permission(KINDS[may], where, *range_of(prefix, first, last))
        yield self.clerk.create_space(USERS)
        yield from self._change_role(role, lambda found: _with(found, permission))

    @for_both_clerks
    def forbid(
        self,
        role: str,
        may: May,
        prefix: Text | None = None,
        first: Text = b"",
        last: Text = b"",
        space: Text | None = None,
    ) -> Steps[None]:
        """Take back exactly what `allow` has allowed."""
        where = None if space is None else value_of(space)
        permission = Permission(KINDS[may], where, *range_of(prefix, first, last))

        def change(found: tuple[Permission, ...]) -> tuple[Permission, ...]:
            if permission not in found:
                raise LookupError(f"{role} has no such permission")
            return tuple(other for other in found if other != permission)

        yield from self._change_role(role, change)

    @for_both_clerks
    def add_role(self, role: str) -> Steps[None]:
        """Add a role that allows nothing yet."""
        yield self.clerk.create_space(USERS)
        if not (yield self._space.create(_key(ROLE_PREFIX, role), encode_role(()))):
            raise ValueError(f"there is a role {role} already")

    @for_both_clerks
    def change_role(
        self, role: str, change: Callable[[tuple[Permission, ...]], tuple[Permission, ...]]
    ) -> Steps[None]:
        """Replace a role's permissions by a function of them; the role may be new."""
        yield self.clerk.create_space(USERS)
        yield from self._change_role(role, change)

    @for_both_clerks
    def remove_role(self, role: str) -> Steps[None]:
        """Forget a role, and take it from all users."""
        if not (yield self._space.delete(_key(ROLE_PREFIX, role))):
            raise LookupError(f"there is no role {role}")
        for user in (yield from self._users()):
            if role in user.roles:
                yield self.take(user.name, role)

    @for_both_clerks
    def users(self) -> Steps[list[UserInfo]]:
        """All users, by name."""
        return (yield from self._users())

    @for_both_clerks
    def roles(self) -> Steps[dict[str, tuple[Permission, ...]]]:
        """All roles, and what they allow."""
        try:
            page = yield self._space.page(*range_of(ROLE_PREFIX))
        except NoSuchSpace:
            return {}
        return {_name(ROLE_PREFIX, item.key): decode_role(item.value) for item in page.items}

    def _users(self) -> Steps[list[UserInfo]]:
        found: list[UserInfo] = []
        rest: tuple[bytes, bytes] | None = range_of(USER_PREFIX)
        while rest:
            try:
                page = yield self._space.page(*rest)
            except NoSuchSpace:
                break
            for item in page.items:
                _, digests, roles = decode_user(item.value)
                names = [role.decode() for role in roles]
                found.append(
                    UserInfo(_name(USER_PREFIX, item.key), names, list(map(_fingerprint, digests)))
                )
            rest = page.rest
        return found

    def _change_user(self, name: str, change: Callable[[User], User | None]) -> Steps[None]:
        def replace(value: bytes | None) -> bytes | None:
            if value is None:
                raise LookupError(f"there is no user {name}")
            changed = change(decode_user(value))
            return changed and encode_user(changed)

        yield from self._change(_key(USER_PREFIX, name), replace)

    def _change_role(
        self, role: str, change: Callable[[tuple[Permission, ...]], tuple[Permission, ...]]
    ) -> Steps[None]:
        def replace(value: bytes | None) -> bytes:
            return encode_role(change(decode_role(value) if value is not None else ()))

        yield from self._change(_key(ROLE_PREFIX, role), replace)

    def _change(self, key: bytes, replace: Callable[[bytes | None], bytes | None]) -> Steps[None]:
        """Replace a record by a function of it; retry if another client changed it first."""
        while True:
            item = yield self._space.lookup(key)
            value = replace(item.value if item else None)
            write = op.delete(key) if value is None else op.put(key, value)
            unchanged = op.mod_revision(key) == (item.mod_revision if item else 0)
            if (yield self._space.txn(when=[unchanged], then=[write])).succeeded:
                return


def _key(kind: bytes, name: str) -> bytes:
    if not name:
        raise ValueError("a user or role has a name")
    return kind + name.encode()


def _name(kind: bytes, key: bytes) -> str:
    return key.removeprefix(kind).decode(errors="replace")


def _fingerprint(digest: bytes) -> str:
    """What people tell keys apart by."""
    return digest.hex()[:FINGERPRINT_DIGITS]


def _with(permissions: tuple[Permission, ...], added: Permission) -> tuple[Permission, ...]:
    return permissions if added in permissions else (*permissions, added)
