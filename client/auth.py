"""The types and helpers behind the user and role methods of `clerk.admin`."""

import secrets
from typing import Literal, NamedTuple

from ..kv.clerk.op import Text, key_range, to_bytes
from ..messages.access import ADMIN, PASSWORD_BYTES, READ, SALT_DIGITS, WRITE, Permission

SECRET_BYTES = PASSWORD_BYTES + 8
"""The length of a login key.

It is longer than a secret derived from a password, so that servers can distinguish the two.
"""

FINGERPRINT_DIGITS = 12

Access = Literal["read", "write", "admin"]

ACCESS_BITS: dict[Access, int] = {"read": READ, "write": WRITE, "admin": ADMIN}


class UserInfo(NamedTuple):
    """A user's name, roles and credential fingerprints.

    There is one fingerprint for the password and one for each login key, oldest first.
    """

    name: str
    roles: list[str]
    fingerprints: list[str]


def new_salt() -> str:
    """Return a random salt for a user's password, as hex digits."""
    return secrets.token_hex(SALT_DIGITS // 2)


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
