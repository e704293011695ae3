"""A region's replicated share of the transactions across regions (docs/internals/transactions.md).

As a *participant*, a region holds locks. As a *decider*, it holds decisions. It is sealed only once
it has neither, so a split or a merge copies none of this state.
"""

from collections.abc import Iterable, Sequence
from typing import Any, NamedTuple

from ....messages.client import Operation
from ....messages.codec import INTEGER_MAX
from ....messages.errors import ErrorCode
from ....messages.notices import Notice, NoticeKind
from ...commands import OPCODE, TWO_PHASE_OPCODES, decode, encode
from ...commands.backups import BARRIER_GAP_MS
from ...commands.command import Rejected, Sliced, approximate_size, execute
from ...commands.footprint import Footprint, footprint_of, footprint_of_part
from ...commands.transaction import Transaction
from ...commands.two_phase import (
    REVOCABLE,
    AppliedPart,
    Decide,
    Finish,
    HandleNotice,
    Prepare,
    Vote,
)
from ...shares import Shares
from ..system import Revisions
from ..write_txn import WriteTxn
from .two_phase_locks import Lock, Penalties

LOCKS_MAX = 1_024
WAITERS_MAX = 1_024

BYTES_MAX = 4 * 2**20
"""The size limit of each of three tables: the locks, the waiters and the kept results.

All accounts share it. The tables must stay small, because every flush serializes them.
"""

DECISIONS_MAX = 32_768
"""The limit on all accounts' decisions. A decision counts once for each of its participants."""

ABORTS_MAX = 256
"""How many aborted transactions a decider remembers by their ID.

It then starts a new epoch and forgets the IDs. That is safe, because an undecided transaction of an
earlier epoch counts as aborted.
"""

PLACE_MS = 500
"""How long a refused request keeps its place in the queue without being repeated."""

STUCK_MS = 3_000
"""No request queues behind a lock of this age, because the lock's decider is probably down.

A queued request reserves all its keys, so it would block even the unlocked ones during the outage.
"""

BARRIER_STUCK_MS = 10_000
"""Replaces `STUCK_MS` for a backup's barrier, which needs its turn in all regions at once."""

BARRIER_PLACE_MS_MAX = 5_000
"""The longest that a barrier keeps its place, and so refuses writers, without being repeated."""

RESULT_MS = 60_000
"""How long the result of a part that was applied without its clerk is kept."""

Owner = int | bytes
"""Who waits: a transaction's or a session's ID, or a key that is due to expire."""


class Decision(NamedTuple):
    """A committed transaction."""

    account: bytes
    participants: tuple[int, ...]  # those that may still need to know


class _Waiter(NamedTuple):
    footprint: Footprint
    account: bytes
    size: int
    until_ms: int
    locked_ms: int  # when it was last refused for a lock, or else when it arrived
    refusals: int


class _Finished(NamedTuple):
    result: Any
    account: bytes
    size: int
    until_ms: int


class _Dump(NamedTuple):
    """The stored form of `Transactions`. A new region has only an epoch."""

    epoch: int = 1
    closed_in: int = 0
    next_barrier_ms: int = 0
    locks: tuple[Any, ...] = ()
    waiters: tuple[Any, ...] = ()
    decisions: tuple[Any, ...] = ()
    aborts: tuple[int, ...] = ()
    finished: tuple[Any, ...] = ()
    unused: tuple[Any, ...] = ()  # states from before the first release have bans here


