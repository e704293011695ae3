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
        """Make the client log in on every connection from now on.

        Return False if the client has no credentials to log in with.
        """
        self.is_required = self._has_credentials
        return self._has_credentials

    def request(self, request_id: int) -> Login:
        return Login(request_id, self._user, self.secret.hex())

    def on_response(self, salt: str) -> bool:
        """Handle a server's response to a Login request, and return whether the login succeeded.

        The first response for a password only carries the salt. In that case, derive the login
        secret from the salt and return False.
        """
        if self.secret:
            return True
        self.secret = password_secret(self._password, salt)
        return False

    def on_refused(self) -> None:
        """Handle a refused login by sending the next request without logging in.

        That request succeeds if an operator has disabled authentication in the meantime.
        """
        self.is_required = False
