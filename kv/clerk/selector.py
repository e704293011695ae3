"""Chooses the server for a region, and decides when to give up on it."""

from collections.abc import Iterable
from enum import Enum, auto
from random import Random

from .outcomes import NEVER

SILENCE_S = 0.3
"""How long a client waits for a result before it asks other servers who the leader is.

After twice as long without any message, the server counts as silent.
"""

SILENCE_S_MAX = 10.0
"""The upper limit for the timeout after which a client leaves an unresponsive server.

The timeout doubles with each such switch. Otherwise a response that takes long to transfer, such as
a large value on a slow link, would be requested over and over.
"""

ASK_AGAIN_S = 0.04
"""How soon a client asks the next server, after one has said that the silent one still leads."""

CHECK_S = 0.1
"""How often a client checks whether its server has stopped responding."""

RESEND_S = 2.0
"""How long a client waits for a result from a responsive server before resending its requests.

The timeout doubles with each attempt.
"""

RESEND_BYTES_PER_S = 524_288
"""The resend timeout grows by one second for every RESEND_BYTES_PER_S bytes in flight.

Large writes wait longest in a server's queue, and duplicates would only make that queue longer.
"""

UPLOAD_BYTES_PER_S = 4_194_304
"""The assumed upload speed, which extends how long the client waits for a silent server.

A server cannot answer a probe that is queued behind a large write, and switching to another server
would only upload that write again.
"""

SWITCH_DELAY_S = 0.02
"""Roughly how long to wait before trying the next server when the leader is unknown."""

AVOID_UNREACHABLE_S, AVOID_SILENT_S = 0.05, 2.0
"""How long to prefer other servers over one that was unreachable, or connected but silent."""

REDIRECTS_MAX = 4
"""Two servers may briefly redirect to each other, so pause after this many redirects in a row."""

ROUTE_CHECK_S = 1.0
"""How long a client tries servers without a result before it checks that the region still serves.

Normally a region's peers report that it has been split, but they may all be down.
"""

ENDPOINTS_MAX = 128


class Action(Enum):
    """What a client does next while it waits for responses.

    It keeps waiting, looks for the leader, or resends its requests.
    """

    WAIT = auto()
    FIND_LEADER = auto()
    RESEND = auto()


