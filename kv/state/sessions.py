"""Exactly once: what a session has had executed, and when it is forgotten (thesis §6.3).

A session's operations are numbered without a gap and executed in that order, so one number says
what was executed: a repeated one is answered with what the first one led to, one that runs ahead is
not executed at all. The table is part of the replicated state, and so is its clock: leaders write
into the log how much time has passed, and apply reads no clock (S1).
"""

from dataclasses import dataclass, field
from itertools import islice
from typing import Any

from ...messages.client import BatchResult, Result
from ..commands.command import weight

SESSIONS_MAX = 100_000
"""At the bound, the sessions that were unused for the longest time are forgotten."""

FORGOTTEN_AT_ONCE = 1_000
"""So many of them: each time, clerks that want to open a session must ask again until when."""

SESSION_IDLE_MS = 3_600_000
"""A session unused for so long is forgotten. Not configurable: every server must agree on it."""

CLOCK_STEPS = 8
"""While a session exists, the leader writes time into the log so many times in SESSION_IDLE_MS."""

EXECUTED_MAX = 1_024
"""Requests of one session that were executed and whose results its clerk has not acknowledged. At
this bound, and at the next, a request is refused as a whole and changes nothing."""

RESULT_BYTES = 16
"""What a result counts at least; most are a number or a truth value, or nothing."""

RESULT_BYTES_MAX = 1_048_576
"""The most bytes of unacknowledged results that a session may hold before another request is
executed; that one may add as much as LONG_MAX transactions return."""

RESULT_BYTES_MAX_OF_ALL = 16_777_216
"""The bound for all sessions together; beyond it, the sessions that keep the most are forgotten.
Each flush writes them all, and packing them holds up every thread: 10 ms for a megabyte."""

Table = tuple[Any, ...]
"""The replicated clock, when sessions were last forgotten early, and a row for each session."""


@dataclass(slots=True)
class Session:
    """One clerk's place, and what came of its operations as long as it may ask again."""

    number: int
    used_at: int
    last_sequence: int = 0
    executed: list[BatchResult] = field(default_factory=list)
    result_bytes: int = 0


class Sessions:
    """All sessions of a group, and the replicated time in milliseconds they expire by.

    They stand in the order of their last use.
    """

    def __init__(self, idle_ms: int = SESSION_IDLE_MS) -> None:
        """A simulated world has less time than real clusters: its sessions expire sooner."""
        self.clock_ms = 0
        self.result_bytes = 0
        self._idle_ms = idle_ms
        self._sessions: dict[int, Session] = {}
        self._forgot_at_ms = -idle_ms  # when sessions were last forgotten before they expired

    def __len__(self) -> int:
        return len(self._sessions)

    def latest(self, count: int) -> list[Session]:
        """The sessions that were used last, the latest first."""
        return list(islice(reversed(self._sessions.values()), count))

    @property
    def waits_ms(self) -> int | None:
        """How much time may pass at most before the log has to say so; None: nothing expires."""
        return self._idle_ms // CLOCK_STEPS if self._sessions else None

    @property
    def open_before_ms(self) -> int:
        """A clerk that is told this now may open a session until then: before it could expire."""
        return self.clock_ms + self._idle_ms // 2

    def open(self, number: int, before_ms: int) -> bool:
        """Whether that session is open now; False if the clerk must ask anew until when it may.

        To open it again does no harm as long as it exists. Once it is forgotten, a late request
        must not open it again: late writes behind it would be executed a second time (C2).
        """
        if number in self._sessions:
            return True
        asked_at_ms = before_ms - self._idle_ms // 2
        if self.clock_ms > before_ms or asked_at_ms <= self._forgot_at_ms:
            return False
        if len(self._sessions) >= SESSIONS_MAX:
            self._forget_first(min(FORGOTTEN_AT_ONCE, SESSIONS_MAX))
        self._sessions[number] = Session(number, self.clock_ms)
        return True

    def use(self, number: int) -> Session | None:
        """The session, alive for another while; None if it expired or never was."""
        found = self._sessions.pop(number, None)
        if found is not None:
            found.used_at = self.clock_ms
            self._sessions[number] = found
        return found

    def has_room(self, session: Session, operations: int) -> bool:
        """Whether the results of one more request with so many operations may be kept."""
        size = RESULT_BYTES * (1 + operations)
        return (
            len(session.executed) < EXECUTED_MAX and session.result_bytes + size <= RESULT_BYTES_MAX
        )

    def keep(self, session: Session, executed: BatchResult) -> None:
        """Remember what a request led to, until the clerk has heard of it."""
        size = size_of(executed)
        session.executed.append(executed)
        session.last_sequence = executed.last_sequence
        session.result_bytes += size
        self.result_bytes += size
        if self.result_bytes > RESULT_BYTES_MAX_OF_ALL:
            self._forget_largest(session)

    def acknowledge(self, session: Session, below: int) -> None:
        """The clerk has the results of all operations below this number."""
        count = 0
        for executed in session.executed:
            if executed.last_sequence >= below:
                break
            count += 1
            session.result_bytes -= size_of(executed)
            self.result_bytes -= size_of(executed)
        if count:
            del session.executed[:count]

    def advance(self, elapsed_ms: int) -> None:
        """Let time pass, and forget the sessions that have expired."""
        self.clock_ms += elapsed_ms
        idle = self.clock_ms - self._idle_ms
        while self._sessions and next(iter(self._sessions.values())).used_at < idle:
            self._drop_first()

    def _forget_largest(self, used: Session) -> None:
        """Make an eighth of the room free, as sorting takes a while; the session in use stays."""
        for session in sorted(self._sessions.values(), key=lambda found: -found.result_bytes):
            if self.result_bytes <= RESULT_BYTES_MAX_OF_ALL * 7 // 8:
                return
            if session is not used:
                self.result_bytes -= self._sessions.pop(session.number).result_bytes
                self._forgot_at_ms = self.clock_ms

    def _forget_first(self, count: int) -> None:
        """Make room before their time."""
        for _ in range(count):
            self._drop_first()
        self._forgot_at_ms = self.clock_ms

    def _drop_first(self) -> None:
        """Forget the session that was unused for the longest time."""
        number = next(iter(self._sessions))
        self.result_bytes -= self._sessions.pop(number).result_bytes

    def dump(self) -> Table:
        """Plain values for a snapshot, the same on every server at the same index."""
        rows = tuple(
            (found.number, found.used_at, found.last_sequence, tuple(found.executed))
            for found in self._sessions.values()
        )
        return self.clock_ms, self._forgot_at_ms, rows

    @classmethod
    def load(cls, table: Table, idle_ms: int = SESSION_IDLE_MS) -> "Sessions":
        """What dump gave."""
        sessions = cls(idle_ms)
        sessions.clock_ms, sessions._forgot_at_ms, rows = table
        for number, used_at, last_sequence, raw in rows:
            executed = [
                BatchResult(last, revision, tuple(Result(*result) for result in results))
                for last, revision, results in raw
            ]
            size = sum(map(size_of, executed))
            found = Session(number, used_at, last_sequence, executed, size)
            sessions._sessions[number] = found
            sessions.result_bytes += size
        return sessions


def size_of(executed: BatchResult) -> int:
    """What it counts in the bounds."""
    results = executed.results
    return RESULT_BYTES * (1 + len(results)) + sum([weight(result.value) for result in results])
