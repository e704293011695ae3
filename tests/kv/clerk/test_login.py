"""Logging in when a server demands authentication."""

from random import Random

import pytest

from kvorum.kv.clerk import op
from kvorum.kv.clerk.core import ClerkCore
from kvorum.kv.clerk.outcomes import Failed, Ok, Unknown
from kvorum.kv.clerk.reads import ReadCall
from kvorum.kv.commands import encode
from kvorum.messages.access import Credentials, password_secret
from kvorum.messages.client import (
    LINEARIZABLE,
    ErrorResponse,
    Hello,
    Login,
    LoginResponse,
    ReadRequest,
    ReadResponse,
    WriteRequest,
)
from kvorum.messages.errors import ErrorCode
from tests.kv.clerk.harness import Harness, unauthenticated_client, welcome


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


def next_login(client: Harness) -> tuple[str, Login]:
    """Run a turn, and return the Login that it sends, with its endpoint."""
    (sent,) = [(endpoint, each) for endpoint, each in client.turn() if isinstance(each, Login)]
    return sent


@pytest.mark.parametrize("credentials", [None, Credentials("ann", secret=b"revoked")])
def test_a_write_in_doubt_does_not_put_later_refused_writes_in_doubt(credentials):
    """Otherwise the etcd gateway would report timeouts, and its clients never log in again."""
    client = Harness()
    client.core = ClerkCore(("a", "b"), Random(1), client.now, credentials)
    endpoint = client.open()
    code = ErrorCode.INVALID_CREDENTIALS if credentials else ErrorCode.UNAUTHENTICATED

    def next_write() -> WriteRequest:
        (request,) = [each for _, each in client.turn() if isinstance(each, WriteRequest)]
        return request

    def refuse_write_and_login():
        client.refuse(endpoint, next_write().first_sequence, ErrorCode.UNAUTHENTICATED)
        if credentials:
            _, login = next_login(client)
            client.receive(endpoint, ErrorResponse(0, login.request_id, code, ""))
        client.turn()

    client.put("in doubt")
    client.refuse(endpoint, next_write().first_sequence, ErrorCode.OUT_OF_ORDER)
    refuse_write_and_login()
    assert ("in doubt", Unknown(code)) in client.completed

    for name in "refused", "refused again":
        client.put(name)
        refuse_write_and_login()
        assert (name, Failed(code)) in client.completed

    client.put("accepted")  # authentication has been disabled
    client.executed(endpoint, next_write().first_sequence)
    client.executed(endpoint, next_write().first_sequence)
    client.turn()
    assert ("accepted", Ok(3, 3)) in client.completed


def refuse_password(salt_now: str) -> Harness:
    """Return a client whose password was refused, and which has then fetched this salt."""
    client, _, _ = unauthenticated_client(Credentials("ann", "password"))
    endpoint, login = next_login(client)
    client.receive(endpoint, LoginResponse(login.request_id, "", "first"))
    _, login = next_login(client)
    client.receive(endpoint, ErrorResponse(0, login.request_id, ErrorCode.INVALID_CREDENTIALS, ""))
    _, login = next_login(client)
    assert not login.secret and not client.completed
    client.receive(endpoint, LoginResponse(login.request_id, "", salt_now))
    return client


def test_a_refused_password_is_tried_again_if_its_salt_has_changed():
    client = refuse_password(salt_now="second")

    _, login = next_login(client)

    assert login.secret == password_secret("password", "second").hex()
    assert not client.completed


def test_a_refused_password_fails_the_calls_if_its_salt_is_unchanged():
    client = refuse_password(salt_now="first")

    assert client.turn() == []
    assert client.completed == [("k", Failed(ErrorCode.INVALID_CREDENTIALS))]


def test_a_client_follows_the_welcome_once_it_has_logged_in():
    client, endpoint, _ = unauthenticated_client(Credentials("ann", secret=b"right"))
    ((_, hello), (_, login)) = client.turn()
    assert isinstance(hello, Hello) and isinstance(login, Login)

    client.receive(endpoint, welcome(hello.request_id, "leader"))
    client.receive(endpoint, LoginResponse(login.request_id, "ann", ""))

    assert client.turn_types() == [("leader", Hello), ("leader", Login)]


@pytest.mark.parametrize("holds_region", [False, True])
def test_a_session_with_another_region_awaits_the_verdict_of_the_clusters_leader(holds_region):
    client = Harness()
    client.core = ClerkCore(("a",), Random(1), client.now, Credentials("ann", secret=b"wrong"))
    client.core.read(LINEARIZABLE, ReadCall("k", encode(op.get("k").command), 5.0), region=7)
    (read,) = [each for _, each in client.turn() if isinstance(each, ReadRequest)]
    client.receive("a", ErrorResponse(0, read.request_id, ErrorCode.UNAUTHENTICATED, ""))
    _, first = next_login(client)
    client.receive("a", ErrorResponse(0, first.request_id, ErrorCode.NOT_LEADER, "b"))
    ((_, hello), (_, login)) = client.turn()
    assert isinstance(hello, Hello) and isinstance(login, Login)

    missing = ErrorResponse(0, hello.request_id, ErrorCode.REGION_NOT_FOUND, "a")
    client.receive("b", welcome(hello.request_id, "a") if holds_region else missing)
    client.receive("b", ErrorResponse(0, login.request_id, ErrorCode.INVALID_CREDENTIALS, ""))
    client.turn()

    assert client.completed == [("k", Failed(ErrorCode.INVALID_CREDENTIALS))]
