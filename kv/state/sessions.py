"""Client sessions, which make retried writes take effect exactly once (thesis §6.3).

A session numbers its writes without gaps, and they execute in that order. One sequence number
therefore tells what has been executed: a duplicate gets the stored result, and a write that arrives
early is refused. The session table is replicated, and so is its clock: the leader records elapsed
time in each entry, so that applying an entry never reads a local clock.
"""

from collections import Counter
from dataclasses import dataclass, field
from heapq import nsmallest
from itertools import islice
from operator import attrgetter
from typing import Any

from ...messages.client import BatchResult, Result
from ..commands.command import approximate_size
from ..shares import user_account

SESSIONS_MAX = 100_000
"""The maximum number of sessions. At this limit, the user with the most loses its oldest ones."""

EVICTION_BATCH = 1_000
"""How many sessions are evicted at once when the session table is full.

Evictions are batched because each one has to search the whole table.
"""

SESSION_IDLE_MS = 3_600_000
"""An unused session expires after this time. It is not a setting: all replicas must agree on it."""

CLOCK_UPDATES = 8
"""While sessions exist, the replicated clock advances at least this often per SESSION_IDLE_MS.

Idle sessions expire only when a log entry advances that clock.
"""

UNACKNOWLEDGED_MAX = 1_024
"""The most executed requests per session whose results the client has not acknowledged."""

RESULT_OVERHEAD_BYTES = 16

RESULT_BYTES_MAX = 1_048_576
"""A session with more bytes of unacknowledged results than this cannot execute further requests."""

TOTAL_RESULT_BYTES_MAX = 16_777_216
"""The limit for the total size of the write results that all sessions have cached.

Beyond it, the user with the most results loses its largest sessions. Each flush serializes all
results and blocks every thread while it does, for 10 ms per megabyte.
"""


@dataclass(slots=True)
class Session:
    """The state that deduplicates one client's retried writes.

    It holds the sequence number of the last executed write, and the results that the client has not
    acknowledged yet.
    """

    id: int
    used_at_ms: int
    last_sequence: int = 0
    results: list[BatchResult] = field(default_factory=list)
    result_bytes: int = 0
    user: bytes | None = None  # who opened it
    connection: bytes = b""  # over which connection


