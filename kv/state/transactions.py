"""A region's replicated share of the transactions across regions (docs/transactions.md).

As a *participant*, a region holds locks. As a *decider*, it holds decisions. It is sealed only once
it has neither, so a split or a merge copies none of this state.
"""

from collections.abc import Sequence
from typing import Any, NamedTuple

from ...messages.client import Operation
from ...messages.errors import ErrorCode
from ...messages.notices import Notice, NoticeKind
from ..commands import OPCODE, TWO_PHASE_OPCODES, decode, encode
from ..commands.backups import BARRIER_GAP_MS
from ..commands.command import Rejected, Sliced, approximate_size, execute
from ..commands.footprint import Footprint, footprint_of, footprint_of_part
from ..commands.transaction import Transaction
from ..commands.two_phase import Decide, Finish, HandleNotice, Prepare, Vote
from .system import Revisions
from .txn import WriteTxn

LOCKS_MAX, WAITERS_MAX, DECISIONS_MAX = 1_024, 1_024, 16_384

BYTES_MAX = 4 * 2**20
"""The limit on the prepared parts, on the waiters, and on the kept results. The last may exceed it.

Every flush serializes them.
"""

ABORTS_MAX = 256
"""After this many aborts, a new epoch replaces their IDs, and so aborts whatever is undecided."""

PLACE_MS = 500
"""How long a refused request keeps its place in the queue without being repeated."""

STUCK_MS = 3_000
"""Nobody queues behind a lock of this age, whose decider is probably down.

The waiter would block its other keys for as long.
"""

RESULT_MS = 60_000
"""How long the result of a part that was applied without its clerk is kept."""

Owner = int | bytes
"""Who waits: a transaction's or a session's ID, or a key that is due to expire."""


class Lock(NamedTuple):
    """A prepared part."""

    footprint: Footprint
    size: int
    since_ms: int
    decider: int
    epoch: int
    writes: Operation  # a transaction without compares


class _Waiter(NamedTuple):
    footprint: Footprint
    size: int
    until_ms: int


class _Finished(NamedTuple):
    result: Any
    size: int
    until_ms: int


