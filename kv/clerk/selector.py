"""Decides where a session's requests go, and when they are sent again.

The session reports events, and applies the decisions (decisions.py). To explain a logged retry,
look up its reason below. A server's timers are not reset when a call times out. The current server
is *overdue* after 0.3 s without a result, and *silent* after 0.6 s without any message. A *probe*
is a Hello, whose Welcome names the leader.

Event                                     Decision                    Reason in the log
----------------------------------------  --------------------------  ------------------------------
The connection fails                      Switch to the next server   unreachable
The server is overdue                     Probe it and one more       -
  and anyone names another leader         Switch to that leader       not the leader
The server is silent, and another one
  names the silent one as the leader      Stay, and probe again soon  -
  names another leader                    Switch to that leader       not responding
  knows no leader                         Switch to the other one     not responding
The server's Welcome names a new leader   Switch to that leader       not the leader
It redirects a request (reactions.py)     Switch to that leader       not the leader
It does not hold the region               Switch to the named server  the region is not on this node
A read's revision goes backwards          Switch to the next server   stale response
It demands a login                        Start over at this server   login required
It refuses to check the login             Switch to the next server   logins are rate limited
Its handshake fails with INTERNAL         Switch to the next server   its handshake hit a bug
  there again within 2 s, or it is alone  Fail all calls              -
A request makes no progress for 2 s, and  Resend that request, and    no result yet
  the server is not silent                any later writes
It refuses a write for now                Back off, and resend        it cannot accept writes now
It refuses a read or a watch for now      Back off, and resend        overloaded

A switch resends all pending calls. It goes to the *next* server, in the list of known ones, if none
is named, or if the named one has just been unreachable or silent. Busy counts as progress.

Stale reads need no leader. While only those are pending, a session follows a Welcome only after ten
seconds without a result, and leaves a silent server for any that responds. The first call that
needs a leader repeats the handshake, to find it.
"""

from collections.abc import Iterable
from random import Random
from typing import Protocol

from ...messages.client import ErrorResponse
from .decisions import BackOff, GiveUp, Greet, Probe, Reason, Resend, Switch
from .outcomes import NEVER
from .servers import ServerList
from .waits import Wait

SILENCE_S = 0.3
"""How long a client waits for a result before it asks other servers who the leader is.

After twice as long without any message, the server counts as silent.
"""

SILENCE_S_MAX = 10.0
"""The upper limit for the timeout after which a client leaves an unresponsive server.

The timeout doubles with each such switch. Otherwise a response that takes long to transfer, such as
a large value on a slow link, would be requested over and over.
"""

SLOW_FOLLOWER_S = 10.0
"""How long stale reads stay at a follower that answers probes, but returns no result.

Backups read from a follower to spare the leader. One whose disk hangs must still be left.
"""

ASK_AGAIN_S = 0.04
"""How soon a client asks the next server, after one has said that the silent one still leads."""

CHECK_S = 0.1
"""How often a client checks whether its server has stopped responding."""

RESEND_S, RESEND_DOUBLINGS_MAX = 2.0, 2
"""How long a request may go without progress at a responsive server before it is resent.

The interval doubles each time that the same call is resent, up to eight seconds.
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

BROKEN_S = 2.0
"""How long to remember that a server's handshake has hit a bug."""

REDIRECTS_MAX = 4
"""Two servers may briefly redirect to each other, so pause after this many redirects in a row."""

ROUTE_CHECK_S = 1.0
"""How long a client tries servers without a result before it checks that the region still serves.

Normally a region's replicas report that it has been split, but they may all be down.
"""


class PendingCalls(Protocol):
    """What the selector needs to know about a session's calls."""

    @property
    def has_work(self) -> bool:
        """Whether any call is pending."""

    @property
    def needs_leader(self) -> bool:
        """Whether a follower is of no use for the pending calls."""

    @property
    def bytes_in_flight(self) -> int:
        """The size of the writes that were sent and have no result yet."""

    def waits(self) -> list[Wait]:
        """Return the timers of the requests in flight."""


