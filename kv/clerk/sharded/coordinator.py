"""Runs a clerk's transactions across regions, and keeps its later writes behind them."""

from bisect import bisect_left, insort
from collections import deque
from collections.abc import Callable, Collection, Iterator
from dataclasses import dataclass, field, replace
from operator import attrgetter
from random import Random
from typing import Any, NamedTuple

from ....messages.errors import ErrorCode
from ...commands.transaction import Transaction
from ..outcomes import NEVER, Failed, Ok, Outcome, Token, Unknown
from .routes import RoutedCall
from .shard_keys import ShardKey
from .two_phase_commit import CONTACT_S, CommitProcedure, Contact, Send, TwoPhaseCommit
from .two_phase_plan import SpanRoutes

RUNNING_MAX = 64
"""The most transactions in progress. More would only hold their locks for longer."""

EXPIRY_CHECK_S = 0.05

_NUMBER = attrgetter("number")


@dataclass(slots=True, eq=False)
class _Task:
    call: RoutedCall
    procedure: CommitProcedure[Any]
    on_done: Callable[[Any], None]
    commit: TwoPhaseCommit | None = None
    outcomes: dict[int, Outcome] = field(default_factory=dict)
    awaited: int = 0


class SendToken(NamedTuple):
    """Identifies one of the requests that a task is waiting for."""

    task: _Task
    position: int


class _Queued(NamedTuple):
    transaction: Transaction
    routes: SpanRoutes
    on_done: Callable[[Outcome], None]