class Transactions:
    """The locks and decisions of one region, and the queue for the locked keys.

    Attributes:
        locks: The prepared parts, by transaction.
        waiters: The refused requests, oldest first. No later transaction may take their keys.
        decisions: The committed transactions that a participant may still ask about.
        epoch: Transactions that name another epoch count as aborted.
        closed_in: The generation of the region's record that closed it to new transactions, or 0.
        replies: The notices that applied entries have produced. They are not part of the state.
        penalties: The accounts whose locks have delayed others. They are not part of it either.
    """

    def __init__(self, dump: tuple[Any, ...] = ()) -> None:
        stored = _Dump(*dump)
        self.epoch = stored.epoch
        self.closed_in = stored.closed_in
        self._next_barrier_ms = stored.next_barrier_ms
        self.locks: dict[int, Lock] = {
            owner: Lock(Footprint(*keys), *fields) for owner, (keys, *fields) in stored.locks
        }
        self.waiters: dict[Owner, _Waiter] = {
            owner: _Waiter(Footprint(*keys), *fields) for owner, (keys, *fields) in stored.waiters
        }
        self.decisions: dict[int, Decision] = {}
        self._decision_shares = Shares(DECISIONS_MAX)
        for transaction, decision in stored.decisions:
            self._record(transaction, Decision(*decision))
        self._aborts: list[int] = list(stored.aborts)
        self._finished: dict[int, _Finished] = {
            key: _Finished(*each) for key, each in stored.finished
        }
        self.replies: list[Notice] = []
        self.penalties = Penalties()

    def dump(self) -> tuple[Any, ...]:
        """Return the state as plain values, which the constructor accepts."""
        stored = _Dump(
            epoch=self.epoch,
            closed_in=self.closed_in,
            next_barrier_ms=self._next_barrier_ms,
            locks=tuple(self.locks.items()),
            waiters=tuple(self.waiters.items()),
            decisions=tuple(self.decisions.items()),
            aborts=tuple(self._aborts),
            finished=tuple(self._finished.items()),
        )
        return () if stored == _Dump() else tuple(stored)

    @property
    def is_drained(self) -> bool:
        """Whether no transaction depends on this region."""
        return not (self.locks or self.decisions)

    @property
    def is_closing(self) -> bool:
        """Whether the region refuses new transactions, because it is to be sealed."""
        return self.closed_in > 0

    def set_closed(self, generation: int = INTEGER_MAX, is_closed: int = 1) -> None:
        """Refuse or accept new transactions. A leader with an outdated record changes nothing."""
        if generation > self.closed_in:
            self.closed_in = generation if is_closed else 0

    def skip_epochs(self, count: int) -> None:
        """Advance the epoch, which aborts the undecided transactions."""
        self.epoch += count

    # Other requests

    def is_locked(self, footprint: Footprint) -> bool:
        """Return whether a read or a write conflicts with a prepared part."""
        return any(footprint.conflicts_with(lock.footprint) for lock in self.locks.values())

    def is_barrier(self, transaction: int) -> bool:
        """Return whether a transaction holds a barrier and no key."""
        return transaction in self.locks and self.locks[transaction].footprint == _BARRIER

    def would_delay_others(self, account: bytes, lock: Footprint, now_ms: int) -> bool:
        """Return whether a new lock would block a queued expiry, or another account's request."""
        others = (each for each in self.waiters.values() if each.account != account)
        return any(
            each.until_ms > now_ms and each.footprint.conflicts_with(lock) for each in others
        )

    def delays_writes(
        self, session: int, account: bytes, operations: Sequence[Operation], now_ms: int
    ) -> bool:
        """Return whether a session's request must wait for a lock, and queue it if so."""
        ordinary = (each for each in operations if each[OPCODE] not in TWO_PHASE_OPCODES)
        return self._delays(session, account, footprint_of(map(decode, ordinary)), now_ms)

    def delays_expiry(self, key: bytes, now_ms: int) -> bool:
        """Return whether a key's expiry must wait for a lock, and queue it if so."""
        return self._delays(key, b"", Footprint((), ((key, key + b"\0"),)), now_ms)

    def _delays(self, owner: Owner, account: bytes, footprint: Footprint, now_ms: int) -> bool:
        if self.is_locked(footprint):
            self._queue(owner, account, footprint, now_ms)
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
        if self.is_closing:
            raise Rejected(ErrorCode.REGION_BUSY)
        footprint = footprint_of_part(part)
        account = _account_of(txn)
        writes = Transaction((), part.then, ())
        size = _charge((footprint, encode(writes)), LOCKS_MAX)
        self._expire_waiters(txn.now_ms)
        if not _shares(self.locks.values()).allows(account, size):
            raise Rejected(ErrorCode.SHARE_EXCEEDED)
        self._check_barriers(transaction, account, footprint, txn.now_ms)
        self._await_turn(transaction, account, footprint, txn.now_ms)
        failing = yield from _evaluate(part, txn)
        if failing != expected:
            return Vote(failing)
        rejection = yield from _rehearse(writes, txn)
        operation = encode(writes._replace(then=()) if rejection else writes)
        self.locks[transaction] = Lock(
            footprint, account, size, txn.now_ms, decider, epoch, operation
        )
        return Vote(failing, rejection, epoch == REVOCABLE or None)

    def decide(self, command: Decide, txn: WriteTxn) -> Sliced[Vote]:
        """Commit a transaction, if its compares here have the expected results."""
        transaction, participants, epoch, expected, part = command
        txn.authorize(part)
        if epoch and (epoch != self.epoch or transaction in self._aborts):
            self.waiters.pop(transaction, None)
            raise Rejected(ErrorCode.CONFLICT)
        if participants and self.is_closing:
            raise Rejected(ErrorCode.REGION_BUSY)
        if participants and transaction in self.decisions:
            raise Rejected(ErrorCode.BAD_REQUEST)
        account = _account_of(txn)
        if participants and not self._decision_shares.allows(account, len(participants)):
            raise Rejected(ErrorCode.SHARE_EXCEEDED)
        if (shard := txn.machine.shard) and (self.locks or self.waiters):
            footprint = footprint_of_part(part, shard.sharding)
            self._check_barriers(transaction, account, footprint, txn.now_ms)
            self._await_turn(transaction, account, footprint, txn.now_ms)
        failing = yield from _evaluate(part, txn)
        if failing != expected:
            return Vote(failing)
        result = yield from Transaction((), part.then, ()).apply(txn)
        if participants:
            txn.defer(lambda: self._record(transaction, Decision(account, participants)))
        return Vote(failing, result=result)

    def finish(self, command: Finish, txn: WriteTxn) -> Sliced[Any]:
        """Apply or discard a prepared part."""
        self.waiters.pop(command.transaction, None)
        lock = self.locks.get(command.transaction)
        self._keep_barriers(txn.now_ms)
        if lock is None or not command.is_committed:
            self.locks.pop(command.transaction, None)
            return False
        txn.lift_limits()
        try:
            result = yield from execute(decode(lock.writes), txn)
            txn.check_growth()
        finally:  # only now, because reads are served while a long part is being applied
            del self.locks[command.transaction]
        has_written = Revisions.KEYS in txn.written.values()
        revision = txn.revision + 1 if has_written else txn.revision
        return AppliedPart(result, revision)

    def _record(self, transaction: int, decision: Decision) -> None:
        self.decisions[transaction] = decision
        self._decision_shares.add(decision.account, len(decision.participants))

    # The barriers of backups

    def _check_barriers(
        self, transaction: int, account: bytes, footprint: Footprint, now_ms: int
    ) -> None:
        """Make a writer start again if a barrier is here, so that it holds no lock meanwhile."""
        self._expire_waiters(now_ms)
        is_new_barrier = footprint.is_barrier and transaction not in self.waiters
        if is_new_barrier and now_ms < self._next_barrier_ms:
            raise Rejected(ErrorCode.REGION_BUSY)
        others: list[Lock | _Waiter] = [*self.locks.values(), *self.waiters.values()]
        if footprint.writes and any(other.footprint.is_barrier for other in others):
            # Without a gap, one barrier after another could keep this writer out forever.
            self._next_barrier_ms = now_ms + BARRIER_GAP_MS
            for lock in self.locks.values():
                is_overdue = BARRIER_GAP_MS <= lock.age_ms(now_ms) < STUCK_MS
                if lock.footprint.is_barrier and is_overdue:
                    self.penalties.on_overdue(lock, account, footprint, now_ms)
            raise Rejected(ErrorCode.REGION_BUSY)

    def _keep_barriers(self, now_ms: int) -> None:
        """Let a waiting barrier keep its place for as long as the locks in its way have lasted.

        A lock lasts for at least two commits. That gives the backup enough time to repeat its
        request, even in a cluster whose commits take longer than `PLACE_MS`.
        """
        barriers = {key: each for key, each in self.waiters.items() if each.footprint.is_barrier}
        if not barriers:
            return
        ages_ms = [lock.age_ms(now_ms) for lock in self.locks.values() if lock.footprint.writes]
        oldest_ms = max(ages_ms, default=0)
        for owner, waiter in barriers.items():
            until_ms = min(now_ms + oldest_ms, waiter.locked_ms + BARRIER_PLACE_MS_MAX)
            self.waiters[owner] = waiter._replace(until_ms=max(until_ms, waiter.until_ms))

    # The queue for locked keys

    def _await_turn(
        self, transaction: int, account: bytes, footprint: Footprint, now_ms: int
    ) -> None:
        if ahead := self._queue(transaction, account, footprint, now_ms):
            raise Rejected(ErrorCode.LOCKED, ahead)

    def _queue(self, owner: Owner, account: bytes, footprint: Footprint, now_ms: int) -> int:
        """Return how many locks and waiters are ahead of a request, and keep its place if any."""
        self._expire_waiters(now_ms)
        locks = [each for each in self.locks.values() if footprint.conflicts_with(each.footprint)]
        stuck_ms = BARRIER_STUCK_MS if footprint.is_barrier else STUCK_MS
        if any(lock.age_ms(now_ms) >= stuck_ms for lock in locks):
            for lock in locks:
                # In a slow cluster, a request loses its place before it is refused often enough.
                if lock.is_revocable:
                    self.penalties.on_overdue(lock, account, footprint, now_ms)
            self.waiters.pop(owner, None)
            return WAITERS_MAX

        place = self.waiters.get(owner)
        refusals = place.refusals + 1 if place else 1
        for lock in locks:
            if lock.is_overdue(refusals, now_ms):
                self.penalties.on_overdue(lock, account, footprint, now_ms)
        if place and place.footprint != footprint:
            # A request that could change its keys and keep its place might stay first forever.
            del self.waiters[owner]
            place = None

        ahead = len(locks)
        locked_ms = place.locked_ms if place and not locks else now_ms
        # A request whose keys have been unlocked for a while ignores the queue. Otherwise a chain
        # of waiters that never take their turn could block a key for minutes.
        if now_ms - locked_ms < PLACE_MS:
            ahead += self._waiters_ahead(owner, footprint)

        size = _charge(footprint, WAITERS_MAX)
        if ahead and (place or _shares(self.waiters.values()).allows(account, size)):
            until_ms = now_ms + PLACE_MS
            self.waiters[owner] = _Waiter(footprint, account, size, until_ms, locked_ms, refusals)
        else:
            self.waiters.pop(owner, None)
        return ahead

    def _waiters_ahead(self, owner: Owner, footprint: Footprint) -> int:
        ahead = 0
        for other, waiter in self.waiters.items():
            if other == owner:
                break
            ahead += footprint.conflicts_with(waiter.footprint)
        return ahead

    def _expire_waiters(self, now_ms: int) -> None:
        self._keep_barriers(now_ms)
        self.waiters = {key: each for key, each in self.waiters.items() if each.until_ms > now_ms}
        self.penalties.expire(now_ms)

    # Finishing without the clerk

    def on_notice(self, command: HandleNotice, txn: WriteTxn) -> Sliced[None]:
        """Apply a notice from another region, and queue the reply."""
        kind, transaction, source, epoch = command
        if kind == NoticeKind.RESOLVE:
            self.replies.append(Notice(self._resolve(transaction, epoch), transaction, source))
        elif kind == NoticeKind.FORGET:
            account, participants = self.decisions.pop(transaction, (b"", ()))
            self._decision_shares.add(account, -len(participants))
            if remaining := tuple(one for one in participants if one != source):
                self._record(transaction, Decision(account, remaining))
            yield len(participants) // 16
        elif kind == NoticeKind.ABORT:
            lock = self.locks.get(transaction)
            # An older lock was probably waiting for its decider, which is not the client's fault.
            if lock and lock.age_ms(txn.now_ms) < STUCK_MS:
                self.penalties.on_abandoned(lock, txn.now_ms)
            yield from self.finish(Finish(transaction, 0), txn)
        else:
            # The Prepare was committed before the decision, so it cannot follow this entry.
            self.replies.append(Notice(NoticeKind.FORGET, transaction, source))
            if lock := self.locks.get(transaction):
                result = yield from self.finish(Finish(transaction, 1), txn)
                self._keep_result(transaction, lock.account, result, txn.now_ms)
                yield len(self._finished) // 4
            self.waiters.pop(transaction, None)

    def take_replies(self) -> list[Notice]:
        """Remove and return the replies to the notices that have been applied."""
        replies = self.replies
        self.replies = []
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
                self.epoch = self.epoch + 1
                self._aborts = []
        return NoticeKind.ABORT

    def _keep_result(self, transaction: int, account: bytes, result: object, now_ms: int) -> None:
        """Keep a result, in place of its account's oldest ones if that is necessary."""
        kept = {key: each for key, each in self._finished.items() if each.until_ms > now_ms}
        self._finished = kept
        size = _charge(result, LOCKS_MAX)
        shares = _shares(kept.values())
        own = [key for key, each in kept.items() if each.account == account]
        for oldest in own:
            if shares.allows(account, size):
                break
            shares.add(account, -kept.pop(oldest).size)
        if shares.allows(account, size):
            kept[transaction] = _Finished(result, account, size, now_ms + RESULT_MS)


_BARRIER = Footprint((), (), is_barrier=True)


def _account_of(txn: WriteTxn) -> bytes:
    return txn.machine.sessions.account_of(txn.session, txn.user)


def _charge(value: object, count_max: int) -> int:
    """Return how much of a table's `BYTES_MAX` a value takes."""
    smallest = BYTES_MAX // count_max  # so that the table has at most `count_max` rows
    largest = BYTES_MAX // 4  # so that any one value fits into an account's share
    return min(max(approximate_size(value), smallest), largest)


def _shares(table: Iterable[Lock | _Waiter | _Finished]) -> Shares:
    shares = Shares(BYTES_MAX)
    for row in table:
        shares.add(row.account, row.size)
    return shares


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
    trial = WriteTxn(txn.machine, txn.guard, txn.now_ms, txn.user, txn.session, txn.operation)
    rejection = None
    try:
        yield from writes.apply(trial)
        trial.check_growth()
    except Rejected as rejected:
        rejection = rejected.code, rejected.limit
    yield from trial.rollback()
    txn.steps += trial.cost
    return rejection