class ServerSelector:
    """Keeps the times of a session's events, and makes the decisions in the table above.

    A silent server may be merely slow, and resending the requests would then only add load. The
    client therefore leaves it only once another server responds, and does not name it as leader.

    Attributes:
        endpoint: The current server.
        not_before: Nothing is sent before this time.
        is_at_follower: The current server has named another leader, but serves the stale reads.
    """

    def __init__(
        self, servers: ServerList, calls: PendingCalls, random: Random, now: float
    ) -> None:
        self.servers = servers
        self.endpoint = self.servers.first
        self.not_before = now
        self.is_at_follower = False
        self._calls = calls
        self._random = random
        self._silence_s = 2 * SILENCE_S
        self._redirects = 0
        self._hint = ""  # the server to probe next, if a redirect has named one
        self._route_check_at = NEVER
        self._timed_out_at = -NEVER
        self._checked_at = now  # when the requests' timers were last checked
        self._earliest_answered = NEVER  # the least `sent_at` among the results since then
        self._message_at = self._result_at = self._probed_at = now
        self._ask_again_at = NEVER

    def due(self, now: float) -> float:
        """Return when `on_turn` must next be called."""
        if now < self.not_before:
            return self.not_before
        return self._ask_again_at if now < self._ask_again_at < NEVER else now + CHECK_S

    def learn(self, members: Iterable[str]) -> None:
        """Replace the servers that were learned from the cluster with its current members."""
        self.servers.replace_learned([self.endpoint, *members])

    # Events that only update the facts

    def on_timeout(self, now: float) -> None:
        self._timed_out_at = now

    def on_message(self, endpoint: str, now: float) -> None:
        self.servers.on_message(endpoint)
        if endpoint == self.endpoint:
            self._message_at = now

    def on_result(self, now: float, sent_at: float = NEVER) -> None:
        """Note a result or another sign of progress, and when its request was sent."""
        if sent_at < self._earliest_answered:
            self._earliest_answered = sent_at
        self._result_at = now
        self._redirects = 0
        self._route_check_at = NEVER
        self._silence_s = 2 * SILENCE_S

    # Events that lead to decisions

    def on_turn(self, now: float, *, is_waiting: bool) -> Resend | Probe | None:
        """Check the timers. `is_waiting` says whether any request is in flight."""
        if not is_waiting:
            # A server owes an idle client nothing, unless a call has timed out. Otherwise calls
            # with short timeouts would keep resetting the timers, and never leave a frozen server.
            if self._message_at >= self._timed_out_at:
                self._message_at = now
            if self._result_at >= self._timed_out_at:
                self._result_at = now
                return None
        if now - self._checked_at >= CHECK_S and (lost := self._find_lost(now)):
            return Resend(Reason.NO_RESULT, lost)
        is_probe_due = now - self._probed_at >= SILENCE_S or now >= self._ask_again_at
        if is_probe_due and self._is_overdue(now):
            return self._probe(now)
        return None

    def on_unreachable(self, endpoint: str, now: float) -> Switch | None:
        self.servers.avoid(endpoint, now + AVOID_UNREACHABLE_S)
        if endpoint == self.endpoint:
            return self._try_next(Reason.UNREACHABLE, now)
        self._ask_again(now)
        return None

    def on_welcome(
        self, endpoint: str, leader: str, now: float, *, is_current: bool
    ) -> Switch | None:
        """Handle a Welcome. `is_current` is False for another server, or an earlier visit."""
        if self._is_silent(now):
            return self._leave_silent_server(endpoint, leader, now)
        if leader in ("", self.endpoint):
            return None
        if self._needs_leader():
            must_leave = is_current or self._is_overdue(now)
        else:
            must_leave = now - self._result_at >= SLOW_FOLLOWER_S
        if must_leave:
            return self._follow(Reason.NOT_LEADER, leader, now)
        if is_current:
            self.is_at_follower = True
        return None

    def on_calls_at_follower(self) -> Greet | None:
        if not self._calls.needs_leader:
            return None
        self.is_at_follower = False
        return Greet()

    def on_redirect(self, leader: str, now: float) -> Switch:
        return self._follow(Reason.NOT_LEADER, leader, now)

    def on_region_missing(self, hint: str, now: float, *, is_current: bool) -> Switch | None:
        """Handle a server that does not have the region, and may name one that does in `hint`."""
        if is_current:
            return self._follow(Reason.NO_REGION, hint, now)
        self._ask_again(now, hint)
        return None

    def on_stale_response(self, endpoint: str, now: float) -> Switch | None:
        return self._try_next(Reason.STALE_RESPONSE, now) if endpoint == self.endpoint else None

    def on_login_required(self, now: float) -> Switch:
        return self._follow(Reason.LOGIN_REQUIRED, self.endpoint, now)

    def on_login_refused(self, now: float) -> Switch:
        return self._try_next(Reason.LOGIN_REFUSED, now)

    def on_handshake_broken(self, now: float) -> Switch | GiveUp:
        """Try the other servers. Coming back means that this one leads, or that all are broken."""
        if self.servers.is_broken(self.endpoint, now) or len(self.servers.endpoints) == 1:
            self.servers.set_broken(self.endpoint, until=now)  # later calls try the others again
            return GiveUp()
        self.servers.set_broken(self.endpoint, until=now + BROKEN_S)
        return self._try_next(Reason.BROKEN, now)

    def on_refused(self, refusal: ErrorResponse, *, is_write: bool) -> BackOff:
        return BackOff(Reason.WRITES_REFUSED if is_write else Reason.OVERLOADED, refusal)

    # What follows from the facts

    def _needs_leader(self) -> bool:
        """Between calls, assume that the next ones will be like the last."""
        return self._calls.needs_leader if self._calls.has_work else not self.is_at_follower

    def _is_overdue(self, now: float) -> bool:
        return now - self._result_at >= SILENCE_S

    def _is_silent(self, now: float) -> bool:
        upload_s = self._calls.bytes_in_flight // UPLOAD_BYTES_PER_S
        return self._calls.has_work and now - self._message_at >= self._silence_s + upload_s

    # Resending

    def _find_lost(self, now: float) -> set[Wait]:
        """Return the timers of the requests that have gone without progress for too long.

        A result counts as progress for the requests that were sent later, which may have been
        waiting behind it. A long pipeline is therefore not resent while it drains.
        """
        waits = self._calls.waits()
        for wait in waits:
            if wait.is_in_line and wait.sent_at >= self._earliest_answered:
                wait.on_progress(self._result_at)
        self._checked_at = now
        self._earliest_answered = NEVER
        if self._is_silent(now):
            return set()
        # Nothing is resent to a server that is about to count as silent.
        extra_s = self._silence_s - 2 * SILENCE_S
        extra_s += self._calls.bytes_in_flight // RESEND_BYTES_PER_S
        return {wait for wait in waits if now - wait.progress_at >= _resend_s(wait) + extra_s}

    # Probing

    def _probe(self, now: float) -> Probe:
        """Ask the current server, at most every SILENCE_S, and the next other one in turn."""
        checks_route = self._is_silent(now) and self._take_route_check(now)
        targets = []
        if now - self._probed_at >= SILENCE_S:
            self._probed_at = now
            targets.append(self.endpoint)
        if self._hint not in ("", self.endpoint):
            targets.append(self._hint)
        elif len(self.servers.endpoints) > 1:
            targets.append(self.servers.next_after(self.endpoint, now))
        self._hint = ""
        self._ask_again_at = NEVER
        return Probe(targets, checks_route)

    def _ask_again(self, now: float, hint: str = "") -> None:
        """Probe again soon if the server is silent, since an election may replace it any time."""
        if self._is_silent(now):
            self._hint = hint
            self._ask_again_at = min(self._ask_again_at, now + ASK_AGAIN_S)

    def _take_route_check(self, now: float) -> bool:
        """Record an attempt to find another server, and return whether a route check is due."""
        is_due = now >= self._route_check_at
        if is_due or self._route_check_at == NEVER:
            self._route_check_at = now + ROUTE_CHECK_S
        return is_due

    # Switching

    def _leave_silent_server(self, other: str, leader: str, now: float) -> Switch | None:
        """Leave for a server that responds, unless that would only redirect back."""
        needs_leader = self._needs_leader()
        if needs_leader and leader == self.endpoint:
            self._ask_again(now)
            return None
        self.servers.avoid(self.endpoint, now + AVOID_SILENT_S)
        self._silence_s = min(2 * self._silence_s, SILENCE_S_MAX)
        return self._follow(Reason.SILENT, leader if leader and needs_leader else other, now)

    def _follow(self, reason: Reason, named: str, now: float) -> Switch:
        self._redirects += 1
        if not named or self.servers.is_avoided(named, now):
            return self._try_next(reason, now)
        if self._redirects > REDIRECTS_MAX:
            self._pause(now)
        return self._switch(reason, named, now)

    def _try_next(self, reason: Reason, now: float) -> Switch:
        self._pause(now)  # gives an election time to end
        return self._switch(reason, self.servers.next_after(self.endpoint, now), now)

    def _pause(self, now: float) -> None:
        self.not_before = now + SWITCH_DELAY_S * self._random.uniform(0.5, 1.0)

    def _switch(self, reason: Reason, new: str, now: float) -> Switch:
        checks_route = self._calls.has_work and self._take_route_check(now)
        decision = Switch(reason, self.endpoint, new, checks_route)
        self.servers.add(new)
        self.endpoint = new
        self.is_at_follower = False
        self._message_at = self._result_at = self._probed_at = now
        self._ask_again_at = NEVER
        return decision


def _resend_s(wait: Wait) -> float:
    return RESEND_S * (1 << min(wait.resends, RESEND_DOUBLINGS_MAX))
