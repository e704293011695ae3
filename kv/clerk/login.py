"""The state of a client's login."""

from typing import NamedTuple

from ...messages.access import PASSWORD_BYTES, Credentials, password_secret
from ...messages.client import Forward, Login
from ...messages.errors import ErrorCode


class Forwarding(NamedTuple):
    """What a gateway sends in a `Forward` message."""

    operator: Credentials
    source: str = ""

    def request(self, request_id: int) -> Forward:
        return Forward(request_id, self.operator.secret.hex(), self.source)


class Authenticator:
    """Builds a client's Login requests.

    The password itself is never sent. The first Login fetches the user's salt. Later Logins send
    a secret that is derived from the password and the salt.

    Attributes:
        has_password: Whether the secret comes from a password, and so depends on the salt.
    """

    def __init__(self, credentials: Credentials | None, forwarding: Forwarding | None) -> None:
        self.forwarding = forwarding
        self._has_credentials = credentials is not None
        self._user, self._password, self.secret, _ = credentials or Credentials()
        self.has_password = self._has_credentials and not self.secret
        self._salt: str | None = None
        self.is_required = False
        self.is_operator = bool(self.secret) and not self._user

    @property
    def refusal(self) -> ErrorCode:
        """The error to report if a server rejects these credentials."""
        if self.is_operator:
            return ErrorCode.UNAUTHENTICATED  # an outdated cluster.key is not a login
        is_key = len(self.secret) > PASSWORD_BYTES
        return ErrorCode.INVALID_KEY if is_key else ErrorCode.INVALID_CREDENTIALS

    def require(self) -> bool:
        """Make the client log in on every connection from now on.

        Return False if the client has no credentials to log in with.
        """
        self.is_required = self._has_credentials
        return self._has_credentials

    def request(self, request_id: int) -> Login:
        return Login(request_id, self._user, self.secret.hex())

    def salt_request(self, request_id: int) -> Login:
        return Login(request_id, self._user, "")

    def on_salt(self, salt: str) -> None:
        """Derive the secret from the password, unless the salt is unchanged."""
        if salt != self._salt:
            self.secret = password_secret(self._password, salt)
            self._salt = salt

    def on_refused(self) -> None:
        """Handle a rejected login by sending requests anonymously until a server demands a login.

        The login may have failed because an operator has disabled authentication, in which case the
        client keeps working.
        """
        self.is_required = False
