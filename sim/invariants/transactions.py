"""Checks transactions across regions against a model that has all keys in one place.

At its commit point, the client's whole transaction runs on that model. Each region must then end
up with the model's values, and the client with its results.
"""

from collections import Counter
from collections.abc import Container, Mapping
from copy import copy
from typing import NamedTuple, Protocol

from ...kv.commands import decode, encode, is_write
from ...kv.commands.backups import Cut
from ...kv.commands.footprint import is_barrier
from ...kv.commands.spans import spans_of
from ...kv.commands.transaction import Transaction
from ...kv.commands.two_phase import Decide, Finish, HandleNotice, Prepare, Vote
from ...messages.client import Operation, Result
from ...messages.errors import ErrorCode
from ...messages.meta import DEFAULT_SPACE
from ...messages.notices import NoticeKind
from ...messages.peer import SYSTEM_REGION
from ...messages.regions import SHARD_SPACE_ID
from .keys import SPACE, Execution, KeyHistory, ShardCall, ShardCalls
from .model import Model, State


class RegionModel(Protocol):
    """The checker of one region of the sharded space."""

    model: Model | None

    def publish(self, time: int | None = None) -> None:
        """Add the model's latest changes to the history, as of now or of an earlier `time`."""


class _Prepared(NamedTuple):
    keys: list[bytes]
    part: Transaction
    is_rejected: bool
    decider: int


class _Commit(NamedTuple):
    time: int
    state: State  # of the sharded space, afterwards


