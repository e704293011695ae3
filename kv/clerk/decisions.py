"""What the selector can tell a session to do. The table in selector.py says when it does."""

from enum import StrEnum
from typing import NamedTuple

from ...messages.client import ErrorResponse
from .waits import Wait


class Reason(StrEnum):
    """Why requests are sent again, in the words of the log."""

    UNREACHABLE = "unreachable"
    SILENT = "not responding"
    NOT_LEADER = "not the leader"
    NO_REGION = "the region is not on this node"
    STALE_RESPONSE = "stale response"
    LOGIN_REQUIRED = "login required"
    LOGIN_REFUSED = "logins are rate limited"
    BROKEN = "its handshake hit a bug"
    NO_RESULT = "no result yet"
    WRITES_REFUSED = "it cannot accept writes now"
    OVERLOADED = "overloaded"


class Switch(NamedTuple):
    """Start a handshake with the server `new`, and resend all pending calls there."""

    reason: Reason
    old: str
    new: str
    checks_route: bool  # also ask the catalog whether the region still serves


class Resend(NamedTuple):
    """Send the requests with these timers to the current server again."""

    reason: Reason
    lost: set[Wait]


class BackOff(NamedTuple):
    """Pause, and then send a refused request to the current server again."""

    reason: Reason
    refusal: ErrorResponse


class Probe(NamedTuple):
    """Ask these servers who the leader is. Nothing is resent."""

    targets: list[str]
    checks_route: bool  # as in `Switch`


class Greet:
    """Repeat the handshake with the current server, whose Welcome will name the leader."""


class GiveUp:
    """Fail all pending calls, because no server that could serve them completes the handshake."""


Decision = Switch | Resend | BackOff | Probe | Greet | GiveUp
