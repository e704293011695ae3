"""The penalties for locks that delay others (docs/internals/transactions.md)."""

from collections.abc import Callable
from random import Random

import pytest

from kvorum.kv.clerk import op
from kvorum.kv.commands import encode
from kvorum.kv.commands.backups import Cut
from kvorum.kv.commands.command import Bound
from kvorum.kv.commands.transaction import Transaction
from kvorum.kv.commands.two_phase import Decide, Finish, Prepare, RegionIds, Vote
from kvorum.kv.state.machine import StateMachine
from kvorum.kv.state.sharded.two_phase_locks import (
    BAN_FACTOR,
    OVERDUE_MS,
    OVERDUE_REFUSALS,
    YIELD_MS,
)
from kvorum.messages.client import OpenSession, WriteRequest
from kvorum.messages.client_codec import encode as encode_frame
from kvorum.messages.errors import ErrorCode
from kvorum.messages.local import Slowness
from tests.kv.server.sharded import OK, REFUSED, REGION, SPACE, SYSTEM, Sharded, part

LOCKED = ErrorCode.LOCKED
BARRIER = Transaction((), (Cut(Bound(b"a"), Bound(b"b"), space=SPACE),), ())
READ, WRITE = part(op.get("k")), part(op.put("k", ""))

WAIT_MS_MAX = 3_000
"""The longest wait that docs/guarantees.md allows."""

ABANDONED = 10**6
"""For this long, a client holds a lock that it never finishes. The regions abort it first."""


class Locker:
    """One thread of a user, which takes the same lock again and again.

    It finishes each lock after `hold_ms`, and asks for the next one without waiting for that.
    """

    def __init__(self, node: Sharded, user: bytes, keys: Transaction, hold_ms: int = 0) -> None:
        self.locks_taken = 0
        self._node = node
        self._user = user
        self._hold_ms = hold_ms
        self._prepare = Prepare(next(node.ids), SYSTEM, 1, (), keys)
        self._held_since_ms: dict[int, int] = {}

    def step(self) -> bool:
        """Ask for the next lock, and finish those that are due. Return whether it got the lock."""
        node = self._node
        transaction = self._prepare.transaction
        code = node.write(self._user, self._prepare)
        if code == OK:
            self.locks_taken += 1
            self._held_since_ms[transaction] = node.now_ms
        elif code != LOCKED:
            node.write(self._user, Finish(transaction, 0))  # this gives up its place in the queue
        if code != LOCKED:
            self._prepare = self._prepare._replace(transaction=next(node.ids))
        for held, since_ms in list(self._held_since_ms.items()):
            if node.now_ms - since_ms >= self._hold_ms:
                del self._held_since_ms[held]
                node.write(self._user, Finish(held, 1))
        return code == OK


class Contest:
    """Keeps some clients running while a victim waits."""

    def __init__(self, node: Sharded, *steps: Callable[[], object]) -> None:
        self._node = node
        self._steps = steps

    def run(self, ms: int) -> None:
        until_ms = self._node.now_ms + ms
        while self._node.now_ms < until_ms:
            self._step()

    def wait_ms(self, attempt: Callable[[], bool]) -> int:
        """Return how long it takes until an attempt succeeds, or give up long after the limit."""
        started_ms = self._node.now_ms
        while not attempt() and self._node.now_ms - started_ms < 4 * WAIT_MS_MAX:
            self._step()
        return self._node.now_ms - started_ms

    def longest_wait_ms(self, attempt: Callable[[], bool]) -> int:
        """Like `wait_ms`, for a victim that returns at random times."""
        random = Random(0)
        waits_ms = []
        while self._node.now_ms < 20_000:
            self.run(random.randrange(600, 2_000))
            waits_ms.append(self.wait_ms(attempt))
        return max(waits_ms)

    def _step(self) -> None:
        for step in self._steps:
            step()
        self._node.run(40)


def read_in_log(node: Sharded, user: bytes, request) -> Callable[[], bool]:
    """Return an attempt at a read that queues, as a clerk sends it after three refusals."""
    command = Decide(next(node.ids), RegionIds(()), 0, (), part(request))
    return lambda: node.write(user, command) == OK


def make_overdue(node: Sharded) -> None:
    """Have a put wait for the lock on the key k."""
    node.run(OVERDUE_MS)
    for _ in range(OVERDUE_REFUSALS):
        assert node.put() == LOCKED


# The longest wait


@pytest.mark.parametrize("user", [b"reader", b"neighbor", b"rival"])
def test_overlapping_read_locks_do_not_starve_a_put(user):
    node = Sharded()
    contest = Contest(node, Locker(node, user, READ, ABANDONED).step)

    assert 100 < contest.longest_wait_ms(lambda: node.put() == OK) < WAIT_MS_MAX