class Transactions:
    """The locks and decisions of one region, and the queue for the locked keys.

    Attributes:
        locks: The prepared parts, by transaction.
        waiters: The refused requests, oldest first. No later transaction may take their keys.
        decisions: For each committed transaction, the participants that may still need to know.
        epoch: Transactions that name another epoch count as aborted.
        is_closing: Whether the region refuses new transactions, because it is to be sealed.
        replies: The notices that applied entries have produced. They are not part of the state.
    """

    def __init__(self, dump: tuple[Any, ...] = ()) -> None:
        epoch, is_closing, next_barrier_ms, locks, waiters, decisions, aborts, finished = (
            dump + _EMPTY[len(dump) :]  # a new region has only an epoch
        )
        self.epoch: int = epoch
        self.is_closing: bool = is_closing
        self._next_barrier_ms: int = next_barrier_ms
        self.locks: dict[int, Lock] = {
            owner: Lock(Footprint(*keys), *fields) for owner, (keys, *fields) in locks
        }
        self.waiters: dict[Owner, _Waiter] = {
            owner: _Waiter(Footprint(*keys), *fields) for owner, (keys, *fields) in waiters
        }
        self.decisions: dict[int, tuple[int, ...]] = dict(decisions)
        self._aborts: list[int] = list(aborts)
        self._finished: dict[int, _Finished] = {key: _Finished(*each) for key, each in finished}
        self.replies: list[Notice] = []

    def dump(self) -> tuple[Any, ...]:
        """Return the state as plain values, which the constructor accepts."""
        tables = self.locks.items(), self.waiters.items(), self.decisions.items()
        state = self.epoch, self.is_closing, self._next_barrier_ms, *map(tuple, tables)
        state += tuple(self._aborts), tuple(self._finished.items())
        return () if state == _EMPTY else state

    @property
    def is_drained(self) -> bool:
        """Whether no transaction depends on this region."""
        return not (self.locks or self.decisions)

    def close(self) -> None:
        """Refuse new transactions from now on."""
        self.is_closing = True

    def skip_epochs(self, count: int) -> None:
        """Advance the epoch, which aborts the undecided transactions."""
        self.epoch += count

    # Other requests

    def is_locked(self, footprint: Footprint) -> bool:
        """Return whether a read or a write conflicts with a prepared part."""
        return any(footprint.conflicts_with(lock.footprint) for lock in self.locks.values())

    def delays_writes(self, session: int, operations: Sequence[Operation], now_ms: int) -> bool:
        """Return whether a session's request must wait for a lock, and queue it if so."""
        ordinary = (each for each in operations if each[OPCODE] not in TWO_PHASE_OPCODES)
        return self._delays(session, footprint_of(map(decode, ordinary)), now_ms)

    def delays_expiry(self, key: bytes, now_ms: int) -> bool:
        """Return whether a key's expiry must wait for a lock, and queue it if so."""
        return self._delays(key, Footprint((), ((key, key + b"\0"),)), now_ms)

    def _delays(self, owner: Owner, footprint: Footprint, now_ms: int) -> bool:
        if self.is_locked(footprint):
            self._queue(owner, footprint, now_ms)
            return True
        self.waiters.pop(owner, None)
        self._expire_waiters(now_ms)
        return False

    # The two phases

    def prepare(self, command: Prepare, txn: WriteTxn) -> Sliced[Vote]:
        """Lock a part's keys if its compares have the expected results."""
        transaction, decider, epoch, expected, part = command
        if txn.machine.shard is None or transaction in self.locks or not _is_repeatable(part):
            raise Rejected(ErrorCode.BAD_REQUEST)
        is_full = sum(lock.size for lock in self.locks.values()) >= BYTES_MAX
        if self.is_closing or is_full or len(self.locks) >= LOCKS_MAX:
            raise Rejected(ErrorCode.REGION_BUSY)
        footprint = footprint_of_part(part)
        self._check_barriers(transaction, footprint, txn.now_ms)
        self._await_turn(transaction, footprint, txn.now_ms)
        failing = yield from _evaluate(part, txn)
        if failing != expected:
            return Vote(failing)
        writes = Transaction((), part.then, ())
        rejection = yield from _rehearse(writes, txn)
        operation = encode(writes._replace(then=()) if rejection else writes)
        size = approximate_size((footprint, operation))
        self.locks[transaction] = Lock(footprint, size, txn.now_ms, decider, epoch, operation)
        return Vote(failing, rejection)

    def decide(self, command: Decide, txn: WriteTxn) -> Sliced[Vote]:
        """Commit a transaction, if its compares here have the expected results."""
        transaction, participants, epoch, expected, part = command
        txn.authorize(part)
        if epoch and (epoch != self.epoch or transaction in self._aborts):
            self.waiters.pop(transaction, None)
            raise Rejected(ErrorCode.CONFLICT)
        if participants and (self.is_closing or len(self.decisions) >= DECISIONS_MAX):
            raise Rejected(ErrorCode.REGION_BUSY)
        if (shard := txn.machine.shard) and (self.locks or self.waiters):
            footprint = footprint_of_part(part, shard.sharding)
            self._check_barriers(transaction, footprint, txn.now_ms)
            self._await_turn(transaction, footprint, txn.now_ms)
        failing = yield from _evaluate(part, txn)
        if failing != expected:
            return Vote(failing)
        result = yield from Transaction((), part.then, ()).apply(txn)
        if participants:
            txn.defer(lambda: self.decisions.update({transaction: participants}))
        return Vote(failing, result=result)

    def finish(self, command: Finish, txn: WriteTxn) -> Sliced[Any]:
        """Apply or discard a prepared part."""
        self.waiters.pop(command.transaction, None)
        lock = self.locks.get(command.transaction)
        if lock is None or not command.is_committed:
            self.locks.pop(command.transaction, None)
            return False
        txn.lift_limits()
        try:
            result = yield from execute(decode(lock.writes), txn)
        finally:  # only now, because reads are served while a long part is being applied
            del self.locks[command.transaction]
        return result, txn.revision + (Revisions.KEYS in txn.written.values())

    def _check_barriers(self, transaction: int, footprint: Footprint, now_ms: int) -> None:
        """Make a writer start again if a barrier is here, so that it holds no lock meanwhile."""
        self._expire_waiters(now_ms)
        is_new_barrier = footprint.is_barrier and transaction not in self.waiters
        if is_new_barrier and now_ms < self._next_barrier_ms:
            raise Rejected(ErrorCode.REGION_BUSY)
        others: list[Lock | _Waiter] = [*self.locks.values(), *self.waiters.values()]
        if footprint.writes and any(other.footprint.is_barrier for other in others):
            self._next_barrier_ms = now_ms + BARRIER_GAP_MS  # or barriers could starve it
            raise Rejected(ErrorCode.REGION_BUSY)

    def _await_turn(self, transaction: int, footprint: Footprint, now_ms: int) -> None:
        if ahead := self._queue(transaction, footprint, now_ms):
            raise Rejected(ErrorCode.LOCKED, ahead)

    def _queue(self, owner: Owner, footprint: Footprint, now_ms: int) -> int:
        """Return how many locks and waiters are ahead of a request, and keep its place if any."""
        self._expire_waiters(now_ms)
        locks = [each for each in self.locks.values() if footprint.conflicts_with(each.footprint)]
        if any(now_ms - lock.since_ms >= STUCK_MS for lock in locks):
            self.waiters.pop(owner, None)
            return WAITERS_MAX
        if owner in self.waiters and self.waiters[owner].footprint != footprint:
            del self.waiters[owner]  # or it could stay first forever, by waiting for ever new locks
        ahead, position, size = len(locks), 0, 0
        for other, waiter in self.waiters.items():
            if other == owner:
                break
            ahead += footprint.conflicts_with(waiter.footprint)
            position, size = position + 1, size + waiter.size
        if ahead and position < WAITERS_MAX and size < BYTES_MAX:
            self.waiters[owner] = _Waiter(footprint, approximate_size(footprint), now_ms + PLACE_MS)
        else:
            self.waiters.pop(owner, None)
        return ahead

    def _expire_waiters(self, now_ms: int) -> None:
        self.waiters = {key: each for key, each in self.waiters.items() if each.until_ms > now_ms}

    # Finishing without the clerk

    def on_notice(self, command: HandleNotice, txn: WriteTxn) -> Sliced[None]:
        """Apply a notice from another region, and queue the reply."""
        kind, transaction, source, epoch = command
        if kind == NoticeKind.RESOLVE:
            self.replies.append(Notice(self._resolve(transaction, epoch), transaction, source))
        elif kind == NoticeKind.FORGET:
            remaining = tuple(one for one in self.decisions.pop(transaction, ()) if one != source)
            if remaining:
                self.decisions[transaction] = remaining
        elif kind == NoticeKind.ABORT:
            yield from self.finish(Finish(transaction, 0), txn)
        else:
            # The Prepare was committed before the decision, so it cannot follow this entry.
            self.replies.append(Notice(NoticeKind.FORGET, transaction, source))
            if result := (yield from self.finish(Finish(transaction, 1), txn)):
                self._keep_result(transaction, result, txn.now_ms)

    def take_replies(self) -> list[Notice]:
        """Remove and return the replies to the notices that have been applied."""
        replies, self.replies = self.replies, []
        return replies

    def result_of(self, transaction: int) -> Any:  # noqa: ANN401 - any transaction's result
        """Return the result of a part that a notice has applied, or None if there is none."""
        finished = self._finished.get(transaction)
        return finished and finished.result

    def _resolve(self, transaction: int, epoch: int) -> NoticeKind:
        if transaction in self.decisions:
            return NoticeKind.COMMIT
        # If the decision has been forgotten, the sender has applied its part and ignores the reply.
        if epoch == self.epoch and transaction not in self._aborts:
            self._aborts.append(transaction)
            if len(self._aborts) >= ABORTS_MAX:
                self.epoch, self._aborts = self.epoch + 1, []
        return NoticeKind.ABORT

    def _keep_result(self, transaction: int, result: object, now_ms: int) -> None:
        size = sum(each.size for each in self._finished.values())
        for key, oldest in list(self._finished.items()):
            if oldest.until_ms > now_ms and size < BYTES_MAX and len(self._finished) < LOCKS_MAX:
                break
            size -= self._finished.pop(key).size
        self._finished[transaction] = _Finished(
            result, approximate_size(result), now_ms + RESULT_MS
        )


_EMPTY: tuple[Any, ...] = 1, False, 0, (), (), (), (), ()


def _is_repeatable(part: Transaction) -> bool:
    """Return whether a part depends only on the keys that it locks, and not on their history."""
    return not any(type(each) is Transaction or getattr(each, "revision", 0) for each in part.then)


def _evaluate(part: Transaction, txn: WriteTxn) -> Sliced[tuple[int, ...]]:
    failing = []
    for index, compare in enumerate(part.compares):
        if not (yield from compare.holds(txn)):
            failing.append(index)
    return tuple(failing)


def _rehearse(writes: Transaction, txn: WriteTxn) -> Sliced[tuple[int, int] | None]:
    """Run commands and undo them. Return the error with which they were rejected, if any."""
    trial, rejection = WriteTxn(txn.machine, txn.guard, txn.now_ms, txn.user), None
    try:
        yield from writes.apply(trial)
        if space_bytes_max := txn.machine.settings.quotas.bytes_per_space:
            trial.check_space_quota(space_bytes_max)
    except Rejected as rejected:
        rejection = rejected.code, rejected.limit
    yield from trial.rollback()
    txn.steps += trial.steps
    return rejection
