"""Authenticates connections, and remembers which user each one has logged in as."""

from collections.abc import Mapping

from ...messages.access import OPERATOR, PASSWORD_BYTES, SALT_DIGITS, digest_of, matches_any
from ...messages.client import ErrorResponse, Forward, Login, LoginResponse, Operation
from ...messages.errors import ErrorCode
from ...messages.peer import SYSTEM_REGION
from ..audit.auditor import Auditor
from ..region.region import Region
from ..region.replica import Replica
from ..region.shared import SystemReplica
from ..shares import user_account
from .rate_limiter import RateLimiter

LOGINS_MAX = 65_536
"""The maximum number of authenticated connections. At the limit, a new login evicts the oldest."""

FAILED_LOGINS_MAX = 10
"""How many different wrong secrets a node checks for one user in a second.

Further password logins fail with OVERLOADED. A repeated wrong secret counts only once a second, or
processes that keep retrying an outdated password would keep out those that have the new one.

Logins that use a random login key instead of a password are not throttled, so that an attacker
cannot lock out the users who have such a key.
"""


class Logins:
    """The logins of a node's connections. kv/auth.py says where their permissions are checked.

    Args:
        regions: The node's region replicas, by region ID.
        system: The node's replica of the system region, which stores the users.
        operator_digest: The hash of the built-in administrator's login secret.
        audit: Records failed logins and denied requests.
    """

    def __init__(
        self,
        regions: Mapping[int, Region],
        system: SystemReplica,
        operator_digest: bytes,
        audit: Auditor,
    ) -> None:
        self._regions = regions
        self._system = system
        self._audit = audit
        self._operator = (operator_digest,)
        self._logins: dict[bytes, tuple[bytes, bytes]] = {}  # (user, secret) by connection
        self._failed_logins = RateLimiter(FAILED_LOGINS_MAX)  # by user
        self._counted_guesses = RateLimiter(1)  # by user and secret

    def account_of(self, client: bytes) -> bytes:
        """Return the ID under which a connection's use of the node's time and memory is counted.

        With authentication enabled, all connections of a user share one ID. Otherwise each
        connection has its own.
        """
        login = self._logins.get(client)
        return user_account(login[0]) if login and self._system.machine.auth.is_enabled else client

    def user_of(self, client: bytes) -> bytes | None:
        """Return the name of the user who is logged in on a connection.

        Return None if the client has not logged in, or if its credentials are no longer valid.
        """
        login = self._logins.get(client)
        if login is None:
            return None
        name, secret = login
        if matches_any(secret, self._digests(name)):
            return name
        del self._logins[client]
        return None

    def can_judge(self, client: bytes) -> bool:
        """Return whether this node knows enough to decide what a connection may do.

        A node that is joining or replaying its log passes through old versions of the users, in
        which authentication may be disabled. The operator's permissions depend on none of them.
        """
        return not self._replica.is_catching_up or self.user_of(client) == OPERATOR

    def require_admin(self, client: bytes, request_id: int, action: str) -> bool:
        """Return whether a connection has all permissions. If not, refuse its request."""
        if not self.can_judge(client):
            self._replica.refuse(client, 0, request_id, ErrorCode.NOT_LEADER)
            return False
        if self._system.machine.auth.guard(self.user_of(client)) is None:
            return True
        self.audit_denial(client, action)
        self._replica.refuse(client, 0, request_id, ErrorCode.PERMISSION_DENIED)
        return False

    def audit_rejection(self, client: bytes, operation: Operation, code: int) -> None:
        """Record a failed operation, if its error belongs in the audit log."""
        self._audit.on_rejected(client, self.user_of(client), operation, code)

    def audit_denial(self, client: bytes, action: str) -> None:
        """Record that a connection's user lacks the permission for an action."""
        user = self.user_of(client)
        self._audit.on_attempt(client, user, (action, {}), ErrorCode.PERMISSION_DENIED)

    def log_in(self, client: bytes, request: Login, now_ms: int) -> None:
        """Authenticate a connection, or send it the user's salt if the request has no secret."""
        name = request.user.encode()
        request_id = request.request_id
        if self._replica.is_catching_up and name != OPERATOR:
            self._replica.turn_away(client, 0, request_id)
            return
        # A closed cluster may not have the user yet. The client must not conclude that its login
        # is wrong, or derive its secret from a fake salt.
        is_closed = self._system.machine.catalog.backups.is_restoring and name != OPERATOR
        if is_closed and not self._system.machine.auth.is_admin(name):
            self._refuse_for_good(client, request, ErrorCode.IMPORTING)
            return
        if not request.secret:
            self._respond(client, LoginResponse(request_id, "", self._salt(name)))
            return
        secret = self._choose_secret(request.secret)
        is_throttled = self._failed_logins.is_exhausted(digest_of(name), now_ms)
        is_password = len(secret) == PASSWORD_BYTES and not matches_any(secret, self._operator)
        if is_password and is_throttled:
            self._audit.on_login(client, name, ErrorCode.OVERLOADED)
            self._respond(client, ErrorResponse(0, request_id, ErrorCode.OVERLOADED, ""))
            return
        if not matches_any(secret, self._digests(name)):
            # Login keys get here even while throttled. Remembering each would have no bound.
            if not is_throttled:
                self._count_guess(name, secret, now_ms)
            self._audit.on_login(client, name, ErrorCode.INVALID_CREDENTIALS)
            code = ErrorCode.IMPORTING if is_closed else ErrorCode.INVALID_CREDENTIALS
            self._refuse_for_good(client, request, code)
            return
        if len(self._logins) >= LOGINS_MAX:
            del self._logins[next(iter(self._logins))]
        self._logins[client] = name, secret
        self._audit.on_login(client, name, ErrorCode.OK)
        self._respond(client, LoginResponse(request_id, request.user, ""))

    def on_forward(self, client: bytes, request: Forward) -> None:
        """Believe what a gateway says about its clients, if it has the cluster key."""
        if matches_any(self._choose_secret(request.secret), self._digests(OPERATOR)):
            self._audit.on_forward(client, request.source)

    def set_operator(self, digest: bytes) -> None:
        """Replace the operator's login, which ends the logins that used the previous one."""
        self._operator = (digest,)

    def log_out_all(self) -> None:
        """Require every connection to log in again."""
        self._logins.clear()

    @property
    def _replica(self) -> Replica:
        return self._regions[SYSTEM_REGION].replica

    def _count_guess(self, name: bytes, secret: bytes, now_ms: int) -> None:
        """Count a wrong secret against a user, unless it has been counted in this second."""
        guess = digest_of(name) + digest_of(secret)
        if not self._counted_guesses.is_exhausted(guess, now_ms):
            self._counted_guesses.add(guess)
            self._failed_logins.add(digest_of(name))

    def _refuse_for_good(self, client: bytes, request: Login, code: ErrorCode) -> None:
        """Refuse a login, or redirect it to the leader if this node may have missed a change."""
        is_operator = request.user.encode() == OPERATOR  # its secret is not in the log
        if is_operator or self._replica.is_caught_up_leader:
            self._respond(client, ErrorResponse(0, request.request_id, code, ""))
        else:
            self._replica.redirect(client, 0, request.request_id)

    def _respond(self, client: bytes, response: LoginResponse | ErrorResponse) -> None:
        self._replica.outbox.replies.append((client, response))

    def _choose_secret(self, offered: str) -> bytes:
        """Decode a login's secret. During a key rotation, the operator may offer two."""
        first, _, second = offered.partition(",")
        is_second = matches_any(_from_hex(second), self._operator)
        return _from_hex(second if is_second else first)

    def _salt(self, name: bytes) -> str:
        """Return a user's salt. Unknown users get a stable fake one, to hide which users exist."""
        user = self._system.machine.auth.user(name)
        return user.salt if user else digest_of(self._operator[0] + name).hex()[:SALT_DIGITS]

    def _digests(self, name: bytes) -> tuple[bytes, ...]:
        if name == OPERATOR:
            return self._operator
        user = self._system.machine.auth.user(name)
        return (*user.digests, *self._operator) if user else ()  # the operator may act as any user


def _from_hex(secret: str) -> bytes:
    try:
        return bytes.fromhex(secret)
    except ValueError:
        return b""