@pytest.mark.parametrize("user", [b"reader", b"neighbor", b"rival"])
def test_overlapping_read_locks_do_not_keep_a_key_from_expiring(user):
    node = Sharded()
    contest = Contest(node, Locker(node, user, READ, ABANDONED).step)
    deadlines = node.server.regions[REGION].machine.deadlines
    assert node.write(b"writer", part(op.put("k", "", ttl=3))) == OK
    contest.run(3_000)

    assert 100 < contest.wait_ms(lambda: deadlines.earliest_ms is None) < WAIT_MS_MAX


def test_a_user_who_cannot_write_does_not_starve_an_expiry_in_a_slow_cluster():
    node = Sharded()
    node.server.on_raft(Slowness(300))  # an abandoned lock now lasts for eight seconds
    deadlines = node.server.regions[REGION].machine.deadlines
    assert node.write(b"writer", part(op.put("k", "", ttl=4))) == OK

    while deadlines.earliest_ms is not None:
        assert node.now_ms < 20_000
        node.prepare(b"reader", op.get("k"))
        node.run(600)


@pytest.mark.parametrize("victim", ["count", "barrier"])
def test_overlapping_write_locks_on_a_users_own_keys_do_not_starve_a_reader_of_all(victim):
    node = Sharded()
    keys = [part(op.put(f"own/{number}", "")) for number in range(4)]
    lockers = [Locker(node, b"neighbor", each, 1_100 + 250 * n) for n, each in enumerate(keys)]
    contest = Contest(node, *(locker.step for locker in lockers))
    if victim == "count":
        attempt = read_in_log(node, b"reader", op.count(start="", end="x"))
    else:
        attempt = Locker(node, b"reader", BARRIER).step

    assert 1_000 < contest.longest_wait_ms(attempt) < WAIT_MS_MAX


@pytest.mark.parametrize("keys", [READ, WRITE], ids=["read", "write"])
def test_a_user_with_a_slow_decider_and_another_users_put_both_make_progress(keys):
    node = Sharded()
    lockers = [Locker(node, b"rival", keys, 700) for _ in range(2)]
    contest = Contest(node, *(locker.step for locker in lockers))

    assert 100 < contest.longest_wait_ms(lambda: node.put() == OK) < WAIT_MS_MAX
    assert all(locker.locks_taken >= 5 for locker in lockers)


def test_a_dead_process_does_not_keep_its_user_off_a_busy_counter():
    node = Sharded()
    counter = part(op.increment("counter"))
    busy = [Locker(node, b"rival", counter, 30) for _ in range(2)]
    reader = read_in_log(node, b"reader", op.get("k"))
    contest = Contest(node, reader, *(locker.step for locker in busy))
    assert node.prepare(b"writer", op.put("k", "")) == OK
    contest.run(200)

    assert 1_000 < contest.wait_ms(Locker(node, b"writer", counter).step) < WAIT_MS_MAX


# What the penalties forbid


@pytest.mark.parametrize("victim", ["expiry", "readers"])
def test_a_dead_process_stalls_only_its_own_keys(victim):
    node = Sharded()
    seats = ["seat1", "seat2"]
    readers = [read_in_log(node, b"reader", op.get(seat)) for seat in seats]
    if victim == "expiry":
        node.write(b"writer", part(*(op.put(seat, "", ttl=0.5) for seat in seats)))
    assert node.prepare(b"writer", *(op.put(seat, "") for seat in seats)) == OK
    contest = Contest(node, *(readers if victim == "readers" else ()))
    other_keys = Locker(node, b"writer", WRITE)

    while node.now_ms < WAIT_MS_MAX:
        assert other_keys.step()
        contest.run(50)
    assert Locker(node, b"writer", part(*map(op.get, seats))).step()
    assert Locker(node, b"writer", BARRIER).step()


