"""Logging in when a server demands authentication."""

from kvorum.kv.clerk.outcomes import Failed, Ok
from kvorum.messages.access import Credentials, password_secret
from kvorum.messages.client import (
    ErrorResponse,
    Hello,
    Login,
    LoginResponse,
    ReadRequest,
    ReadResponse,
)
from kvorum.messages.errors import ErrorCode
from tests.kv.clerk.harness import unauthenticated_client, welcome


def test_only_the_salted_secret_is_sent_never_the_password():
    client, endpoint, _ = unauthenticated_client(Credentials("ann", "password"))

    ((_, hello), (_, salt_request)) = client.turn()
    assert isinstance(hello, Hello) and isinstance(salt_request, Login) and not salt_request.secret
    client.receive(endpoint, LoginResponse(salt_request.request_id, "", "salt"))
    ((_, hello), (login_endpoint, login)) = client.turn()

    assert isinstance(hello, Hello) and isinstance(login, Login)
    assert (login_endpoint, login.secret) == (endpoint, password_secret("password", "salt").hex())
    client.receive(endpoint, LoginResponse(login.request_id, "ann", ""))
    ((_, read),) = client.turn()
    assert isinstance(read, ReadRequest)
    client.receive(endpoint, ReadResponse(read.request_id, 1, 0, (b"v",)))
    client.turn()
    assert client.completed == [("k", Ok(b"v", 1))]


def test_a_slow_login_is_neither_repeated_nor_moved_to_another_server():
    client, leader, _ = unauthenticated_client(Credentials("ann", "password"))

    for user, salt in ("", "salt"), ("ann", ""):
        (_, (endpoint, login)) = client.turn()
        assert endpoint == leader and isinstance(login, Login)
        for _ in range(22):
            for endpoint, message in client.turn(0.1):
                assert isinstance(message, Hello)
                if endpoint != leader:
                    client.receive(endpoint, welcome(message.request_id, leader))
        client.receive(leader, LoginResponse(login.request_id, user, salt))

    assert client.turn_types() == [(leader, ReadRequest)]


def test_calls_fail_without_credentials():
    client, _, _ = unauthenticated_client(None)
    client.turn()

    assert client.completed == [("k", Failed(ErrorCode.UNAUTHENTICATED))]


def test_a_wrong_password_fails_the_pending_calls():
    client, endpoint, _ = unauthenticated_client(Credentials("ann", secret=b"wrong"))
    ((_, _), (_, login)) = client.turn()
    assert isinstance(login, Login)
    client.receive(endpoint, ErrorResponse(0, login.request_id, ErrorCode.INVALID_CREDENTIALS, ""))
    client.turn()

    assert client.completed == [("k", Failed(ErrorCode.INVALID_CREDENTIALS))]

    client.send_read()  # sent without a login, in case authentication is disabled by now
