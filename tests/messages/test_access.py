"""The storage format of users and roles, and login secrets."""

import msgpack
import pytest

from kvorum.messages.access import (
    READ,
    Credentials,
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

USER = User("salt", (b"digest",), (b"reader", b"writer"))
ROLE = (Permission(READ, None), Permission(READ, b"space", b"a", b"b"))


def test_users_and_roles_round_trip():
    assert decode_user(encode_user(USER)) == USER
    assert decode_role(encode_role(ROLE)) == ROLE


@pytest.mark.parametrize(
    "record", [b"", b"\xc1", 5, [1], ["s", 1, []], ["s", [1], []], [0, [], []]]
)
def test_a_malformed_user_raises_codec_error(record):
    with pytest.raises(CodecError):
        decode_user(record if isinstance(record, bytes) else msgpack.packb(record))


@pytest.mark.parametrize(
    "role", [5, [1], [[1, None, b""]], [[b"", None, b"", b""]], [[1, 5, b"", b""]]]
)
def test_a_malformed_role_raises_codec_error(role):
    with pytest.raises(CodecError):
        decode_role(msgpack.packb(role))


def test_a_secret_matches_only_its_own_digest():
    secret = password_secret("password", "salt")

    assert matches_any(secret, (digest_of(b"other"), digest_of(secret)))
    assert not matches_any(secret, (digest_of(password_secret("password", "other salt")),))
    assert operator_secret(b"key") != operator_secret(b"another key")


def test_the_etcd_hash_lasts_as_long_as_its_password():
    user = USER._replace(etcd_hash=b"hash")

    assert user.with_digests((*user.digests, b"another secret")).etcd_hash == b"hash"
    assert user.with_digests((b"new password",)).etcd_hash == b""


def test_the_repr_of_credentials_hides_their_secrets():
    assert repr(Credentials("ann", "password", b"secret")) == "Credentials(user='ann')"