class ServerSelector:
    """Chooses the server that a client sends its requests to.

    A silent server may be merely slow, and resending the requests would then only add load. The
    client therefore leaves it only once another server responds, and does not name it as leader.

    Attributes:
        endpoint: The current server.
        not_before: Nothing is sent before this time.
    """

    def __init__(self, endpoints: Iterable[str], random: Random, now: float) -> None:
        self.endpoints = list(dict.fromkeys(endpoints))
        assert self.endpoints
        self.endpoint = random.choice(self.endpoints)
        self.not_before = now
        self._configured = tuple(self.endpoints)
        self._random = random
        self._cursor = self.endpoints.index(self.endpoint)
        self._resend_s, self._silence_s = RESEND_S, 2 * SILENCE_S
        self._redirects = 0
        self._hint = ""
        self._route_check_at = NEVER
        self._avoid_until: dict[str, float] = {}
        self.reset_timers(now)

    def reset_timers(self, now: float) -> None:
        self._message_at = self._result_at = self._searched_at = now
        self._ask_again_at = NEVER

    def on_message(self, endpoint: str, now: float) -> None:
        if endpoint in self._avoid_until:
            del self._avoid_until[endpoint]
        if endpoint == self.endpoint:
            self._message_at = now

    def on_result(self, now: float) -> None:
        self._result_at = now
        self._redirects = 0
        self._route_check_at = NEVER
        self._resend_s, self._silence_s = RESEND_S, 2 * SILENCE_S

    def record_search(self, now: float) -> bool:
        """Record an attempt to find another server, and return whether a route check is due."""
        is_due = now >= self._route_check_at
        if is_due or self._route_check_at == NEVER:
            self._route_check_at = now + ROUTE_CHECK_S
        return is_due

    def on_silence(self, now: float) -> None:
        """Avoid the current server, which has stopped responding, and double the silence timeout.

        The longer timeout gives the next server more time to respond.
        """
        self.avoid(self.endpoint, now + AVOID_SILENT_S)
        self._silence_s = min(2 * self._silence_s, SILENCE_S_MAX)
        self._resend_s = max(self._resend_s, self._silence_s + RESEND_S)

    def on_resend(self, now: float) -> None:
        self._result_at = now
        self._resend_s *= 2

    def ask_again(self, now: float, hint: str) -> None:
        """Ask another server soon, because an election may replace the silent one at any time.

        That server is `hint` if a redirect has named one, and otherwise the next in turn.
        """
        self._hint = hint
        self._ask_again_at = min(self._ask_again_at, now + ASK_AGAIN_S)

    def check_timeouts(self, now: float, bytes_in_flight: int) -> Action:
        resend_s = self._resend_s + bytes_in_flight // RESEND_BYTES_PER_S
        if now - self._result_at >= resend_s and not self.is_silent(now, bytes_in_flight):
            return Action.RESEND
        is_search_due = now - self._searched_at >= SILENCE_S or now >= self._ask_again_at
        if is_search_due and self.is_overdue(now):
            return Action.FIND_LEADER
        return Action.WAIT

    def is_silent(self, now: float, bytes_in_flight: int) -> bool:
        """Return whether the current server has sent nothing for too long, not even a Welcome."""
        return now - self._message_at >= self._silence_s + bytes_in_flight // UPLOAD_BYTES_PER_S

    def is_overdue(self, now: float) -> bool:
        """Return whether the current server has returned no result for SILENCE_S seconds.

        The client then asks the other servers who the leader is, and follows their redirects.
        """
        return now - self._result_at >= SILENCE_S

    def due(self, now: float) -> float:
        if now < self.not_before:
            return self.not_before
        return self._ask_again_at if now < self._ask_again_at < NEVER else now + CHECK_S

    def search_targets(self, now: float) -> list[str]:
        """Return the servers to ask for the leader's address.

        These are the current server, at most every SILENCE_S, and the next other one in turn.
        """
        self._ask_again_at = NEVER
        targets = []
        if now - self._searched_at >= SILENCE_S:
            self._searched_at = now
            targets.append(self.endpoint)
        if self._hint not in ("", self.endpoint):
            targets.append(self._hint)
        elif len(self.endpoints) > 1:
            targets.append(self._next_endpoint(now))
        self._hint = ""
        return targets

    def learn(self, members: Iterable[str]) -> None:
        """Add the addresses of the cluster's members to the list of known servers.

        The configured addresses stay in the list, because they may be aliases for the same servers.
        """
        endpoints = dict.fromkeys([*self._configured, self.endpoint, *members])
        self.endpoints = list(endpoints)[:ENDPOINTS_MAX]
        self._cursor %= len(self.endpoints)

    def follow(self, leader: str, now: float) -> None:
        """Follow a redirect, or try the next server if the leader is unknown or unreachable."""
        self._redirects += 1
        if not leader or self._is_avoided(leader, now):
            self.try_next(now)
            return
        self._select(leader, now)
        if self._redirects > REDIRECTS_MAX:
            self._pause(now)

    def try_next(self, now: float) -> None:
        """Switch to the next server after a short pause, which gives an election time to end."""
        self._select(self._next_endpoint(now), now)
        self._pause(now)

    def _next_endpoint(self, now: float) -> str:
        count = len(self.endpoints)
        order = [self.endpoints[(self._cursor + step) % count] for step in range(1, count + 1)]
        others = [endpoint for endpoint in order if endpoint != self.endpoint] or order
        preferred = [endpoint for endpoint in others if not self._is_avoided(endpoint, now)]
        endpoint = (preferred or others)[0]
        self._cursor = self.endpoints.index(endpoint)
        return endpoint

    def avoid(self, endpoint: str, until: float) -> None:
        """Avoid choosing `endpoint` until the time `until`, or until a message arrives from it."""
        self._avoid_until[endpoint] = until

    def _select(self, endpoint: str, now: float) -> None:
        if endpoint not in self.endpoints and len(self.endpoints) < ENDPOINTS_MAX:
            self.endpoints.append(endpoint)
        self.endpoint = endpoint
        self.reset_timers(now)

    def _is_avoided(self, endpoint: str, now: float) -> bool:
        return now < self._avoid_until.get(endpoint, -NEVER)

    def _pause(self, now: float) -> None:
        self.not_before = now + SWITCH_DELAY_S * self._random.uniform(0.5, 1.0)
