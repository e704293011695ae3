"""A client's credentials, and the state of its login."""

from typing import NamedTuple

from ...messages.access import password_secret
from ...messages.client import Login


class Credentials(NamedTuple):
    """A user name with either a password or a secret. The repr shows only the name."""

    user: str = ""  # empty for the operator, whose secret is derived from the cluster key
    password: str = ""
    secret: bytes = b""

    def __repr__(self) -> str:
        return f"Credentials(user={self.user!r})"


class Authenticator:
    """Produces Login requests once a server has demanded authentication.

    A password never goes over the wire. The first Login fetches the user's salt, and later ones
    carry the secret derived from the password and the salt.
    """

    def __init__(self, credentials: Credentials | None) -> None:
        self._has_credentials = credentials is not None
        self._user, self._password, self.secret = credentials or Credentials()
        self.is_required = False

    def require(self) -> bool:
        """Log in on every connection from now on. Return False if there are no credentials."""
        self.is_required = self._has_credentials
        return self._has_credentials

    def request(self, request_id: int) -> Login:
        return Login(request_id, self._user, self.secret.hex())

    def on_response(self, salt: str) -> bool:
        """Return True if the login succeeded, or False if the response only carried the salt."""
        if self.secret:
            return True
        self.secret = password_secret(self._password, salt)
        return False

    def on_refused(self) -> None:
        """Send the next request without a login, in case authentication is disabled by then."""
        self.is_required = False
