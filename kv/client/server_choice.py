"""Which server a clerk asks, when it asks another, and how it logs in.

A clerk leaves a server that says nothing for a while, but not one that only answers slowly: asked
twice, it would be slower still. Meanwhile it asks the other servers which one leads.
"""

from collections.abc import Callable, Iterable
from enum import Enum
from random import Random
from typing import NamedTuple

from ...messages.access import password_secret
from ...messages.client import Login
from .outcomes import NEVER

SILENCE_S = 0.3
"""No answer for so long: ask other servers for the leader. No message at all for twice as long:
leave this server."""

LOOK_S = 0.1
"""How often to look whether it is time for that."""

RESEND_S = 2.0
"""Messages, but no answer for so long: the request must be lost. Doubled each time in a row."""

RESEND_BYTES_PER_S = 524_288
"""Before it resends, the clerk adds the time that its unanswered writes take at this rate. Large
writes wait longest in a server's fair queue, and copies would make that queue longer still."""

LOST_S = 0.02
"""No leader, or no server there: look again after about this."""

SHUN_S = 0.05
"""A server that could not be reached is not tried again before."""

SHUN_SILENT_S = 2.0
"""Nor one that said nothing, unless it says something."""

HINTS_MAX = 4
"""Two servers may name each other as the leader for a moment: wait after so many hints in a row."""

ENDPOINTS_MAX = 128
"""Servers that were given, and that other servers named; at the bound a new one is forgotten."""


class Alarm(Enum):
    """What to do about answers that are due."""

    WAIT = "wait"
    ASK_AROUND = "ask around"
    RESEND = "resend"
    LEAVE = "leave"


class ServerChoice:
    """The server in use; time in seconds is handed in and never goes back."""

    def __init__(self, endpoints: Iterable[str], random: Random, now: float) -> None:
        self.endpoints = list(dict.fromkeys(endpoints))
        assert self.endpoints
        self.endpoint = random.choice(self.endpoints)
        self.not_before = now  # nothing is sent until then
        self.is_greeted = False
        self._given = tuple(self.endpoints)
        self._random = random
        self._next = self.endpoints.index(self.endpoint)
        self._resend_s = RESEND_S
        self._hints = 0
        self._heard_at = now
        self._answered_at = now
        self._asked_around_at = now
        self._shunned: dict[str, float] = {}  # until when

    def begin(self, now: float) -> None:
        """Answers are due from now on."""
        self._heard_at = self._answered_at = self._asked_around_at = now

    def on_message(self, endpoint: str, now: float) -> None:
        """That server has said something."""
        if endpoint in self._shunned:
            del self._shunned[endpoint]
        if endpoint == self.endpoint:
            self._heard_at = now

    def on_answer(self, now: float) -> None:
        """Something was done: whatever was wrong is over."""
        self._answered_at = now
        self._hints = 0
        self._resend_s = RESEND_S

    def alarm(self, now: float, sent_bytes: int) -> Alarm:
        """Whether it is time to do something about answers that are due."""
        if now - self._heard_at >= 2 * SILENCE_S:
            return Alarm.LEAVE
        if now - self._answered_at >= self._resend_s + sent_bytes // RESEND_BYTES_PER_S:
            return Alarm.RESEND
        if self.is_overdue(now) and now - self._asked_around_at >= SILENCE_S:
            return Alarm.ASK_AROUND
        return Alarm.WAIT

    def is_overdue(self, now: float) -> bool:
        """Whether to believe what other servers say about the leader."""
        return now - self._answered_at >= SILENCE_S

    def due(self, now: float) -> float:
        """When to look again."""
        return self.not_before if now < self.not_before else now + LOOK_S

    def ask_around(self, now: float) -> list[str]:
        """The servers to ask for the leader: the one in use, and another one each time."""
        self._asked_around_at = now
        self._next = (self._next + 1) % len(self.endpoints)
        return list(dict.fromkeys([self.endpoint, self.endpoints[self._next]]))

    def learn(self, members: Iterable[str]) -> None:
        """Learn the current members; keep the caller's addresses, which may be aliases of them."""
        known = dict.fromkeys([*self._given, self.endpoint, *members])
        self.endpoints = list(known)[:ENDPOINTS_MAX]
        self._next %= len(self.endpoints)

    def go_to(self, endpoint: str, now: float) -> None:
        """Use that server from now on."""
        if endpoint not in self.endpoints and len(self.endpoints) < ENDPOINTS_MAX:
            self.endpoints.append(endpoint)
        self.endpoint = endpoint
        self.is_greeted = False
        self.begin(now)

    def follow(self, hint: str, now: float) -> None:
        """Use the leader that a server has named, if it can be reached; else look elsewhere."""
        self._hints += 1
        if not hint or self._is_shunned(hint, now):
            self.look_elsewhere(now)
            return
        self.go_to(hint, now)
        if self._hints > HINTS_MAX:
            self._wait(LOST_S, now)

    def look_elsewhere(self, now: float) -> None:
        """Use the next server, after a moment: the one that is to lead may not know it yet."""
        count = len(self.endpoints)
        order = [self.endpoints[(self._next + step) % count] for step in range(1, count + 1)]
        others = [endpoint for endpoint in order if endpoint != self.endpoint] or order
        known = [endpoint for endpoint in others if not self._is_shunned(endpoint, now)]
        found = (known or others)[0]
        self._next = self.endpoints.index(found)
        self.go_to(found, now)
        self._wait(LOST_S, now)

    def shun(self, endpoint: str, now: float, *, silent: bool) -> None:
        """It cannot be reached, or says nothing: for a while, try the others first."""
        self._shunned[endpoint] = now + (SHUN_SILENT_S if silent else SHUN_S)

    def be_patient(self, now: float) -> None:
        """It was asked again. Wait longer the next time, or a slow server gets it many times."""
        self._answered_at = now
        self._resend_s *= 2

    def _is_shunned(self, endpoint: str, now: float) -> bool:
        return now < self._shunned.get(endpoint, -NEVER)

    def _wait(self, about_s: float, now: float) -> None:
        self.not_before = now + about_s * self._random.uniform(0.5, 1.0)


class Credentials(NamedTuple):
    """A user, and either its password or a secret of its own."""

    user: str = ""  # empty: the operator, who has the cluster's key
    password: str = ""
    secret: bytes = b""

    def __repr__(self) -> str:
        return f"Credentials(user={self.user!r})"  # logs and tracebacks must not show the rest


class LoginSteps:
    """What to send first over a new connection, once a server has asked for a login."""

    def __init__(self, credentials: Credentials | None) -> None:
        self._is_possible = credentials is not None
        self._user, self._password, self.secret = credentials or Credentials()
        self._is_wanted = False
        self.is_pending = False  # nothing else is sent before a login has its answer

    def begin(self) -> bool:
        """A server serves only known users; False if this clerk has no user."""
        self._is_wanted = self._is_possible
        return self._is_possible

    def on_logged_in(self, salt: str) -> bool:
        """Whether the login is done; if not, the salt has come, and the secret can be sent."""
        if not self.secret:
            self.secret = password_secret(self._password, salt)
            return False
        self.is_pending = False
        return True

    def on_refused(self) -> None:
        """Ask without a login again: the server may serve everybody by then."""
        self._is_wanted = self.is_pending = False

    def requests(self, next_id: Callable[[], int]) -> list[Login]:
        """The login, or the question for the salt; nothing if no server has asked for a login."""
        if not self._is_wanted:
            return []
        self.is_pending = True
        return [Login(next_id(), self._user, self.secret.hex())]
