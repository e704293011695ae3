"""Builds the log entries with which a new cluster starts, before any client's request."""

from ...messages import access
from ...messages.client import VALUE_BYTES_LIMIT
from ...messages.codec import INTEGER_MAX
from ...messages.hello import MemberState
from ...messages.payload import Payload, SessionOpen, SessionWrite, encode_payload
from ...messages.peer import COMMAND, Entry
from ..commands import encode
from ..commands.backups import BeginRestore
from ..commands.command import Key, Name, Value
from ..commands.put import Put
from ..commands.spaces import CreateSpace
from .machine import INITIAL_FEATURE_LEVEL

SESSION = 1


def initial_entries(state: MemberState) -> tuple[Entry, ...]:
    """Return a new cluster's first entries, which have term 1. There may be none.

    Each initial member builds them itself and all copies must be identical, so they must depend
    only on what the members have agreed on.
    """
    entries = []
    if state.starts_closed:
        entries.append(_closing_entry())
    if state.initial_admin:
        entries.append(_auth_entry(state.initial_admin))
    return tuple(entries)


def _closing_entry() -> Entry:
    close = encode(BeginRestore(fingerprint=0, revision=0))
    payload = Payload(INITIAL_FEATURE_LEVEL, 0, 0, (), operations=(close,))
    return Entry(1, COMMAND, encode_payload(payload))


def _auth_entry(key_digest: str) -> Entry:
    """Enable authentication, and add an administrator whose login key has this hex digest."""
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
