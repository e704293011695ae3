"""Users and roles as they are stored in a space of their own, and the secrets of logins.

Only administrators see that space. It works like any other: what is written there holds from that
revision on, and goes into snapshots and backups with all else.
"""

import hashlib
import hmac
from typing import Any, NamedTuple

import msgpack

from .codec import CodecError

USERS = b"kvorum.users"
"""The space of users and roles. While it has the key LIMITED, clients must log in."""

LIMITED = b"limited"
USER, ROLE = b"user/", b"role/"
"""The prefixes of the keys of users and of roles in that space."""

READ, WRITE, ADMIN = 1, 2, 4
"""The bits of a permission; an administrator may do everything, everywhere."""

OPERATOR = b""
"""The user name of a client with cluster.key. It may do everything, and cannot be locked out."""

SALT_DIGITS = 32

PASSWORD_BYTES = 32
"""The length of a secret derived from a password. Keys are longer, so nodes tell them apart."""

SECRETS_MAX = 4
"""The most secrets of one user: a new one is handed out before the old one is revoked."""


class User(NamedTuple):
    """A user's credentials and roles."""

    salt: str  # of its password
    digests: tuple[bytes, ...]  # of its secrets
    roles: tuple[bytes, ...]


class Permission(NamedTuple):
    """What a role may do with the keys from first up to last, without it."""

    may: int
    space: bytes | None  # None: all
    first: bytes = b""
    last: bytes = b""  # empty: there is no end


def encode_user(user: User) -> bytes:
    """The bytes that are stored for a user."""
    packed: bytes = msgpack.packb(user)
    return packed


def decode_user(value: bytes) -> User:
    """What encode_user was given; CodecError if it is damaged."""
    salt, digests, roles = _unpack(value, 3)
    named = (*_texts(digests), *_texts(roles))
    if type(salt) is not str or not all(type(text) is bytes for text in named):
        raise CodecError("not a user")
    return User(salt, digests, roles)


def encode_role(permissions: tuple[Permission, ...]) -> bytes:
    """The bytes that are stored for a role."""
    packed: bytes = msgpack.packb(permissions)
    return packed


def decode_role(value: bytes) -> tuple[Permission, ...]:
    """What encode_role was given; CodecError if it is damaged."""
    found = []
    for raw in _unpack(value, None):
        if type(raw) is not tuple or len(raw) != len(Permission._fields):
            raise CodecError("not a permission")
        may, space, first, last = raw
        is_one = type(may) is int and (space is None or type(space) is bytes)
        if not (is_one and type(first) is type(last) is bytes):
            raise CodecError("a permission with a field of another type")
        found.append(Permission(*raw))
    return tuple(found)


def secret_of(password: str, salt: str) -> bytes:
    """The secret that a password stands for. It takes a client 50 ms, and so does each guess."""
    return hashlib.scrypt(
        password.encode(), salt=salt.encode(), n=2**14, r=8, p=1, dklen=PASSWORD_BYTES
    )


def operator_secret(cluster_secret: bytes) -> bytes:
    """The operator's secret, derived from the cluster's key."""
    return hmac.digest(cluster_secret, b"operator", "sha256")


def digest_of(secret: bytes) -> bytes:
    """The digest that servers keep of a secret; it is of no use for logging in."""
    return hashlib.sha256(secret).digest()


def is_known(secret: bytes, digests: tuple[bytes, ...]) -> bool:
    """Whether the secret matches one of these digests, compared in constant time."""
    digest = digest_of(secret)
    found = [hmac.compare_digest(digest, known) for known in digests]
    return True in found


def _unpack(value: bytes, length: int | None) -> tuple[Any, ...]:
    try:
        found = msgpack.unpackb(value, use_list=False)
    except ValueError as error:
        raise CodecError("not the record of a user or role") from error
    if type(found) is not tuple or length not in (None, len(found)):
        raise CodecError("not the record of a user or role")
    return found


def _texts(given: object) -> tuple[Any, ...]:
    if type(given) is not tuple:
        raise CodecError("not an array")
    return given