def test_an_account_yields_only_to_others_and_only_briefly():
    node = Sharded()
    node.prepare(b"reader", op.get("busy"))
    node.prepare(b"rival", op.put("k", ""), op.put("own", ""))
    make_overdue(node)
    busy = op.put("busy", "")

    assert node.prepare(b"rival", op.get("k")) == REFUSED
    assert [node.prepare(b"rival", op.get("own")) for _ in range(2)] == [LOCKED, LOCKED]
    assert node.prepare(b"writer", busy, transaction=1_000) == LOCKED
    assert node.prepare(b"rival", busy) == REFUSED
    for expected in REFUSED, LOCKED:
        node.run(YIELD_MS // 2)
        assert node.prepare(b"writer", busy, transaction=1_000) == LOCKED
        assert node.prepare(b"rival", busy) == expected


def test_a_ban_forbids_only_barriers_and_keys_that_the_user_may_not_write():
    node = Sharded()
    node.prepare(b"neighbor", op.get("k"))
    while node.put() != OK:
        node.run(100)

    def try_all() -> list[bool]:
        own = part(op.get("own/1"), op.count("own/"), op.put("own/2", ""))
        locks = READ, part(op.get("other"), op.put("own/2", "")), BARRIER, own
        return [Locker(node, b"neighbor", each).step() for each in locks]

    node.run(7_000)
    assert try_all() == [False, False, False, True]
    assert Locker(node, b"reader", READ).step(), "only that user is banned"
    node.run(3_000)  # no entry advances the replicated clock meanwhile
    assert try_all() == [True] * 4


@pytest.mark.parametrize("user", [b"reader", b"neighbor"])
def test_a_slow_reader_is_banned_for_twice_its_locks_age_even_if_it_cannot_write(user):
    node = Sharded()
    node.prepare(user, op.get("k"), transaction=77)
    node.run(400)
    make_overdue(node)
    node.write(user, Finish(77, 1))
    assert node.put() == OK

    wait_ms = Contest(node).wait_ms(Locker(node, user, READ).step)

    assert BAN_FACTOR * 400 < wait_ms < BAN_FACTOR * 600


def test_a_banned_reader_keeps_its_lock_for_the_usual_grace():
    node = Sharded()
    node.prepare(b"reader", op.get("k"))

    assert 2_000 <= Contest(node).wait_ms(lambda: node.put() == OK) < WAIT_MS_MAX


# Admission


def test_a_penalty_is_no_part_of_the_replicated_state():
    """A replica that has restarted knows no penalties, but must apply the log alike."""
    node = Sharded()
    node.prepare(b"neighbor", op.get("k"))
    make_overdue(node)
    region = node.server.regions[REGION]
    before = region.machine
    index = before.applied_index
    assert node.prepare(b"neighbor", op.get("other")) == REFUSED
    assert before.applied_index == index

    region.replica.machine = StateMachine(before.keyspaces, before.applied, before.meta())
    assert region.replica.machine.meta() == before.meta()
    assert node.prepare(b"neighbor", op.get("other")) == OK


def test_a_prepare_that_was_admitted_before_its_penalty_is_applied():
    node = Sharded()
    node.prepare(b"neighbor", op.get("k"))
    node.run(OVERDUE_MS)
    node.call(b"writer", OpenSession(1, 1_000, 10**6, REGION))
    node.call(b"neighbor", OpenSession(1, 1_001, 10**6, REGION))
    put = WriteRequest(1_000, 1, 1, (encode(*WRITE.then),), REGION)
    for _ in range(OVERDUE_REFUSALS - 1):
        node.call(b"writer", put)
    node.server.on_frame(b"writer", encode_frame(put))
    node.call(b"neighbor", prepare_request(1_001, 1, part(op.get("other"))))

    assert len(node.server.regions[REGION].machine.transactions.locks) == 2
    assert node.prepare(b"neighbor", op.get("other")) == REFUSED


def prepare_request(session: int, sequence: int, keys: Transaction = READ) -> WriteRequest:
    command = Prepare(session + sequence, SYSTEM, 1, (), keys)
    return WriteRequest(session, sequence, sequence, (encode(command),), REGION)


def test_a_resent_prepare_gets_its_result_despite_a_penalty():
    node = Sharded()
    node.call(b"neighbor", OpenSession(1, 1_000, 10**6, REGION))
    node.call(b"neighbor", prepare_request(1_000, 1))
    make_overdue(node)

    (batch,) = node.call(b"neighbor", prepare_request(1_000, 1)).batches
    assert [(each.code, Vote(*each.value)) for each in batch.results] == [(OK, Vote(()))]
    assert node.call(b"neighbor", prepare_request(1_000, 2)).code == REFUSED


def test_without_a_login_the_connection_that_opened_the_session_is_judged():
    node = Sharded(has_auth=False)
    node.call(b"first", OpenSession(1, 1_000, 10**6, REGION))
    node.call(b"reconnected", prepare_request(1_000, 1))
    make_overdue(node)

    assert node.call(b"reconnected", prepare_request(1_000, 2)).code == REFUSED
    assert node.prepare(b"reconnected", op.get("k")) == LOCKED, "its own session is another account"
    assert node.call(b"stranger", prepare_request(2_000, 1)).code == ErrorCode.SESSION_EXPIRED


@pytest.mark.parametrize("has_auth", [True, False])
def test_a_session_that_is_not_open_yet_does_not_avoid_a_penalty(has_auth):
    node = Sharded(has_auth=has_auth)
    node.prepare(b"neighbor", op.get("k"))
    make_overdue(node)
    node.server.on_frame(b"neighbor", encode_frame(OpenSession(1, 1_000, 10**6, REGION)))

    assert node.call(b"neighbor", prepare_request(1_000, 1)).code == REFUSED


def test_a_refused_prepare_does_not_count_as_a_flood():
    node = Sharded()
    node.prepare(b"neighbor", op.get("k"))
    make_overdue(node)
    before = node.server.admitted_requests

    assert node.prepare(b"neighbor", op.get("k")) == REFUSED
    assert node.server.admitted_requests == before + 1