class Sessions:
    """A region's client sessions, in least-recently-used order, and the clock that expires them.

    Only log entries advance the clock, so all replicas expire the same sessions.

    Args:
        idle_ms: How long an unused session lives. Simulations shorten it.
    """

    def __init__(self, idle_ms: int = SESSION_IDLE_MS) -> None:
        self.clock_ms = 0
        self.result_bytes = 0
        self._idle_ms = idle_ms
        self._sessions: dict[int, Session] = {}
        self._evicted_at_ms = -idle_ms  # when `evict_all` last ran
        self._by_user: dict[bytes | None, dict[int, Session]] = {}
        self._displaced_ms: dict[bytes | None, int] = {}  # the last use of an evicted session

    def __len__(self) -> int:
        return len(self._sessions)

    @property
    def clock_interval_ms(self) -> int | None:
        """How often the leader must append a log entry, or None if there are no sessions.

        Sessions expire by a clock that only log entries advance, so without new entries an idle
        session would never expire.
        """
        return self._idle_ms // CLOCK_UPDATES if self._sessions else None

    @property
    def open_before_ms(self) -> int:
        """The deadline to put in a new OpenSession request, in the time kept by the Raft log.

        Servers refuse the request after this time, so a delayed copy cannot reopen an old session.
        """
        # This passes long before the session can expire, so a delayed duplicate cannot reopen it.
        return self.clock_ms + self._idle_ms // 2

    def open(
        self,
        session_id: int,
        before_ms: int,
        user: bytes | None = None,
        quota: int = 0,
        connection: bytes = b"",
    ) -> bool:
        """Open a client session, unless the request is too old. Return whether it is open.

        A request is too old if its deadline, `before_ms`, has passed, or if it may predate an
        eviction of one of the user's sessions. It could otherwise reopen a session whose
        deduplication state is gone, and delayed writes would execute twice. Opening an existing
        session does nothing.

        If `user` already has `quota` sessions, the least recently used one is evicted. A `quota` of
        0 means no limit.
        """
        if session_id in self._sessions:
            return True
        requested_at_ms = before_ms - self._idle_ms // 2
        if self.clock_ms > before_ms or requested_at_ms <= self._last_evicted_use_ms(user):
            return False
        if quota:
            self._displace(user, keep=quota - 1)
        if len(self._sessions) >= SESSIONS_MAX:
            counts = {name: len(each) for name, each in self._by_user.items()}
            largest = max(counts, key=lambda name: (counts[name], name is None, name))
            own = (each for each in self._sessions.values() if each.user == largest)
            for session in list(islice(own, EVICTION_BATCH)):
                self._evict(session)
        self._add(Session(session_id, self.clock_ms, user=user, connection=connection))
        return True

    def account_of(self, session_id: int, user: bytes | None) -> bytes:
        """Return who is charged for what a user's write in a session makes the region hold."""
        return self._sessions[session_id].connection if user is None else user_account(user)

    def get(self, session_id: int) -> Session | None:
        """Return a session without resetting its idle time, or None if it does not exist."""
        return self._sessions.get(session_id)

    def use(self, session_id: int) -> Session | None:
        """Return a session and reset its idle time, or return None if it does not exist."""
        session = self._sessions.pop(session_id, None)
        if session is not None:
            session.used_at_ms = self.clock_ms
            self._sessions[session_id] = session
        return session

    def has_capacity(self, session: Session, operations: int) -> bool:
        """Return whether the session has space for the results of `operations` more writes.

        A session keeps results until the client acknowledges them, so that it can answer retries.
        """
        size = session.result_bytes + RESULT_OVERHEAD_BYTES * (1 + operations)
        return len(session.results) < UNACKNOWLEDGED_MAX and size <= RESULT_BYTES_MAX

    def record(self, session: Session, batch: BatchResult) -> None:
        """Store the results of a request until the client acknowledges them."""
        size = _size(batch) if batch.results else RESULT_OVERHEAD_BYTES
        session.results.append(batch)
        session.last_sequence = batch.last_sequence
        session.result_bytes += size
        self.result_bytes += size
        if self.result_bytes > TOTAL_RESULT_BYTES_MAX:
            self._evict_largest(keep=session)

    def acknowledge(self, session: Session, below: int) -> None:
        """Discard the results of all writes with a sequence number less than `below`."""
        if below > session.last_sequence:  # the usual case, in which no size needs computing
            self.result_bytes -= session.result_bytes
            session.result_bytes, session.results = 0, []
            return
        count = 0
        for batch in session.results:
            if batch.last_sequence >= below:
                break
            count += 1
            size = _size(batch)
            session.result_bytes -= size
            self.result_bytes -= size
        del session.results[:count]

    def advance(self, elapsed_ms: int) -> None:
        """Advance the clock by the time that a log entry records, and expire idle sessions."""
        self.clock_ms += elapsed_ms
        cutoff_ms = self.clock_ms - self._idle_ms
        while self._sessions and next(iter(self._sessions.values())).used_at_ms < cutoff_ms:
            self._remove_oldest()

    def evict_all(self) -> None:
        """Expire all client sessions.

        The time is recorded, so that a delayed OpenSession request cannot recreate one of them.
        """
        self._sessions.clear()
        self._by_user.clear()
        self.result_bytes = 0
        self._evicted_at_ms = self.clock_ms

    def dump(self) -> tuple[Any, ...]:
        """Return all sessions as plain values for storage.

        Replicas that have applied the same log entries return identical values.
        """
        rows = [
            (
                each.id,
                each.used_at_ms,
                each.user,
                each.connection,
                each.last_sequence,
                tuple(each.results),
            )
            for each in self._sessions.values()
        ]
        return self.clock_ms, (self._evicted_at_ms, tuple(self._displaced_ms.items())), tuple(rows)

    @classmethod
    def load(cls, dump: tuple[Any, ...], idle_ms: int = SESSION_IDLE_MS) -> Sessions:
        """Restore the table from the result of `dump()`."""
        table = cls(idle_ms)
        table.clock_ms, (table._evicted_at_ms, displaced_ms), rows = dump
        table._displaced_ms = dict(displaced_ms)
        for session_id, used_at_ms, user, connection, last_sequence, raw_batches in rows:
            batches = [
                BatchResult(last, revision, tuple(Result(*result) for result in results))
                for last, revision, results in raw_batches
            ]
            size = sum(map(_size, batches))
            table._add(
                Session(session_id, used_at_ms, last_sequence, batches, size, user, connection)
            )
        return table

    def _evict_largest(self, keep: Session) -> None:
        """Evict the sessions that cache the most results, except `keep`, to free memory.

        An eighth of the memory limit is freed at once, because sorting the sessions is slow.
        """
        holders = [each for each in self._sessions.values() if each.result_bytes]
        held = Counter[bytes | None]()
        for session in holders:
            held[session.user] += session.result_bytes
        for session in sorted(holders, key=lambda each: (-held[each.user], -each.result_bytes)):
            if self.result_bytes <= TOTAL_RESULT_BYTES_MAX * 7 // 8:
                return
            if session is not keep:
                self._evict(session)

    def _displace(self, user: bytes | None, keep: int) -> None:
        """Remove all but the `keep` most recently used sessions of a user."""
        sessions = self._by_user.get(user, {}).values()
        for session in nsmallest(len(sessions) - keep, sessions, attrgetter("used_at_ms", "id")):
            self._evict(session)

    def _evict(self, session: Session) -> None:
        self._remove(session)
        # A request that could reopen the session was created before the session's last use.
        earlier_ms = self._displaced_ms.get(session.user, 0)
        self._displaced_ms[session.user] = max(earlier_ms, session.used_at_ms)

    def _last_evicted_use_ms(self, user: bytes | None) -> int:
        """Return the latest use of an evicted session that a request of `user` could reopen.

        A client has only one user, but it may send one copy of a request before it logs in, and
        another one afterwards.
        """
        owners = self._displaced_ms if user is None else (user, None)
        uses_ms = [self._displaced_ms[owner] for owner in owners if owner in self._displaced_ms]
        return max([self._evicted_at_ms, *uses_ms])

    def _add(self, session: Session) -> None:
        self._sessions[session.id] = session
        self._by_user.setdefault(session.user, {})[session.id] = session
        self.result_bytes += session.result_bytes

    def _remove(self, session: Session) -> None:
        del self._sessions[session.id], self._by_user[session.user][session.id]
        self.result_bytes -= session.result_bytes

    def _remove_oldest(self) -> None:
        self._remove(next(iter(self._sessions.values())))


def empty_sessions(clock_ms: int) -> tuple[Any, ...]:
    """Return a serialized session table with no sessions and its expiry clock at `clock_ms`."""
    table = Sessions()
    table.advance(clock_ms)
    return table.dump()


def _size(batch: BatchResult) -> int:
    size = RESULT_OVERHEAD_BYTES
    for result in batch.results:
        size += RESULT_OVERHEAD_BYTES + approximate_size(result.value)
    return size
