"""The entries of the threat model in the security guide that no other test proves."""

import time
from contextlib import closing

import pytest

from kvorum import Clerk, PermissionDenied
from kvorum.client import Credentials
from kvorum.gateways.etcd.services.tokens import Tokens
from kvorum.messages.access import USER_PREFIX, USERS, digest_of
from kvorum.messages.errors import ErrorCode
from kvorum.net.curve import ConnectionAttempt
from kvorum.net.keys import KeySource
from kvorum.net.sockets import Context
from tests.support.waiting import DEADLINE_S, until

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def operator(shared_cluster):
    cluster = shared_cluster.get(1, {"client_encryption": "always"})
    with Clerk(
        cluster.target(), login=KeySource(cluster.key).operator(), timeout=DEADLINE_S
    ) as clerk:
        clerk.admin.grant_permission("reader", "read")
        clerk.admin.enable_auth()
        yield clerk


def test_a_user_who_may_read_all_keys_cannot_list_users(operator):
    secret = operator.admin.add_user("ann", roles=["reader"])
    with operator.as_user(Credentials("ann", secret=secret)) as ann:
        assert ann.count() == 0
        with pytest.raises(PermissionDenied):
            ann.admin.users()


def test_neither_a_stored_user_nor_a_token_is_a_login(operator):
    """A backup copies the stored record."""
    secret = operator.admin.add_user("bob", "sesame", roles=["reader"])
    record = operator.space(USERS).get(USER_PREFIX + b"bob")
    token = Tokens(operator._credentials.secret).issue(f"bob.{secret.hex()}", time.time())

    assert digest_of(secret) in record
    assert not any(each in record for each in (secret, secret.hex().encode(), b"sesame"))
    for stolen in (digest_of(secret), bytes.fromhex(token)):
        with (
            operator.as_user(Credentials("bob", secret=stolen)) as thief,
            pytest.raises(PermissionDenied),
        ):
            thief.get("key")


def test_a_loopback_port_that_always_encrypts_refuses_plaintext(operator):
    (endpoint,) = operator.target.endpoints
    with Context() as context, closing(ConnectionAttempt(context, endpoint, b"")) as attempt:
        assert until(attempt.fault) in (ErrorCode.ENCRYPTED, ErrorCode.HUNG_UP)
