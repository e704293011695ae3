"""Checks each client call against what the log executed and the response the client got.

The log identifies a write by its session and sequence number. That allows stronger checks than a
history of responses does: a failed call is never executed, no call is executed twice, a clerk's
calls are executed in order, and each response matches its one execution.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from math import inf
from typing import Any

from ...kv.clerk.follow_up import follow_up, is_complete
from ...kv.clerk.outcomes import Failed, Ok, Outcome, Unknown
from ...kv.commands import COMMANDS, OPCODE, decode, decode_result, encode, is_write
from ...kv.commands.command import Command, Key, Rejected, Value
from ...kv.commands.delete import Delete
from ...kv.commands.get import Get
from ...kv.commands.increment import Increment
from ...kv.commands.put import Append, Put
from ...kv.commands.scan import Count, Scan
from ...kv.commands.transaction import Transaction
from ...kv.commands.watch import Changes
from ...messages.client import Operation, Result, WriteRequest, WriteResponse
from ...messages.errors import ErrorCode
from . import linearizable
from .linearizable import NEVER, Verdict
from .model import Model, State

QUOTA_CODES = ErrorCode.SPACE_QUOTA_EXCEEDED, ErrorCode.LEASE_QUOTA_EXCEEDED

STATES_MAX = 100_000
"""The limit on states that the linearizability search may visit.

