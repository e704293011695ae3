"""Builds the log entry that enables authentication and creates a new cluster's first user."""

from ...messages import access
from ...messages.client import VALUE_BYTES_LIMIT
from ...messages.codec import INTEGER_MAX
from ...messages.payload import Payload, SessionOpen, SessionWrite, encode_payload
from ...messages.peer import COMMAND, Entry
from ..commands import encode
from ..commands.command import Key, Name, Value
from ..commands.put import Put
from ..commands.spaces import CreateSpace
from .machine import INITIAL_FEATURE_LEVEL

SESSION = 1


def initial_auth_entry(key_digest: str) -> Entry:
    """Return the log entry that makes a new cluster start with authentication enabled.

    The entry has term 1 and also adds an administrator. `key_digest` is the hex-encoded digest of
    the administrator's login key. Each initial member builds the entry itself and all copies must
    be identical, so the entry must depend on nothing else.
    """
    digest = bytes.fromhex(key_digest)
    salt = access.digest_of(digest).hex()[: access.SALT_DIGITS]
    user = access.User(salt, (digest,), (access.INITIAL_ADMIN,))
    records = {
        access.ROLE_PREFIX + access.INITIAL_ADMIN: access.encode_role(
            (access.Permission(access.ADMIN, None),)
        ),
        access.USER_PREFIX + access.INITIAL_ADMIN: access.encode_user(user),
        access.AUTH_ENABLED: b"",
    }
    space = Name(access.USERS)
    operations = (
        encode(CreateSpace(space, INTEGER_MAX, VALUE_BYTES_LIMIT)),
        *(encode(Put(Key(key), Value(value), space)) for key, value in records.items()),
    )
    write = SessionWrite(SESSION, 1, 1, operations, access.OPERATOR)
    payload = Payload(INITIAL_FEATURE_LEVEL, 0, 0, (SessionOpen(SESSION, INTEGER_MAX), write))
    return Entry(1, COMMAND, encode_payload(payload))