class Coordinator:
    """Drives the generators of kv/clerk/sharded/two_phase_commit.py.

    Args:
        random: The source of IDs and of jitter.
        send: Submits a request, whose outcome must be passed to `on_completed`.
        dispatch: Routes a write that no longer has to wait.
        finish: Ends a call.

    Attributes:
        is_busy: Whether there may be work, so that `turn` must be called.
        claims: The shard keys of each write that later writes must not overtake.
    """

    def __init__(
        self,
        random: Random,
        send: Callable[[Token, Send], None],
        dispatch: Callable[[RoutedCall], None],
        finish: Callable[[RoutedCall, Outcome], None],
    ) -> None:
        self.random = random
        self.now = self._committed_at = self._check_at = 0.0
        self.contacts: dict[int, Contact] = {}
        self.is_busy = False
        self.claims: dict[RoutedCall, Collection[ShardKey]] = {}
        self._send, self._dispatch, self._finish = send, dispatch, finish
        self._claimants: dict[ShardKey, list[RoutedCall]] = {}  # in the order of submission
        self._followers: dict[RoutedCall, list[RoutedCall]] = {}  # by the write they wait for
        self._unblocked: deque[RoutedCall] = deque()
        self._queued: dict[RoutedCall, _Queued] = {}
        self._tasks: dict[_Task, float] = {}  # with the time at which each wakes up

    def commit(
        self,
        call: RoutedCall,
        transaction: Transaction,
        routes: SpanRoutes,
        on_done: Callable[[Outcome], None],
    ) -> None:
        """Run a transaction for a call, as soon as few enough others are running."""
        self._queued[call], self.is_busy = _Queued(transaction, routes, on_done), True

    def run[T](
        self, call: RoutedCall, procedure: CommitProcedure[T], on_done: Callable[[T], None]
    ) -> None:
        """Run a procedure that writes nothing for a call, and pass its result to `on_done`."""
        self._tasks[_Task(call, procedure, on_done)], self.is_busy = 0.0, True

    def on_completed(self, token: SendToken, outcome: Outcome, now: float) -> None:
        """Handle the outcome of a task's request."""
        self.now, task = now, token.task
        task.outcomes[token.position] = outcome
        if len(task.outcomes) == task.awaited and task in self._tasks:
            self._resume(task, [task.outcomes[index] for index in range(task.awaited)])

    def turn(self, now: float) -> None:
        """Start and resume what is due."""
        self.now = now
        if now >= self._check_at:
            self._check_at = now + EXPIRY_CHECK_S
            self._expire()
        while self._unblocked:
            if (call := self._unblocked.popleft()).token is not None:
                self._extend(call)
                self._dispatch(call)
        while self._queued and len(self._tasks) < RUNNING_MAX:
            call = next(iter(self._queued))
            transaction, routes, on_done = self._queued.pop(call)
            commit = TwoPhaseCommit(self, transaction, routes, self._extend(call))
            self._tasks[_Task(call, commit.run(), on_done, commit)] = now
        for task in [task for task, wake_at in self._tasks.items() if wake_at <= now]:
            self._resume(task, None)
        self._update_busy()

    def due(self, now: float) -> float:
        """Return when `turn` must be called next."""
        if self._unblocked or (self._queued and len(self._tasks) < RUNNING_MAX):
            return now
        check_at = self._check_at if self._queued or self._followers else NEVER
        return max(now, min([check_at, *self._tasks.values()]))

    def fail_all(self, code: ErrorCode) -> None:
        """End all calls. The regions finish the transactions that were in progress."""
        tasks, self._tasks = self._tasks, {}
        for task in tasks:
            is_in_doubt = task.commit is not None and task.commit.is_in_doubt
            self._finish(task.call, Unknown(code) if is_in_doubt else Failed(code))
        for call in self._waiting():
            self._finish(call, Failed(code))
        self._queued.clear()
        self._unblocked.clear()
        self._update_busy()

    def _resume(self, task: _Task, outcomes: list[Outcome] | None) -> None:
        try:
            action = task.procedure.send(outcomes)
        except StopIteration as stop:
            del self._tasks[task]
            if isinstance(stop.value, Ok):
                self._committed_at = self.now
            task.on_done(stop.value)
            self._update_busy()
            return
        if isinstance(action, Send):
            self._send(SendToken(replace(task, outcomes={}), 0), action)  # no running task waits
            self._resume(task, None)
        elif isinstance(action, list):
            self._tasks[task], task.outcomes, task.awaited = NEVER, {}, len(action)
            for position, request in enumerate(action):
                self._send(SendToken(task, position), request)
        else:
            self._tasks[task] = self.now + action

    def _update_busy(self) -> None:
        self.is_busy = bool(self._tasks or self._queued or self._followers or self._unblocked)

    def _waiting(self) -> list[RoutedCall]:
        followers = [call for calls in self._followers.values() for call in calls]
        return [*followers, *self._unblocked, *self._queued]

    def _expire(self) -> None:
        for call in self._waiting():
            if self._extend(call) <= self.now:
                self._queued.pop(call, None)
                self._finish(call, Failed(ErrorCode.LOCKED))
        for region in [n for n, each in self.contacts.items() if each.at < self.now - CONTACT_S]:
            del self.contacts[region]

    def _extend(self, call: RoutedCall) -> float:
        """Return a waiting call's deadline. The commits of other calls count as its progress."""
        if call.idle_timeout_s:
            call.deadline = max(call.deadline, self._committed_at + call.idle_timeout_s)
        return call.deadline

    # The order of writes

    def claim(self, call: RoutedCall, shard_keys: Collection[ShardKey]) -> None:
        """Make later writes to these shard keys wait until `release` is called."""
        if self.claims.get(call) != shard_keys:
            self.release(call)
            self.claims[call] = shard_keys
            for key in shard_keys:
                insort(self._claimants.setdefault(key, []), call, key=_NUMBER)

    def delays(self, call: RoutedCall, shard_keys: Collection[ShardKey]) -> bool:
        """Return whether a write must wait for an earlier one. If so, it is dispatched later."""
        for key in self._claimants if None in shard_keys else _overlapping(shard_keys):
            claimants = self._claimants.get(key, [])
            if position := bisect_left(claimants, call.number, key=_NUMBER):
                self._followers.setdefault(claimants[position - 1], []).append(call)
                self.claim(call, shard_keys)
                self.is_busy = True
                return True
        return False

    def release(self, call: RoutedCall) -> None:
        """Let the writes behind a call proceed, because it has ended or entered a session."""
        for key in self.claims.pop(call, ()):
            self._claimants[key].remove(call)
            if not self._claimants[key]:
                del self._claimants[key]
        self._unblocked += self._followers.pop(call, ())


def _overlapping(shard_keys: Collection[ShardKey]) -> Iterator[ShardKey]:
    """Yield the claims that delay a write. An unsharded space never waits for another region."""
    for space, shard_key in filter(None, shard_keys):
        if shard_key is not None:
            yield from ((space, shard_key), (space, None), None)
