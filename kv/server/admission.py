"""Which user speaks over which connection, where a cluster serves only known users."""

from collections import Counter

from ...messages.access import OPERATOR, PASSWORD_BYTES, SALT_DIGITS, digest_of, is_known
from ...messages.client import ErrorCode, ErrorResponse, Login, LoginResponse
from ..state.machine import StateMachine

LOGINS_MAX = 65_536
"""Connections that are known; beyond it the oldest one has to log in again."""

FAILURES_MAX = 10
"""Wrong secrets of one name in a second; until it is over, logins by password are OVERLOADED.
Keys and the operator are not slowed down: else any stranger could lock them out."""

SECOND_MS = 1_000


class Logins:
    """The connections that have logged in, and their users."""

    def __init__(self, operator_digest: bytes) -> None:
        """A client with the secret of that digest is the operator, and may do everything."""
        self._operator = (operator_digest,)
        self._users: dict[bytes, tuple[bytes, bytes]] = {}  # connection -> user and secret
        self._failures: Counter[bytes] = Counter()  # in this second, by the digest of the name
        self._second = 0

    def user_of(self, client: bytes, machine: StateMachine) -> bytes | None:
        """The user of this connection, None if it is unknown, or its secret was taken away."""
        found = self._users.get(client)
        if found is None:
            return None
        name, secret = found
        if is_known(secret, self._digests(name, machine)):
            return name
        del self._users[client]
        return None

    def forget_all(self) -> None:
        """Every connection has to log in again."""
        self._users.clear()

    def answer(
        self, client: bytes, request: Login, machine: StateMachine, now_ms: int
    ) -> LoginResponse | ErrorResponse:
        """Let the connection speak for that user, if the secret is right."""
        name, number = request.user.encode(), request.request_id
        if not request.secret:
            return LoginResponse(number, "", self._salt(name, machine))
        if now_ms // SECOND_MS != self._second:
            self._failures.clear()
            self._second = now_ms // SECOND_MS
        try:
            secret = bytes.fromhex(request.secret)
        except ValueError:
            secret = b""
        is_password = len(secret) == PASSWORD_BYTES and not is_known(secret, self._operator)
        if is_password and self._failures[digest_of(name)] >= FAILURES_MAX:
            return ErrorResponse(0, number, ErrorCode.OVERLOADED, "")
        if not is_known(secret, self._digests(name, machine)):
            self._failures[digest_of(name)] += 1
            return ErrorResponse(0, number, ErrorCode.INVALID_CREDENTIALS, "")
        if len(self._users) >= LOGINS_MAX:
            del self._users[next(iter(self._users))]
        self._users[client] = name, secret
        return LoginResponse(number, request.user, "")

    def _salt(self, name: bytes, machine: StateMachine) -> str:
        """A user's salt; an unknown name gets a stable fake one, to hide which users exist."""
        user = machine.user(name)
        return user.salt if user else digest_of(self._operator[0] + name).hex()[:SALT_DIGITS]

    def _digests(self, name: bytes, machine: StateMachine) -> tuple[bytes, ...]:
        if name == OPERATOR:
            return self._operator
        user = machine.user(name)
        return (*user.digests, *self._operator) if user else ()  # the operator speaks for anybody
