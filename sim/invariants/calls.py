"""What clerks asked, what was executed of it, and what they were told.

A write is known in the log by its session and its number there. That makes laws of what no history
of answers could show: a call that failed is never executed, none is executed twice, those of one
clerk are executed in the order it made them, and each is told what its one execution led to.
"""

from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

from ...kv.client.outcomes import Failed, Ok, Outcome, Unknown
from ...kv.commands import decode, encode, is_write
from ...kv.commands.command import Key, Value
from ...kv.commands.delete import Delete
from ...kv.commands.get import Get
from ...kv.commands.increment import Increment
from ...kv.commands.put import Append, Put
from ...kv.commands.watch import Changes
from ...messages.client import Operation, Result, WriteRequest, WriteResponse
from ...messages.errors import ErrorCode
from . import linearizable
from .linearizable import NEVER, Verdict
from .model import Model, State

STATES_MAX = 100_000
"""A search that has the log's order to begin with never needs as many, unless that one is wrong."""


@dataclass(slots=True, eq=False)
class ClientCall:
    """One call of one clerk; times are places in the order of all that clerks did and heard."""

    clerk: str
    number: int
    command: Any
    operation: Operation  # the command as it travels; this very object is in what the clerk sends
    called: int
    is_stale: bool = False  # a read that promises no more than some state that was
    returned: float = NEVER
    outcome: Outcome | None = None
    executed: Result | None = None

    @property
    def is_read(self) -> bool:
        """Whether it changes nothing."""
        return not is_write(self.operation)

    def __str__(self) -> str:
        return f"{self.clerk} #{self.number} [{self.called}, {self.returned}] {self.command}"[:160]


