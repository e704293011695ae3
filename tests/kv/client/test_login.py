"""A clerk that is asked who it is (kv/client/login.py)."""

from random import Random

from kvorum.kv.client.login import Credentials
from kvorum.kv.client.outcomes import Failed, Ok
from kvorum.kv.client.router import Router
from kvorum.messages.access import password_secret
from kvorum.messages.client import (
    ErrorResponse,
    Hello,
    Login,
    LoginResponse,
    ReadRequest,
    ReadResponse,
)
from kvorum.messages.errors import ErrorCode
from tests.kv.client.test_router import Talk


def talk(credentials: Credentials | None) -> tuple[Talk, str, ReadRequest]:
    """A clerk whose first question was refused: it is to log in."""
    made = Talk()
    made.router = Router(("a", "b"), Random(1), made.now, credentials)
    endpoint, question = made.question()
    made.hears(endpoint, ErrorResponse(0, question.request_id, ErrorCode.UNAUTHENTICATED, ""))
    return made, endpoint, question


def test_a_password_goes_nowhere():
    """What is sent is made of it and the salt, and the question follows when that is right."""
    made, endpoint, _ = talk(Credentials("ann", "password"))

    ((_, hello), (_, asked)) = made.asks()
    assert isinstance(hello, Hello) and isinstance(asked, Login) and not asked.secret
    made.hears(endpoint, LoginResponse(asked.request_id, "", "salt"))
    ((_, hello), (at, login)) = made.asks()

    assert isinstance(hello, Hello) and isinstance(login, Login)
    assert (at, login.secret) == (endpoint, password_secret("password", "salt").hex())
    made.hears(endpoint, LoginResponse(login.request_id, "ann", ""))
    ((_, question),) = made.asks()
    assert isinstance(question, ReadRequest)
    made.hears(endpoint, ReadResponse(question.request_id, 1, 0, (b"v",)))
    made.asks()
    assert made.settled == [("k", Ok(b"v", 1))]


def test_without_a_user_the_calls_end():
    """And the error says what is missing."""
    made, _, _ = talk(None)
    made.asks()

    assert made.settled == [("k", Failed(ErrorCode.UNAUTHENTICATED))]


def test_a_wrong_password_ends_the_calls():
    """No other server will take it."""
    made, endpoint, _ = talk(Credentials("ann", secret=b"wrong"))
    ((_, _), (_, login)) = made.asks()
    assert isinstance(login, Login)
    made.hears(endpoint, ErrorResponse(0, login.request_id, ErrorCode.INVALID_CREDENTIALS, ""))
    made.asks()

    assert made.settled == [("k", Failed(ErrorCode.INVALID_CREDENTIALS))]

    made.question()  # without a login: by now the cluster may serve everybody
