"""The start of a session's conversation with a server: a Hello, and a Login if one is required."""

from collections.abc import Callable
from enum import Enum, auto

from ...messages.client import ClientRequest, ErrorResponse, Hello, Login, Welcome
from .login import Authenticator
from .waits import Wait


class Phase(Enum):
    """How far the handshake with the current server has come."""

    DUE = auto()  # the next turn sends it
    GREETING = auto()  # the server has sent nothing since the Hello; requests need not wait
    LOGGING_IN = auto()  # a Login is in flight, and requests wait for its response
    DONE = auto()


class Handshake:
    """Builds the requests of a handshake, and tracks its phase.

    Attributes:
        refused_secret: The secret that the server has refused in this handshake, if any.
        held_response: The response to the Hello, if `holds_back` has kept it.
    """

    def __init__(self, hello: Callable[[int], Hello], authenticator: Authenticator) -> None:
        self.phase = Phase.DUE
        self.refused_secret = b""
        self.held_response: Welcome | ErrorResponse | None = None
        self._hello = hello  # takes the request ID
        self._authenticator = authenticator
        self._request_ids: list[int] = []  # starts with that of the Hello
        self._login: Login | None = None  # the latest one
        self._login_wait: Wait | None = None
        self._login_resends = 0

    @property
    def wait(self) -> Wait | None:
        """The timer of the Login in flight."""
        return self._login_wait if self.phase is Phase.LOGGING_IN else None

    def start(self, next_id: Callable[[], int], now: float) -> list[ClientRequest]:
        """Return the requests of a new handshake."""

        def own_id() -> int:
            self._request_ids.append(next_id())
            return self._request_ids[-1]

        requests: list[ClientRequest] = [self.greet(own_id())]
        if forwarding := self._authenticator.forwarding:
            requests.append(forwarding.request(own_id()))
        if self._authenticator.is_required:
            self._login = self._authenticator.request(own_id())
            requests.append(self._login)
            self.phase = Phase.LOGGING_IN
            self._login_wait = Wait(now, now, self._login_resends)
        return requests

    def greet(self, request_id: int) -> Hello:
        """Return a Hello that the current server is expected to answer."""
        self.phase = Phase.GREETING
        return self._hello(request_id)

    def check_salt(self, request_id: int, now: float) -> Login:
        """Note that the Login in flight was refused, and return a request for the salt.

        The secret may have been derived from a made-up salt, which a node gives out while it does
        not know the user, or from that of an earlier user of the same name.
        """
        assert self._login is not None
        self.refused_secret = bytes.fromhex(self._login.secret)
        self._request_ids.append(request_id)
        self._login = self._authenticator.salt_request(request_id)
        self._login_wait = Wait(now, now, self._login_resends)
        return self._login

    def login_in_flight(self, request_id: int) -> Login | None:
        """Return the Login that the handshake is waiting for, if it has this ID."""
        login = self._login if self.phase is Phase.LOGGING_IN else None
        return login if login and login.request_id == request_id else None

    def holds_back(self, request_id: int, response: Welcome | ErrorResponse) -> bool:
        """Keep the response to the Hello while the Login is in flight. Return whether it is kept.

        Only the system region's leader refuses a login. A session with another region would
        otherwise leave that node for the region's own leader, and never see the refusal.
        """
        is_kept = self.phase is Phase.LOGGING_IN and request_id == self._request_ids[0]
        if is_kept:
            self.held_response = response
        return is_kept

    def owns(self, reply: ErrorResponse) -> bool:
        """Return whether an error is the response to a request of the latest handshake."""
        return not reply.session and reply.number in self._request_ids

    def on_message(self) -> None:
        if self.phase is Phase.GREETING:
            self.phase = Phase.DONE

    def on_login_ended(self) -> None:
        if self.phase is Phase.LOGGING_IN:
            self.phase = Phase.DONE
            self._login_resends = 0

    def on_login_lost(self) -> None:
        self._login_resends += 1
        self.repeat()

    def repeat(self) -> None:
        """Start over in the next turn, and disown the requests that were sent so far."""
        self.phase = Phase.DUE
        self.refused_secret = b""
        self.held_response = None
        self._request_ids = []