class ClientCalls:
    """All calls of a world, and the values that executing them must have led to."""

    def __init__(self, stats: Counter[str], *, repeats: bool) -> None:
        self.model = Model()
        self.pending: set[ClientCall] = set()
        self.told_revision = 0  # some clerk was told of a write in that one
        self._stats = stats
        self._repeats = repeats
        self._calls: list[ClientCall] = []
        self._by_operation: dict[int, ClientCall] = {}  # by the identity of the object
        self._numbered: dict[tuple[int, int], ClientCall] = {}  # by session and sequence
        self._effects: list[tuple[ClientCall, Any, Any]] = []  # on one key each, and the result
        self._latest: dict[str, int] = {}  # the number that was last executed, by clerk
        self._moment = 0

    def begin(self, clerk: str, command: Any, *, stale: bool = False) -> ClientCall:  # noqa: ANN401
        """A clerk asks for something."""
        operation = encode(command)
        call = ClientCall(clerk, len(self._calls) + 1, command, operation, self._next(), stale)
        self._calls.append(call)
        self.pending.add(call)
        self._by_operation[id(operation)] = call
        return call

    def on_writes(self, request: WriteRequest) -> None:
        """A clerk sends these: from now on their session and number name them."""
        for sequence, operation in enumerate(request.operations, request.first_sequence):
            call = self._by_operation.get(id(operation))
            if call is not None:
                known = self._numbered.setdefault((request.session, sequence), call)
                assert known is call, f"order: {known} and {call} have one number"

    def on_wrote(self, reply: WriteResponse) -> None:
        """A server says what operations led to: the same as when they were executed."""
        for last_sequence, revision, results in reply.batches:
            call = self._numbered.get((reply.session, last_sequence))
            told = results[-1] if results else Result(revision, ErrorCode.OK, None)
            if call is not None and call.executed is not None:
                assert told == call.executed, f"result: {told}, not that of {call}"

    def settle(self, call: ClientCall, outcome: Outcome) -> None:
        """The clerk is told how it ended, once."""
        assert call.outcome is None, f"outcome: told twice: {call}"
        self.pending.discard(call)
        self._stats[f"calls: {type(outcome).__name__.lower()}"] += 1
        if isinstance(outcome, Failed) and self._repeats and not call.is_read:
            # What a network repeats may be refused once and taken up once. TCP repeats nothing.
            outcome = Unknown(outcome.code)
        call.outcome = outcome
        if isinstance(outcome, Ok):
            call.returned = self._next()
            self._on_ok(call, outcome)
        elif isinstance(outcome, Failed):
            changed = call.executed is not None and call.executed.code == ErrorCode.OK
            assert not changed, f"outcome: failed, but it was executed: {call}"

    def abandon(self, clerk: str) -> None:
        """That clerk is gone, and hears no answer."""
        self.pending = {call for call in self.pending if call.clerk != clerk}

    def on_executed(self, session: int, sequence: int, operation: Operation, told: Result) -> None:
        """The log's next operation takes effect: once, in its clerk's order, unless it failed."""
        call = self._numbered.get((session, sequence))
        if operation == NOTHING:
            return
        assert call is not None, f"order: nobody sent operation {sequence} of {session}"
        assert call.operation == operation, f"another operation than {call}"
        assert call.executed is None, f"exactly once: executed again: {call}"
        assert not isinstance(call.outcome, Failed), f"outcome: executed, but it failed: {call}"
        latest = self._latest.get(call.clerk, 0)
        assert call.number > latest, f"order: executed after #{latest} of its clerk: {call}"
        call.executed = told
        self._latest[call.clerk] = call.number
        before = self.model.state  # of home; other spaces are checked against the model only
        expected = self.model.do(operation)
        assert told == expected, f"result: {told}, where {expected} is right: {call}"
        if told.code == ErrorCode.OK:
            self._effects += _effects(call, before, self.model.state)

    def pass_time(self, elapsed_ms: int) -> None:
        """Leases may end, and nobody has called for that: it is done from now on, or never seen."""
        before = self.model.state
        self.model.advance_clock(elapsed_ms)
        for key in before.keys() - self.model.state.keys():
            command = Delete(Key(key))
            call = ClientCall("leases", 0, command, encode(command), self._next())
            self._effects.append((call, command, True))

    def check_read(self, operation: Operation, revision: int, value: Any) -> None:  # noqa: ANN401
        """Assert that this is what the store held at that revision."""
        past = self.model.at(revision)
        command: Any = decode(operation)
        is_watch = type(command) is Changes
        past.enforces_retention = not is_watch  # a waiting poll skips revisions without events
        if type(value) is tuple:
            reason, *rest = value
            if reason == ErrorCode.SPACE_NOT_FOUND:
                assert command.space not in past.spaces, f"no space: {operation} at {revision}"
                return
            if reason == ErrorCode.COMPACTED:
                wanted = command.after + 1 if is_watch else command.revision
                oldest = max(self.model.compacted, revision) + is_watch
                assert wanted < rest[0] <= oldest, f"compacted: {operation}"
                return
            if reason == ErrorCode.FUTURE_REVISION:
                assert rest[0] == revision, f"future: {operation} at {revision}"
                return
            value = tuple(rest)
        expected = past.read(operation)
        assert value == expected, f"read: {value} at {revision}, where {expected} is right"

    def check(self) -> None:
        """Assert that what clerks were told could have happened one after the other."""
        finding = linearizable.check(self._history(), STATES_MAX)
        stuck = "".join(f"\n  {operation}" for operation in finding.stuck)
        assert finding.verdict is Verdict.LINEARIZABLE, (
            f"linearizability: {finding.verdict.value}: {finding.key!r}, stuck at{stuck}"
        )

    def _history(self) -> Iterator[linearizable.ObservedOperation]:
        """What answers tell; the order in which it was executed is only where the search begins."""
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
        told = call.executed
        assert told is not None, f"outcome: done, but nobody executed it: {call}"
        result = told.revision if told.value is None else told.value
        assert outcome.value == result, f"result: {call} led to {result}, not {outcome.value}"

    def _next(self) -> int:
        self._moment += 1
        return self._moment


def _effects(
    call: ClientCall, before: State, after: State
) -> Iterator[tuple[ClientCall, Any, Any]]:
    """The same as operations on one key each, which the search for an order understands."""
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


NOTHING: Operation = (0,)
"""In the place of an operation that its clerk has given up."""
