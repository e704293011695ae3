"""The history of a sharded space's keys across all regions, and the checks on what clients see.

A write takes effect when the first replica applies it, which is after it was called and before it
returned. The outcomes are therefore linearizable if each read returns a version that was current at
some time during the read.
"""

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from ...kv.client.follow_up import is_complete
from ...kv.client.outcomes import Failed, Ok, Outcome, Unknown
from ...kv.client.shards import named_space
from ...kv.commands import encode, is_write
from ...kv.commands.delete import DeleteRange
from ...kv.commands.spans import spans_of
from ...messages.client import Operation, Result, WriteRequest
from ...messages.errors import ErrorCode
from ...messages.history import KeyRange, Record
from ...messages.regions import Sharding, intersection
from .calls import NOOP, with_follow_up_reads
from .model import Model

SPACE = b"sharded"

ROUTING_ERRORS = {
    ErrorCode.SHARDED,
    ErrorCode.REGION_SEALED,
    ErrorCode.REGION_GONE,
    ErrorCode.WRONG_REGION,
    ErrorCode.CROSS_SHARD,
    ErrorCode.FUTURE_REVISION,
    ErrorCode.BAD_REQUEST,
}
"""The errors that reveal a routing bug if a simulated client's call fails with one of them."""


class Version(NamedTuple):
    """One version of a key. `time` is a logical clock that counts the changes to all keys."""

    time: int
    revision: int
    record: Record | None
    is_event: bool = True  # False for the empty state in a new space


class KeyHistory:
    """Records every version of every key in the sharded space, to check reads against.

    Attributes:
        time: The number of changes so far.
        versions: The versions of each key, in key order.
    """

    def __init__(self, keys: Iterable[bytes], sharding: Sharding) -> None:
        self.time = 0
        self.sharding = sharding
        self.versions = {key: [Version(0, 0, None, is_event=False)] for key in sorted(keys)}

    def keys_in(self, keys: KeyRange) -> list[bytes]:
        """Return the simulation's keys that lie in the range `keys`."""
        return [key for key in self.versions if keys[0] <= key and (not keys[1] or key < keys[1])]

    def add(
        self, revision: int, records: Mapping[bytes, Record | None], *, is_event: bool = True
    ) -> None:
        """Record an atomic change, and check that no key's revision falls."""
        self.time += 1
        for key, record in records.items():
            last = self.versions[key][-1].revision
            assert revision > last, f"revisions: {key!r} went from {last} to {revision}"
            self.versions[key].append(Version(self.time, revision, record, is_event))

    def since(self, key: bytes, time: int) -> list[Version]:
        """Return the version of a key that was current at `time`, and all later ones."""
        versions = self.versions[key]
        first = len(versions) - 1
        while versions[first].time > time:
            first -= 1
        return versions[first:]

    def check_read(self, values: Mapping[bytes, bytes | None], called: int) -> None:
        """Check that all keys had `values` at one instant between logical time `called` and now."""
        times = set(range(called, self.time + 1))
        for key, value in values.items():
            versions = self.since(key, called)
            ends = [*(version.time for version in versions[1:]), self.time + 1]
            times &= {
                time
                for (start, _, record, _), end in zip(versions, ends, strict=True)
                if (record.value if record else None) == value
                for time in range(max(start, called), end)
            }
            assert times, f"stale read: {key!r} returned {value!r}, but had {versions}"

    def check_scan(
        self, keys: KeyRange, items: Sequence[tuple[bytes, bytes]], called: int, *, reverse: bool
    ) -> None:
        """Check that a scan is ordered, misses and repeats no key, and is atomic per shard key."""
        values, returned = dict(items), [key for key, _ in items]
        expected = sorted(values.keys() & self.keys_in(keys), reverse=reverse)
        assert returned == expected, f"scan: {keys} returned {returned}"
        shards: dict[bytes, dict[bytes, bytes | None]] = {}
        for key in self.keys_in(keys):
            shards.setdefault(self.sharding.shard_key(key), {})[key] = values.get(key)
        for shard in shards.values():
            self.check_read(shard, called)

    def check_count(self, keys: KeyRange, count: int, called: int) -> None:
        """Check that a count includes each key that existed throughout, and none that never did."""
        exists = [[bool(v.record) for v in self.since(key, called)] for key in self.keys_in(keys)]
        low, high = sum(map(all, exists)), sum(map(any, exists))
        assert low <= count <= high, f"count: {keys} returned {count}, not {low} to {high}"


class Execution(NamedTuple):
    """A write that one region executed, with its result and the region's reference model."""

    operation: Operation
    result: Result
    model: Model


