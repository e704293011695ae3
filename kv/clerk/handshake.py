"""The start of a session's conversation with a server: a Hello, and a Login if one is required."""

from collections.abc import Callable
from enum import Enum, auto

from ...messages.client import ClientRequest, ErrorResponse, Hello
from .login import Authenticator
from .waits import Wait


class Phase(Enum):
    """How far the handshake with the current server has come."""

    DUE = auto()  # the next turn sends it
    GREETING = auto()  # the server has sent nothing since the Hello; requests need not wait
    LOGGING_IN = auto()  # a Login is in flight, and requests wait for its response
    DONE = auto()


class Handshake:
    """Builds the requests of a handshake, and tracks its phase."""

    def __init__(self, hello: Callable[[int], Hello], authenticator: Authenticator) -> None:
        self.phase = Phase.DUE
        self._hello = hello  # takes the request ID
        self._authenticator = authenticator
        self._request_ids: list[int] = []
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
            requests.append(self._authenticator.request(own_id()))
            self.phase = Phase.LOGGING_IN
            self._login_wait = Wait(now, now, self._login_resends)
        return requests

    def greet(self, request_id: int) -> Hello:
        """Return a Hello that the current server is expected to answer."""
        self.phase = Phase.GREETING
        return self._hello(request_id)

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
        self._request_ids = []
