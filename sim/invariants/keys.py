"""The history of a sharded space's keys across all regions, and the checks on what clients see.

A write takes effect when the first replica applies it, which is after it was called and before it
returned. The outcomes are therefore linearizable if each read returns a version that was current at
some time during the read.
"""

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from ...kv.clerk.follow_up import is_complete
from ...kv.clerk.outcomes import Failed, Ok, Outcome, Unknown
from ...kv.clerk.sharded.shard_keys import named_space
from ...kv.commands import decode, decode_result, encode
from ...kv.commands.delete import DeleteRange
from ...kv.commands.put import Append, Put, PutWithOptions
from ...kv.commands.spans import spans_of
from ...kv.commands.transaction import BranchResult, Transaction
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
    applied: int = 0  # when watches could see it; after `time` in a transaction across regions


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
        self._superseded: dict[bytes, int] = {}  # when a write that is not applied yet committed

    def keys_in(self, keys: KeyRange) -> list[bytes]:
        """Return the simulation's keys that lie in the range `keys`."""
        return [key for key in self.versions if keys[0] <= key and (not keys[1] or key < keys[1])]

    def add(
        self,
        revision: int,
        records: Mapping[bytes, Record | None],
        *,
        is_event: bool = True,
        time: int | None = None,
    ) -> None:
        """Record an atomic change to some keys, and check that each key's revision increases.

        A record of None means that the key is absent. `is_event` is False if watches do not see the
        change. `time` is the result of `supersede`, if that has announced the change.
        """
        self.time += 1
        for key, record in records.items():
            last = self.versions[key][-1].revision
            assert revision > last, f"revisions: {key!r} went from {last} to {revision}"
            self.versions[key].append(
                Version(time or self.time, revision, record, is_event, self.time)
            )
            self._superseded.pop(key, None)

    def supersede(self, keys: Iterable[bytes]) -> int:
        """Record the commit of a change that regions will apply later, and return its time."""
        self.time += 1
        self._superseded |= dict.fromkeys(keys, self.time)
        return self.time

    def since(self, key: bytes, time: int) -> list[Version]:
        """Return the version of a key that was current at `time`, and all later ones."""
        versions = self.versions[key]
        first = len(versions) - 1
        while versions[first].time > time:
            first -= 1
        return versions[first:]

    def check_read(self, values: Mapping[bytes, bytes | None], called: int) -> None:
        """Check that a read is linearizable: the keys had all of `values` at the same moment.

        That moment must lie between `called`, when the read began, and now. Time is measured by
        counting the recorded changes.
        """
        times = set(range(called, self.time + 1))
        for key, value in values.items():
            versions = self.since(key, called)
            ends = [version.time for version in versions[1:]]
            ends.append(self._superseded.get(key, self.time + 1))
            times &= {
                time
                for (start, _, record, *_), end in zip(versions, ends, strict=True)
                if (record.value if record else None) == value
                for time in range(max(start, called), end)
            }
            assert times, f"stale read: {key!r} returned {value!r}, but had {versions}"

    def check_scan(
        self, keys: KeyRange, items: Sequence[tuple[bytes, bytes]], called: int, *, reverse: bool
    ) -> None:
        """Check that a scan returned its keys in order, with none missing or repeated.

        Keys that share a shard key (and so a region) must have been read at a single instant
        between the logical time `called` and now.
        """
        values, returned = dict(items), [key for key, _ in items]
        expected = sorted(values.keys() & self.keys_in(keys), reverse=reverse)
        assert returned == expected, f"scan: {keys} returned {returned}"
        shards: dict[bytes, dict[bytes, bytes | None]] = {}
        for key in self.keys_in(keys):
            shards.setdefault(self.sharding.shard_key(key), {})[key] = values.get(key)
        for shard in shards.values():
            self.check_read(shard, called)

    def check_cut(self, regions: Iterable[tuple[bytes, bytes, int, int]], called: int) -> None:
        """Check that a backup's revisions include each change whole, and all before `called`."""
        included, omitted = set[int](), set(self._superseded.values())
        for start, end, revision, _ in regions:
            for key in self.keys_in((start, end)):
                for version in self.versions[key]:
                    (included if version.revision <= revision else omitted).add(version.time)
        assert not included & omitted, f"backup: it has part of the changes {included & omitted}"
        assert all(time > called for time in omitted), f"backup: it lacks one of {omitted}"

    def check_count(self, keys: KeyRange, count: int, called: int) -> None:
        """Check the result of a request that counted the keys in a range.

        `count` must be at least the number of keys that existed during the whole request, and at
        most the number that existed at any point in it. The request began at logical time `called`.
        """
        exists = [[bool(v.record) for v in self.since(key, called)] for key in self.keys_in(keys)]
        low, high = sum(map(all, exists)), sum(map(any, exists))
        assert low <= count <= high, f"count: {keys} returned {count}, not {low} to {high}"