@dataclass(slots=True, eq=False)
class ShardCall:
    """A simulated client's call, with its outcome and its executions in the regions."""

    clerk: str
    number: int
    command: Any
    operation: Operation
    outcome: Outcome | None = None
    executions: list[Execution] = field(default_factory=list)

    def __str__(self) -> str:
        return f"{self.clerk} #{self.number} {self.command}"[:160]


class ShardCalls:
    """Checks that writes execute once and in order, and that clients get the correct outcomes.

    Attributes:
        pending: The calls whose clients are waiting for an outcome.
    """

    def __init__(self, history: KeyHistory, stats: Counter[str]) -> None:
        self.pending: set[ShardCall] = set()
        self._history = history
        self._stats = stats
        self._count = 0
        self._by_operation: dict[int, tuple[Operation, ShardCall]] = {}  # by id(operation)
        self._by_sequence: dict[tuple[int, int], ShardCall] = {}  # by (session, sequence)
        self._latest: dict[tuple[str, bytes], int] = {}  # by clerk and shard key

    def begin(self, clerk: str, command: Any) -> ShardCall:  # noqa: ANN401 - any command
        """Record that a clerk has started a call."""
        self._count += 1
        call = ShardCall(clerk, self._count, command, encode(command))
        self.pending.add(call)
        return call

    def on_routed(self, call: ShardCall, operation: Operation) -> None:
        """Record that a clerk has queued `operation` for some region, as all or part of a call."""
        self._by_operation[id(operation)] = operation, call

    def on_write_request(self, request: WriteRequest) -> None:
        """Record the session and sequence number under which each call is sent."""
        for sequence, operation in enumerate(request.operations, request.first_sequence):
            if routed := self._by_operation.get(id(operation)):
                self._by_sequence[request.session, sequence] = routed[1]

    def abandon(self, clerk: str) -> None:
        """Stop waiting for the calls of a client that has exited."""
        self.pending = {call for call in self.pending if call.clerk != clerk}

    def on_executed(self, session: int, sequence: int, execution: Execution) -> None:
        """Check that a write that was just applied is not a duplicate, out of order or failed."""
        if execution.operation == NOOP:
            return
        call = self._by_sequence[session, sequence]
        assert not isinstance(call.outcome, Failed), f"outcome: executed, but it failed: {call}"
        keys = _range_of(execution.operation)
        for earlier in call.executions:
            overlap = intersection(keys, _range_of(earlier.operation))
            assert not overlap, f"exactly once: executed again: {call}"
        call.executions.append(execution)
        for shard in map(self._history.sharding.shard_key, self._history.keys_in(keys)):
            latest = self._latest.get((call.clerk, shard), 0)
            assert call.number >= latest, f"order: executed after call #{latest}: {call}"
            self._latest[call.clerk, shard] = call.number

    def complete(self, call: ShardCall, outcome: Outcome) -> None:
        """Record a call's outcome, and check it against what the regions executed."""
        assert call.outcome is None, f"outcome: completed twice: {call}"
        call.outcome = outcome
        self.pending.discard(call)
        self._stats[f"calls: {type(outcome).__name__.lower()}"] += 1
        if isinstance(outcome, Failed):
            is_routed = named_space(call.operation) == SPACE
            assert not (is_routed and outcome.code in ROUTING_ERRORS), (
                f"routing: {outcome} for {call}"
            )
            is_applied = any(each.result.code == ErrorCode.OK for each in call.executions)
            assert not is_applied, f"outcome: failed, but it was executed: {call}"
        elif isinstance(outcome, Unknown):
            self._stats["outcomes lost with a region"] += outcome.code is ErrorCode.REGION_GONE
        elif is_write(call.operation) and named_space(call.operation) == SPACE:
            self._check_result(call, outcome)

    def _check_result(self, call: ShardCall, outcome: Ok) -> None:
        assert call.executions, f"outcome: succeeded, but was never executed: {call}"
        operation, (revision, _, value), model = call.executions[0]
        if type(call.command) is DeleteRange:
            self._stats["deletions in several regions"] += len(call.executions) > 1
            parts = sorted(_range_of(each.operation) for each in call.executions)
            starts, ends = [start for start, _ in parts], [end for _, end in parts]
            is_covered = [*starts, call.command.end] == [call.command.start, *ends]
            assert is_covered, f"outcome: succeeded, but only {parts} were executed: {call}"
            value = sum(each.result.value for each in call.executions)
        elif value is None:
            value = revision
        elif not is_complete(operation, value):
            value = with_follow_up_reads(model, operation, value)
        assert outcome.value == value, f"result: expected {value}, got {outcome.value}: {call}"


def _range_of(operation: Operation) -> KeyRange:
    """Return the first range that an operation touches."""
    return next(spans_of(operation)).keys
