"""Queues a node's audit records, and limits the rate of those that an attacker can cause."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import NamedTuple

from msgspec.structs import asdict

from ...messages.access import OPERATOR
from ...messages.client import Operation
from ...messages.errors import ErrorCode
from ...messages.payload import AuditedWrite, SessionWrite
from ..commands import OPCODE, OPCODES
from ..commands.audit import RecordDenial
from ..containment import Containment
from ..timers import Timers
from .records import Action, AuditRecord, actor_of, describe_attempt, outcome_of, text

WINDOW_MS = 10_000
"""Within this period, the first attempt of each kind is recorded, and the others are counted."""

KINDS_MAX = 20
"""After this many kinds in one window, new ones omit an unverified name.

After twice as many, they also omit the source, so an attacker cannot vary anything that is left.
"""

LOGIN_GRACE_MS = 2_000
"""Clients log in only once a request is refused. That is no denial if they do so in this time."""

AWAITED_LOGINS_MAX, GATEWAY_CONNECTIONS_MAX = 4_096, 65_536

VARIOUS = "*"

_UNVERIFIED = ErrorCode.INVALID_CREDENTIALS, ErrorCode.INVALID_KEY, ErrorCode.OVERLOADED
_REPORTED_BY_GATEWAYS = (
    ErrorCode.INVALID_CREDENTIALS,
    ErrorCode.PERMISSION_DENIED,
    ErrorCode.UNAUTHENTICATED,
)


class _Kind(NamedTuple):
    actor: str
    source: str
    action: str
    code: int


class _AwaitedLogin(NamedTuple):
    due_ms: int
    source: str
    action: str
    refusals: int


class Auditor:
    """Turns changes, failed logins and denials into records.

    Attributes:
        records: What the actor must write before it sends the output of the current turn.
        lost: How many records were not written, because of a bug or a disk that stayed full.
    """

    def __init__(
        self, timers: Timers, wall_clock: Callable[[], float], containment: Containment
    ) -> None:
        self.records: list[AuditRecord] = []
        self.lost = 0
        self._containment = containment
        self._timers = timers
        self._wall_clock = wall_clock
        self._address_of: Callable[[bytes], str] = lambda _: ""
        self._forwarded: dict[bytes, str] = {}  # the source that each gateway connection declared
        self._awaited: dict[bytes, _AwaitedLogin] = {}  # by connection, oldest first
        self._repeats: dict[_Kind, int] = {}  # in the current window

    def use_addresses(self, address_of: Callable[[bytes], str]) -> None:
        """Set the function that returns the IP address of a connection."""
        self._address_of = address_of

    def stamp(self, client: bytes, write: SessionWrite) -> AuditedWrite:
        """Add the time and the source to a write that has just arrived."""
        time_ms = int(self._wall_clock() * 1000)
        return AuditedWrite(**asdict(write), time_ms=time_ms, source=self._source_of(client))

    def record(self, *records: AuditRecord) -> None:
        """Queue records of changes, which are not rate-limited."""
        self.records += records

    def take(self) -> list[AuditRecord]:
        records, self.records = self.records, []
        return records

    def on_bug(self, error: Exception) -> None:
        """Contain an exception that has cost a record."""
        self._containment.contain("audit", error)
        self.lost += 1

    def on_dropped(self, records: int) -> None:
        self.lost += records

    def on_forward(self, client: bytes, source: str) -> None:
        """Trust a connection as a gateway's. The caller must have verified the cluster key."""
        self._awaited.pop(client, None)
        self._forwarded[client] = text(source.encode())
        if len(self._forwarded) > GATEWAY_CONNECTIONS_MAX:
            del self._forwarded[next(iter(self._forwarded))]

    def on_disconnected(self) -> None:
        self._forwarded.clear()

    def on_attempt(self, client: bytes, user: bytes | None, action: Action, code: int) -> None:
        """Record a request and its outcome, subject to the rate limit."""
        if code not in _REPORTED_BY_GATEWAYS or client not in self._forwarded:
            self._count(user, self._source_of(client), action, code)

    def on_rejected(
        self, client: bytes, user: bytes | None, operation: Operation, code: int
    ) -> None:
        """Record a validated operation that failed, if it was for lack of permission."""
        if code != ErrorCode.PERMISSION_DENIED:
            return
        if operation[OPCODE] == OPCODES[RecordDenial] and user == OPERATOR:
            _, name, source, action, its_code = operation
            self._count(name or None, text(source), (text(action), {}), its_code)
        else:
            self.on_attempt(client, user, describe_attempt(operation), code)

    def on_unauthenticated(self, client: bytes, action: str) -> None:
        """Record that a request needed a login, unless the connection soon attempts one."""
        if client in self._forwarded:
            return
        if awaited := self._awaited.get(client):
            self._awaited[client] = awaited._replace(refusals=awaited.refusals + 1)
            return
        due_ms = self._timers.now_ms + LOGIN_GRACE_MS
        self._awaited[client] = _AwaitedLogin(due_ms, self._source_of(client), action, 1)
        self._timers.call_within(LOGIN_GRACE_MS, self._expire_awaited)
        if len(self._awaited) > AWAITED_LOGINS_MAX:
            self._stop_awaiting(next(iter(self._awaited)))

    def on_login(self, client: bytes, name: bytes, code: int) -> None:
        self._awaited.pop(client, None)
        if code != ErrorCode.OK:
            self.on_attempt(client, name, ("login", {}), code)

    def finish(self) -> None:
        """Queue everything that has only been counted so far, because the node is stopping."""
        for client in list(self._awaited):
            self._stop_awaiting(client)
        self._end_window()

    def _source_of(self, client: bytes) -> str:
        return self._forwarded.get(client) or self._address_of(client)

    def _expire_awaited(self) -> None:
        while self._awaited:
            client, awaited = next(iter(self._awaited.items()))
            if (wait_ms := awaited.due_ms - self._timers.now_ms) > 0:
                self._timers.call_within(wait_ms, self._expire_awaited)
                return
            self._stop_awaiting(client)

    def _stop_awaiting(self, client: bytes) -> None:
        _, source, action, refusals = self._awaited.pop(client)
        self._count(None, source, (action, {}), ErrorCode.UNAUTHENTICATED, refusals)

    def _count(
        self, user: bytes | None, source: str, action: Action, code: int, attempts: int = 1
    ) -> None:
        with self._recording():
            name, details = action
            kind, repeats = _Kind(actor_of(user), source, name, code), self._repeats
            if kind not in repeats and len(repeats) >= KINDS_MAX and code in _UNVERIFIED:
                kind = kind._replace(actor=VARIOUS)
            if kind not in repeats and len(repeats) >= 2 * KINDS_MAX:
                kind = kind._replace(source=VARIOUS)
            if kind in repeats:
                repeats[kind] += attempts
            else:
                repeats[kind] = 0
                self._timers.call_within(WINDOW_MS, self._end_window)
                self.records.append(_record(kind, attempts)._replace(details=details))

    def _end_window(self) -> None:
        for kind, count in self._repeats.items():
            if count:
                with self._recording():
                    self.records.append(_record(kind, count))
        self._repeats.clear()

    @contextmanager
    def _recording(self) -> Iterator[None]:
        try:
            yield
        except Exception as error:  # noqa: BLE001
            self.on_bug(error)


def _record(kind: _Kind, attempts: int) -> AuditRecord:
    actor, source, action, code = kind
    return AuditRecord(actor, source, action, {}, outcome_of(code), attempts=attempts)
