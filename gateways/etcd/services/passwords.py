"""Converts passwords between etcd's bcrypt hashes and native digests, as their users log in.

An import stores etcd's bcrypt hash as one of the user's digests. No secret matches it, and whatever
revokes a password removes it. Only a gateway ever sees the password, so only it can check the hash,
or compute one for a snapshot. Hashing blocks the event loop, so it needs a thread of its own.
"""

import re
from base64 import b64decode
from contextlib import suppress

import bcrypt

from ....client import AsyncClerk, op
from ....client.admin.auth import update_user
from ....client.link import perform
from ....kv.clerk.op.admin import backup_record
from ....messages import access
from .errors import IMPORTING, INVALID_MANAGEMENT, failed

BCRYPT_PASSWORD_BYTES = 72
"""A login at etcd ignores the rest of a longer password, which etcd 3.7 refuses to set."""

BCRYPT_COST = 10
"""etcd's default."""

_BCRYPT = re.compile(rb"\$2[abxy]\$\d\d\$[./A-Za-z0-9]{53}")


def is_bcrypt(digest: bytes) -> bool:
    return _BCRYPT.fullmatch(digest) is not None


def etcd_hash(password: str) -> bytes:
    """Return a password's bcrypt hash, or b"" if it is empty or does not fit into one."""
    salt = bcrypt.gensalt(BCRYPT_COST, b"2a")
    return bcrypt.hashpw(password.encode(), salt) if password and _fits(password) else b""


async def keep_etcd_hash(operator: AsyncClerk, name: str, password: str, secret: bytes) -> None:
    """Store the bcrypt hash of a password that has been verified, unless the user has one."""
    users = operator.space(access.USERS)
    key = access.USER_PREFIX + name.encode()
    if _fits(password) and (item := await users.lookup(key)):
        user = access.decode_user(item.value)
        if not user.etcd_hash and access.matches_any(secret, user.digests[:1]):
            write = op.put(key, access.encode_user(user._replace(etcd_hash=etcd_hash(password))))
            await users.txn([op.mod_revision(key) == item.mod_revision], [write])


async def set_hashed_password(admin: AsyncClerk, name: str, encoded: str) -> None:
    """Replace a user's password with a bcrypt hash in base64. An empty one matches no password."""
    digest = b""
    with suppress(ValueError):
        digest = b64decode(encoded)
    if encoded and not is_bcrypt(digest):
        raise failed(INVALID_MANAGEMENT)
    digests = (digest,) if digest else ()
    await perform(admin, update_user(name, lambda user: user.with_digests(digests)))


async def convert_password(operator: AsyncClerk, name: str, password: str) -> bool:
    """Replace a user's imported hash with a native digest, if the password matches it.

    Return whether the password is now valid, which it also is if another login converted it first.
    """
    users, key = operator.space(access.USERS), access.USER_PREFIX + name.encode()
    while True:
        item = await users.lookup(key)
        if (await operator.call(backup_record())).is_importing:
            raise failed(IMPORTING)  # the import would find that the user differs from its source
        # An unknown user's password is hashed too, or the response time would give that away.
        user = access.decode_user(item.value) if item else access.User("", (), ())
        secret = access.password_secret(password, user.salt)
        digest = access.digest_of(secret)
        digests = tuple(digest if _matches(password, each) else each for each in user.digests)
        if item is None or digests == user.digests:
            return access.matches_any(secret, digests)
        hashed = user.digests[0] if _fits(password) else b""
        write = op.put(key, access.encode_user(user.with_digests(digests, hashed)))
        if (await users.txn([op.mod_revision(key) == item.mod_revision], [write])).succeeded:
            return True


def _fits(password: str) -> bool:
    """Return whether no shorter password would match this one's bcrypt hash.

    bcrypt appends a NUL byte, and then repeats or truncates the password to 72 bytes.
    """
    return len(password.encode()) <= BCRYPT_PASSWORD_BYTES and "\0" not in password


def _matches(password: str, digest: bytes) -> bool:
    if is_bcrypt(digest):
        with suppress(ValueError):  # etcd stores any hash that a client sends
            return bcrypt.checkpw(password.encode()[:BCRYPT_PASSWORD_BYTES], digest)
    return False