class TransactionInvariants:
    """Follows the two-phase commands as the first replica of each region applies them.

    Attributes:
        prepared: The parts that hold locks, by region and transaction.
    """

    def __init__(
        self,
        regions: Mapping[int, RegionModel],
        history: KeyHistory,
        calls: ShardCalls,
        stats: Counter[str],
    ) -> None:
        self.prepared: dict[tuple[int, int], _Prepared] = {}
        self._regions = regions
        self._history = history
        self._calls = calls
        self._stats = stats
        self._system = Model()  # only these transactions write to the default space
        self._commits: dict[int, _Commit] = {}

    def locked_keys(self, region: int) -> set[bytes]:
        """Return the keys of a region that must not change."""
        parts = (part for (number, _), part in self.prepared.items() if number == region)
        return {key for part in parts for key in part.keys}

    def forget_barriers(self, region: int, remaining: Container[int]) -> None:
        """Stop tracking the barriers that a region has ended by itself."""
        for (number, owner), prepared in list(self.prepared.items()):
            if number == region and owner not in remaining and is_barrier(prepared.part.then):
                del self.prepared[number, owner]

    def on_executed(
        self, region: int, call: ShardCall, operation: Operation, result: Result
    ) -> None:
        """Check a clerk's Prepare, Decide or Finish."""
        command = decode(operation)
        if isinstance(command, Finish):
            assert result.code == ErrorCode.OK, f"atomicity: {command} was rejected: {result}"
            self._finish(region, command.transaction, commits=bool(command.is_committed))
            return
        assert isinstance(command, Prepare | Decide)
        if result.code != ErrorCode.OK:
            self._stats[f"parts refused: {ErrorCode(result.code).name}"] += 1
            return
        vote, model = Vote(*result.value), self._model(region)
        checks = (Transaction((compare,), (), ()) for compare in command.part.compares)
        failing = tuple(n for n, check in enumerate(checks) if not model.read(encode(check))[0])
        assert vote.failing == failing, f"result: the compares {failing} are false in {command}"
        call.has_failed_compare |= bool(failing)
        if failing != command.failing:
            self._stats["branches guessed wrongly"] += 1
        elif isinstance(command, Prepare):
            self._prepare(region, command, vote)
        else:
            self._decide(region, command, call)

    def on_notice(self, region: int, notice: HandleNotice) -> None:
        """Check what a region does at another region's request."""
        kind = NoticeKind(notice.kind)
        is_outcome = kind in (NoticeKind.COMMIT, NoticeKind.ABORT)
        if is_outcome and (region, notice.transaction) in self.prepared:
            self._stats[f"parts finished by {kind.name}"] += 1
            self._finish(region, notice.transaction, commits=kind is NoticeKind.COMMIT)

    def _model(self, region: int) -> Model:
        model = self._system if region == SYSTEM_REGION else self._regions[region].model
        assert model is not None
        return model

    def _keys_of(self, part: Transaction) -> list[bytes]:
        locking = tuple(command for command in part.then if type(command) is not Cut)
        spans = spans_of(encode(Transaction(part.compares, locking, ())))
        return [key for s in spans if s.space == SPACE for key in self._history.keys_in(s.keys)]

    def _prepare(self, region: int, command: Prepare, vote: Vote) -> None:
        self._regions[region].publish()
        model = self._model(region)
        trial = copy(model)
        trial.history = dict(model.history)
        actual = Result(model.revision, *vote.rejection) if vote.rejection else None
        is_rejected = trial.do(_writes_of(command.part), actual).code != ErrorCode.OK
        assert is_rejected == bool(vote.rejection), f"result: {vote} for {command}"
        model.deadlines_added = trial.deadlines_added
        prepared = _Prepared(
            self._keys_of(command.part), command.part, is_rejected, command.decider
        )
        self.prepared[region, command.transaction] = prepared

    def _decide(self, region: int, command: Decide, call: ShardCall) -> None:
        parts = {
            n: part for (n, owner), part in self.prepared.items() if owner == command.transaction
        }
        missing = set(command.participants) - parts.keys()
        if not call.is_write:
            missing = set()  # a read may lose a lock, because its clerk notices that
        assert not missing, f"atomicity: committed without the locks of regions {missing}: {call}"
        if any(part.is_rejected for part in parts.values()):
            assert not command.part.then, f"atomicity: committed although it is rejected: {call}"
            return
        if region != SYSTEM_REGION:
            self._regions[region].publish()
        whole = self._join([region, *parts])
        before = whole.contents.states[SHARD_SPACE_ID]
        if call.is_write:
            self._calls.on_committed(
                call, Execution(call.operation, whole.do(call.operation), whole)
            )
            self._stats["commits across regions"] += bool(parts)
            self._stats["commits with the system region"] += region == SYSTEM_REGION
        else:
            self._stats["reads across regions" if parts else "reads queued for a lock"] += 1
        after = whole.contents.states[SHARD_SPACE_ID]
        time = self._history.supersede(
            k for k in {*before, *after} if before.get(k) != after.get(k)
        )
        self._commits[command.transaction] = _Commit(time, after)
        self._apply(region, command.transaction, command.part)

    def _join(self, regions: list[int]) -> Model:
        whole = Model()
        state: State = {}
        for model in map(self._model, regions):
            whole.contents.spaces = {**whole.spaces, **model.spaces}
            state |= model.contents.states.get(SHARD_SPACE_ID, {})
        whole.contents.states = {DEFAULT_SPACE.id: self._system.state, SHARD_SPACE_ID: state}
        return whole

    def _finish(self, region: int, transaction: int, *, commits: bool) -> None:
        if (region, transaction) not in self.prepared:
            return
        self._regions[region].publish()
        part = self.prepared.pop((region, transaction)).part
        has_writes = any(is_write(encode(each)) for each in part.then)
        is_agreed = commits == (transaction in self._commits) or not has_writes
        assert is_agreed, f"atomicity: region {region} disagrees with the decider of {transaction}"
        if commits:
            self._apply(region, transaction, part)

    def _apply(self, region: int, transaction: int, part: Transaction) -> None:
        model, commit = self._model(region), self._commits[transaction]
        # A committed part applies even if the store has become full since it was prepared.
        full = model.full
        model.full = 0
        model.do(_writes_of(part))
        model.full = full
        for key in self._keys_of(part):
            states = model.contents.states[SHARD_SPACE_ID], commit.state
            actual, expected = (state[key].value if key in state else None for state in states)
            assert actual == expected, f"atomicity: {key!r} is {actual!r} instead of {expected!r}"
        if region != SYSTEM_REGION:
            self._regions[region].publish(commit.time)


def _writes_of(part: Transaction) -> Operation:
    # `otherwise` never runs, but a full store considers both branches when it admits a write.
    return encode(Transaction((), part.then, part.otherwise))
