"""The users and secrets of the `secured` fixture."""

from kvorum.kv.commands import encode
from kvorum.messages.access import PASSWORD_BYTES
from kvorum.messages.client import Login
from tests.kv.conftest import put

ANN, OTHER = b"\0ann", b"\0eve"
SECRET, OPERATOR_SECRET = b"s" * 32, b"o" * 32
KEY, GUESS = b"k" * 48, "00" * 32


def guesses(user: str, count: int, size: int = PASSWORD_BYTES) -> list[Login]:
    """Return logins with distinct wrong secrets."""
    return [Login(1, user, number.to_bytes(size).hex()) for number in range(count)]


def change(node, session, number, request, client=b"clerk"):
    return node.run(client, put(session, number)._replace(operations=(encode(request.command),)))
