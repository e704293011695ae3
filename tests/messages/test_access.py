"""messages/access.py: users and roles as they are kept, and the secrets behind them."""

import msgpack
import pytest

from kvorum.messages.access import (
    READ,
    Permission,
    User,
    decode_role,
    decode_user,
    digest_of,
    encode_role,
    encode_user,
    matches_any,
    operator_secret,
    password_secret,
)
from kvorum.messages.codec import CodecError

USER_PREFIX = User("salt", (b"digest",), (b"reader", b"writer"))
ROLE_PREFIX = (Permission(READ, None), Permission(READ, b"space", b"a", b"b"))


def test_records_survive_their_bytes():
    """Type and fields are the same."""
    assert decode_user(encode_user(USER_PREFIX)) == USER_PREFIX
    assert decode_role(encode_role(ROLE_PREFIX)) == ROLE_PREFIX


@pytest.mark.parametrize(
    "record", [b"", b"\xc1", 5, [1], ["s", 1, []], ["s", [1], []], [0, [], []]]
)
def test_a_damaged_user_is_none(record):
    """A CodecError, whatever it is."""
    with pytest.raises(CodecError):
        decode_user(record if isinstance(record, bytes) else msgpack.packb(record))


@pytest.mark.parametrize(
    "role", [5, [1], [[1, None, b""]], [[b"", None, b"", b""]], [[1, 5, b"", b""]]]
)
def test_a_damaged_role_is_none(role):
    """A CodecError, whatever it is."""
    with pytest.raises(CodecError):
        decode_role(msgpack.packb(role))


def test_a_secret_is_known_by_its_digest():
    """That of a password, or of the cluster's key."""
    secret = password_secret("password", "salt")

    assert matches_any(secret, (digest_of(b"other"), digest_of(secret)))
    assert not matches_any(secret, (digest_of(password_secret("password", "other salt")),))
    assert operator_secret(b"key") != operator_secret(b"another key")