The search tries the log's order first, so it comes near this limit only if that order is not a
valid linearization.
"""


@dataclass(slots=True, eq=False)
class ClientCall:
    """One call by one client. `called` and `returned` are logical times."""

    clerk: str
    number: int
    command: Any
    operation: Operation  # the encoded command; the clerk's requests contain this very object
    called: int
    is_read: bool = False
    is_stale: bool = False  # a read that may return any past state
    returned: float = NEVER
    outcome: Outcome | None = None
    executed: Result | None = None

    def __str__(self) -> str:
        return f"{self.clerk} #{self.number} [{self.called}, {self.returned}] {self.command}"[:160]


class ClientCalls:
    """Records client calls to one Raft group, and checks them against a reference model.

    Args:
        stats: The simulation's event counts.
        has_duplicates: Whether the network may duplicate client frames.
    """

    def __init__(self, stats: Counter[str], *, has_duplicates: bool) -> None:
        self.model = Model()
        self.pending: set[ClientCall] = set()
        self.acknowledged_revision = 0  # the highest revision in any write response
        self._stats = stats
        self._has_duplicates = has_duplicates
        self._calls: list[ClientCall] = []
        self._by_operation: dict[int, ClientCall] = {}  # keyed by id(operation)
        self._by_sequence: dict[tuple[int, int], ClientCall] = {}  # keyed by (session, sequence)
        self._effects: list[tuple[ClientCall, Any, Any]] = []  # (call, single-key command, result)
        self._latest: dict[str, int] = {}  # each clerk's most recently executed call number
        self._time = 0
        # On the replicated clock, by lease ID and the number of times that ID was granted.
        self._promised_ms: dict[tuple[int, int], int] = {}
        self._expired_ms: dict[tuple[int, int], int] = {}

    def begin(
        self, clerk: str, command: Command, *, stale: bool = False, as_read: bool = False
    ) -> ClientCall:
        """Record that a clerk has started a call, and return the record.

        Set `stale` for a read that is allowed to return outdated data, and `as_read` for a
        transaction that is sent as a read.
        """
        operation = encode(command)
        command = decode(operation)  # the model must treat a `PutMany` as its puts
        number, is_read = len(self._calls) + 1, as_read or not is_write(operation)
        call = ClientCall(clerk, number, command, operation, self._next_time(), is_read, stale)
        self._calls.append(call)
        self.pending.add(call)
        self._by_operation[id(operation)] = call
        return call

    def on_write_request(self, request: WriteRequest) -> None:
        """Map the session and sequence number of each write in `request` to its client call."""
        for sequence, operation in enumerate(request.operations, request.first_sequence):
            call = self._by_operation.get(id(operation))
            if call is not None:
                existing = self._by_sequence.setdefault((request.session, sequence), call)
                assert existing is call, f"order: {existing} and {call} share a sequence number"

    def on_write_response(self, reply: WriteResponse) -> None:
        """Check that a write response carries the result that the write had when it was applied.

        This must also hold for the response to a retried write.
        """
        self.acknowledged_revision = max(self.acknowledged_revision, reply.revision)
        for last_sequence, revision, results in reply.batches:
            call = self._by_sequence.get((reply.session, last_sequence))
            result = results[-1] if results else Result(revision, ErrorCode.OK, None)
            if call is not None and call.executed is not None:
                assert result == call.executed, (
                    f"result: {result} differs from the execution of {call}"
                )

    def complete(self, call: ClientCall, outcome: Outcome) -> None:
        """Record a call's outcome, and check it against what the state machine executed."""
        assert call.outcome is None, f"outcome: completed twice: {call}"
        self.pending.discard(call)
        self._stats[f"calls: {type(outcome).__name__.lower()}"] += 1
        if isinstance(outcome, Failed) and self._has_duplicates and not call.is_read:
            # One copy of a duplicated request may be refused and the other accepted. That cannot
            # happen over TCP.
            outcome = Unknown(outcome.code)
        call.outcome = outcome
        if isinstance(outcome, Ok):
            call.returned = self._next_time()
            self._on_ok(call, outcome)
        elif isinstance(outcome, Failed):
            changed = call.executed is not None and call.executed.code == ErrorCode.OK
            assert not changed, f"outcome: failed, but it was executed: {call}"

    def abandon(self, clerk: str) -> None:
        """Remove the calls of an exited client from `pending`, because they will never complete."""
        self.pending = {call for call in self.pending if call.clerk != clerk}

    def on_executed(
        self, session: int, sequence: int, operation: Operation, result: Result
    ) -> None:
        """Check an operation that the state machine has just applied.

        A client's operations must be applied exactly once and in order. The result must equal the
        reference model's result.
        """
        call = self._by_sequence.get((session, sequence))
        if operation == NOOP:
            return
        assert call is not None, f"order: no clerk sent operation {sequence} of session {session}"
        assert call.operation == operation, f"order: the log has a different operation than {call}"
        assert call.executed is None, f"exactly once: executed again: {call}"
        assert not isinstance(call.outcome, Failed), f"outcome: executed, but it failed: {call}"
        latest = self._latest.get(call.clerk, 0)
        assert call.number > latest, f"order: executed after its clerk's call #{latest}: {call}"
        call.executed = result
        self._latest[call.clerk] = call.number
        before = self.model.state  # the default space; only it is checked for linearizability
        expected = self.model.do(operation, result)
        assert result == expected, f"result: expected {expected}, got {result}: {call}"
        self._stats["writes rejected by an alarm"] += result.code == ErrorCode.QUOTA_EXCEEDED
        self._stats["writes rejected by a quota"] += result.code in QUOTA_CODES
        if result.code == ErrorCode.OK:
            self._effects += _effects(call, before, self.model.state)

    def advance_clock(
        self, elapsed_ms: int, lease_grace_ms: int = 0, renewed: Iterable[int] = ()
    ) -> None:
        """Advance the reference model's clock, expiring keys.

        For the linearizability check, each expiry is recorded as a delete that was called but never
        returned, so it may take effect at any later time.
        """
        before, leases = self.model.state, set(self.model.contents.leases)
        self.model.advance_clock(elapsed_ms, lease_grace_ms, renewed)
        for lease in leases - self.model.contents.leases.keys():
            self._expired_ms[lease, self.model.grants[lease]] = self.model.clock_ms
            self._check_promise((lease, self.model.grants[lease]))
        for key in before.keys() - self.model.state.keys():
            self._stats["keys expired by " + ("lease" if before[key].lease else "TTL")] += 1
            # No client observes when a key expires. The linearizability checker therefore gets
            # a delete that never returns, which it may place at any later time.
            command = Delete(Key(key))
            call = ClientCall("expiry", 0, command, encode(command), self._next_time())
            self._effects.append((call, command, True))

    def begin_renewal(self, lease: int) -> Callable[[Outcome], None]:
        """Record the start of a lease renewal, and return the callback for its outcome.

        If the renewal succeeds, the lease must not expire within one TTL of the request.
        """
        grant, requested_ms = (lease, self.model.grants[lease]), self.model.clock_ms

        def on_outcome(outcome: Outcome) -> None:
            is_same_grant = grant[1] == self.model.grants[lease]
            if isinstance(outcome, Ok) and (ttl_ms := outcome.value[0]) and is_same_grant:
                self._stats["leases renewed"] += 1
                earlier_ms = self._promised_ms.get(grant, 0)
                self._promised_ms[grant] = max(earlier_ms, requested_ms + ttl_ms)
                self._check_promise(grant)

        return on_outcome

    def _check_promise(self, grant: tuple[int, int]) -> None:
        expired_ms, promised_ms = self._expired_ms.get(grant, inf), self._promised_ms.get(grant, 0)
        message = f"lease {grant[0]} expired at {expired_ms}, but was renewed until {promised_ms}"
        assert expired_ms >= promised_ms, f"renewal: {message}"

    def check_read(self, operation: Operation, revisions: range, value: Any) -> None:  # noqa: ANN401
        """Check that a read returned the same result as the reference model.

        `revisions` is the range of revisions that the read is allowed to see. A Scan or Count may
        be executed in several steps while writes continue, so it may match any revision in the
        range. Any other read must match the last one, which is the server's revision when it
        responded.
        """
        command: Any = decode(operation)
        if type(command) is Transaction:
            self._check_read_transaction(operation, revisions, *value)
            return
        is_sliced = type(command) in (Scan, Count)
        for revision in reversed(revisions) if is_sliced else ():
            with suppress(AssertionError, Rejected):
                self._check_read_at(operation, revision, value)
                return
        self._check_read_at(operation, revisions[-1], value)

    def _check_read_transaction(
        self, operation: Operation, revisions: range, code: int, revision: int, *result: object
    ) -> None:
        if code != ErrorCode.COMPACTED:  # while it was paused
            self._stats["transactions served as reads"] += 1
            assert code == ErrorCode.OK and revision in revisions, f"read: {code} at {revision}"
            expected = self.model.at(revision).read(operation)
            assert result == expected, f"read: expected {expected} at {revision}, got {result}"

    def _check_read_at(self, operation: Operation, revision: int, value: Any) -> None:  # noqa: ANN401
        past = self.model.at(revision)
        command: Any = decode(operation)
        is_watch = type(command) is Changes
        past.enforces_retention = not is_watch  # a waiting poll skips revisions without events
        if type(value) is tuple:
            code, *rest = value
            if code == ErrorCode.SPACE_NOT_FOUND:
                assert command.space not in past.spaces, (
                    f"read: the space of {operation} exists at {revision}"
                )
                return
            if code == ErrorCode.COMPACTED:
                requested = command.after + 1 if is_watch else command.revision
                oldest = max(self.model.compacted, revision) + is_watch
                assert requested < rest[0] <= oldest, f"read: wrong COMPACTED error for {operation}"
                return
            if code == ErrorCode.FUTURE_REVISION:
                assert rest[0] == revision, f"read: wrong FUTURE_REVISION for {operation}"
                return
            value = tuple(rest)
        expected = past.read(operation)
        if is_watch and (value[0] < revision or value[3]):
            expected = self._first_events(past, command, *value[::3])
        assert value == expected, f"read: expected {expected} at revision {revision}, got {value}"

    def _first_events(self, past: Model, watch: Changes, revision: int, offset: int) -> object:
        """Return the expected response to a watch whose events do not all fit in one response.

        It holds the events up to and including `revision`, plus the first `offset` changes of the
        next revision. `past` is the reference model to read the events from.
        """
        assert (revision, offset) > (watch.after, watch.offset), f"read: no progress in {watch}"
        self._stats["revisions split between responses"] += offset > 0
        _, rows, previous, _ = past.read(encode(watch))
        later = past.read(encode(watch._replace(after=revision, offset=offset)))[1]
        count = len(rows) - len(later)
        return revision, rows[:count], previous[:count], offset

    def check_linearizable(self) -> None:
        """Check that the outcomes that clients observed are linearizable."""
        finding = linearizable.check(self._history(), STATES_MAX)
        stuck = "".join(f"\n  {operation}" for operation in finding.stuck)
        assert finding.verdict is Verdict.LINEARIZABLE, (
            f"linearizability: {finding.verdict.value}: {finding.key!r}, stuck at{stuck}"
        )

    def _history(self) -> Iterator[linearizable.ObservedOperation]:
        """Yield the history of operations for the linearizability checker.

        Writes are yielded in log order, because the checker tries that order first.
        """
        for call, command, result in self._effects:
            if not isinstance(call.outcome, Failed):
                yield linearizable.ObservedOperation(call.called, call.returned, command, result)
        for call in self._calls:
            is_get = type(call.command) is Get and not (call.command.revision or call.command.space)
            if is_get and not call.is_stale and isinstance(call.outcome, Ok):
                yield linearizable.ObservedOperation(
                    call.called, call.returned, call.command, call.outcome.value
                )

    def _on_ok(self, call: ClientCall, outcome: Ok) -> None:
        if call.is_read:
            return
        executed = call.executed
        assert executed is not None, f"outcome: succeeded, but was never executed: {call}"
        result = executed.value
        if result is None and COMMANDS[call.operation[OPCODE]].returns_revision:
            result = executed.revision
        result = decode_result(call.operation, result)
        if not is_complete(call.operation, result):
            self._stats["transactions completed by follow-up reads"] += 1
            result = with_follow_up_reads(self.model, call.operation, result)
        assert outcome.value == result, f"result: expected {result}, got {outcome.value}: {call}"

    def _next_time(self) -> int:
        self._time += 1
        return self._time