class Execution(NamedTuple):
    """One execution of a write in one region, recorded to check the client's result later.

    `model` is the region's reference model, which computes what the real store must return.
    """

    operation: Operation
    result: Result
    model: Model


@dataclass(slots=True, eq=False)
class ShardCall:
    """A record of one simulated client call to a sharded keyspace.

    It holds the outcome that the client saw, and the result in each region that executed the call.
    """

    clerk: str
    number: int
    command: Any
    operation: Operation
    outcome: Outcome | None = None
    executions: list[Execution] = field(default_factory=list)
    is_write: bool = False
    has_failed_compare: bool = False  # in a part of a transaction across regions
    is_two_phase: bool = False  # its results have the revisions of several regions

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
        operation = encode(command)
        call = ShardCall(clerk, self._count, decode(operation), operation)  # expands a `PutMany`
        self.pending.add(call)
        return call

    def on_routed(self, call: ShardCall, operation: Operation) -> None:
        """Associate `operation` with the client call that it belongs to.

        A call that spans several regions is sent as one operation per region.
        """
        self._by_operation[id(operation)] = operation, call

    def on_write_request(self, request: WriteRequest) -> None:
        """Map the session and sequence number of each write in `request` to its client call."""
        for sequence, operation in enumerate(request.operations, request.first_sequence):
            if routed := self._by_operation.get(id(operation)):
                self._by_sequence[request.session, sequence] = routed[1]

    def abandon(self, clerk: str) -> None:
        """Stop waiting for the calls of a client that has exited."""
        self.pending = {call for call in self.pending if call.clerk != clerk}

    def on_executed(self, session: int, sequence: int, execution: Execution) -> None:
        """Check a write that a region has just applied.

        It must not have been applied before, or reported to the client as failed. A client's writes
        must also be applied in order if their keys have the same shard key (the key prefix that
        determines the region).
        """
        if execution.operation != NOOP:
            self._add(self.find(session, sequence), execution)

    def on_committed(self, call: ShardCall, execution: Execution) -> None:
        """Like `on_executed`, for the commit of a transaction across regions."""
        call.is_two_phase = True
        self._add(call, execution)

    def find(self, session: int, sequence: int) -> ShardCall:
        """Return the call that a write belongs to."""
        return self._by_sequence[session, sequence]

    def _add(self, call: ShardCall, execution: Execution) -> None:
        assert not isinstance(call.outcome, Failed), f"outcome: executed, but it failed: {call}"
        keys = _range_of(execution.operation)
        for earlier in call.executions:
            overlap = intersection(keys, _range_of(earlier.operation))
            assert not overlap, f"exactly once: executed again: {call}"
        call.executions.append(execution)
        if call.is_two_phase and isinstance(call.outcome, Unknown):
            return  # its clerk has stopped holding back later writes
        spans = (span.keys for span in spans_of(execution.operation) if span.space == SPACE)
        touched = (key for span in spans for key in self._history.keys_in(span))
        for shard in map(self._history.sharding.shard_key, touched):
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
        elif call.is_write and named_space(call.operation) == SPACE:
            self._check_result(call, outcome)

    def _check_result(self, call: ShardCall, outcome: Ok) -> None:
        has_run_nothing = outcome.value == BranchResult(succeeded=False, results=())
        if has_run_nothing and not call.executions and call.has_failed_compare:
            return
        assert call.executions, f"outcome: succeeded, but was never executed: {call}"
        operation, (revision, _, value), model = call.executions[0]
        value = decode_result(encode(call.command) if call.is_two_phase else operation, value)
        if type(call.command) is DeleteRange:
            self._stats["deletions in several regions"] += len(call.executions) > 1
            parts = sorted(_range_of(each.operation) for each in call.executions)
            starts, ends = [start for start, _ in parts], [end for _, end in parts]
            is_covered = [*starts, call.command.end] == [call.command.start, *ends]
            assert is_covered, f"outcome: succeeded, but only {parts} were executed: {call}"
            value = sum(each.result.value for each in call.executions)
        elif call.is_two_phase:
            value = _without_revisions(call.command, value)
            outcome = outcome._replace(value=_without_revisions(call.command, outcome.value))
        elif value is None:
            value = revision
        elif not is_complete(operation, value):
            value = with_follow_up_reads(model, operation, value)
        assert outcome.value == value, f"result: expected {value}, got {outcome.value}: {call}"


def _without_revisions(command: object, result: object) -> object:
    if type(command) is Transaction:
        assert isinstance(result, BranchResult)
        branch = command.then if result.succeeded else command.otherwise
        pairs = zip(branch, result.results, strict=True)
        return result.succeeded, [_without_revisions(*each) for each in pairs]
    return None if isinstance(command, Put | PutWithOptions | Append) else result


def _range_of(operation: Operation) -> KeyRange:
    """Return the key range that an operation accesses. If it has several, return the first."""
    return next(spans_of(operation)).keys
