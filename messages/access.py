"""The storage format of users and roles, and the secrets that clients log in with.

Users and roles are ordinary keys in a space that only administrators can access. A change to them
takes effect at its revision, and they are included in snapshots and backups.
"""

import hashlib
import hmac
from collections.abc import Callable
from typing import NamedTuple

import msgpack
import msgspec

from .codec import CodecError
from .packing import pack

USERS = b"kvorum.users"
"""The name of the space that holds users and roles."""

AUTH_ENABLED = b"auth_enabled"
"""While this key exists in the users space, clients must log in."""

USER_PREFIX, ROLE_PREFIX = b"user/", b"role/"

READ, WRITE, ADMIN = 1, 2, 4
"""The action bits of a permission. ADMIN allows everything, in every space."""

OPERATOR = b""
"""The user name of a client that has cluster.key. It may do everything and cannot be locked out."""

SALT_DIGITS = 32

PASSWORD_BYTES = 32
"""The length of a login secret derived from a password. Random login keys are longer."""

SECRETS_MAX = 4
"""The most login secrets per user. Having several lets a user rotate them without downtime."""

INITIAL_ADMIN = b"admin"
"""The name of a cluster's first user, and of its role."""


class Credentials(NamedTuple):
    """A user name with either a password or a secret. The repr shows only the name.

    A login with cluster.key has `operator_secrets`, which takes precedence over `secret`. Given a
    server's public key, it returns only the secret that is derived from the same cluster key, so
    that an impostor with an old key never sees the new login. Given b"", it returns all secrets,
    the current one first.
    """

    user: str = ""  # empty for the operator, whose secret is derived from the cluster key
    password: str = ""
    secret: bytes = b""
    operator_secrets: Callable[[bytes], tuple[bytes, ...]] | None = None

    def __repr__(self) -> str:
        return f"Credentials(user={self.user!r})"


class User(NamedTuple):
    """A user's credentials and roles."""

    salt: str  # for deriving a secret from the password
    digests: tuple[bytes, ...]  # of the valid secrets; that of a password comes first
    roles: tuple[bytes, ...]
    etcd_hash: bytes = b""  # the password's bcrypt hash, which only etcd snapshots use

    def with_digests(self, digests: tuple[bytes, ...], etcd_hash: bytes = b"") -> User:
        """Replace the secrets. A password's `etcd_hash` lasts exactly as long as the password."""
        kept = self.etcd_hash if digests[:1] == self.digests[:1] else b""
        return self._replace(digests=digests, etcd_hash=etcd_hash or kept)


class Permission(NamedTuple):
    """Allows actions on the keys in `[start, end)`."""

    actions: int  # READ, WRITE and ADMIN bits
    space: bytes | None  # None for all spaces
    start: bytes = b""
    end: bytes = b""  # empty for no upper bound


def encode_user(user: User) -> bytes:
    """Encode a user for storage."""
    return pack(user)


def decode_user(value: bytes) -> User:
    """Decode a stored user, or raise CodecError if the record is malformed."""
    return _decode(value, User)


def encode_role(permissions: tuple[Permission, ...]) -> bytes:
    """Encode a role's permissions for storage."""
    return pack(permissions)


def decode_role(value: bytes) -> tuple[Permission, ...]:
    """Decode a stored role, or raise CodecError if the record is malformed."""
    # With the defaults of `Permission`, a truncated record would grant access to all keys.
    rows = _decode(value, list[tuple[int, bytes | None, bytes, bytes]])
    return tuple(map(Permission._make, rows))


def password_secret(password: str, salt: str) -> bytes:
    """Derive the login secret from a password with scrypt.

    This takes about 50 ms, which slows down password guessing.
    """
    return hashlib.scrypt(
        password.encode(), salt=salt.encode(), n=2**14, r=8, p=1, dklen=PASSWORD_BYTES
    )


def operator_secret(cluster_secret: bytes) -> bytes:
    """Derive the login secret of the operator, the built-in superuser, from cluster.key."""
    return hmac.digest(cluster_secret, b"operator", "sha256")


def digest_of(secret: bytes) -> bytes:
    """Return the digest that servers store instead of a secret. It cannot be used to log in."""
    return hashlib.sha256(secret).digest()


def matches_any(secret: bytes, digests: tuple[bytes, ...]) -> bool:
    """Return whether the secret matches one of the digests, comparing in constant time."""
    digest = digest_of(secret)
    matches = [hmac.compare_digest(digest, stored) for stored in digests]
    return True in matches


def _decode[T](value: bytes, kind: type[T]) -> T:
    try:
        return msgspec.convert(msgpack.unpackb(value), kind, builtin_types=(bytes,))
    except (ValueError, msgspec.ValidationError) as error:
        raise CodecError(f"malformed user or role record: {error}") from error