def with_follow_up_reads(model: Model, operation: Operation, result: object) -> object:
    """Return a transaction's complete result, as the client would assemble it.

    A response omits read results that are too large, and the client fetches them with further
    requests. This function runs those requests against the reference model.
    """
    reads, value = follow_up(decode(operation), result), None
    try:
        while True:
            read: Any = reads.send(value)
            past = model.at(read.revision + bool(read.offset))
            past.enforces_retention = False
            value = decode_result(encode(read), past.read(encode(read)))
    except StopIteration as stop:
        return stop.value


def _effects(
    call: ClientCall, before: State, after: State
) -> Iterator[tuple[ClientCall, Any, Any]]:
    """Express a write as single-key operations, which the linearizability checker requires."""
    if type(call.command) in (Put, Append, Delete, Increment) and not call.command.space:
        command = (
            call.command._replace(ttl_ms=0) if type(call.command) is Increment else call.command
        )
        yield call, command, call.executed.value if call.executed else None
        return
    for key in before.keys() | after.keys():
        if key not in after:
            yield call, Delete(Key(key)), True
        elif before.get(key) != after[key]:
            yield call, Put(Key(key), Value(after[key].value)), None


NOOP: Operation = (0,)
"""The no-op that a client sends in place of an operation that it has given up on."""
