"""What a full store accepts, and how much."""

from itertools import count
from typing import Any

import pytest

from kvorum import op
from kvorum.kv.clerk.op.admin import set_alarm
from kvorum.kv.commands.backups import ReissueLeases
from kvorum.kv.state.headroom import HEADROOM_BYTES, LEASE_BYTES_MAX, Allocation, Headroom
from kvorum.kv.state.machine import StateMachine
from kvorum.messages.errors import ErrorCode
from kvorum.messages.local import DiskSpace
from kvorum.messages.meta import NOSPACE
from kvorum.messages.payload import Quotas
from tests.kv.direct import SLICED_LIMITS, DirectCluster

FULL = ErrorCode.DISK_FULL, ErrorCode.QUOTA_EXCEEDED, ErrorCode.SPACE_QUOTA_EXCEEDED


@pytest.fixture(params=["disk", "alarm", "space"])
def store(request):
    """A full store, which holds the key "old" with 500 bytes."""
    quotas = Quotas(bytes_per_space=503 if request.param == "space" else 0)
    cluster = DirectCluster(SLICED_LIMITS._replace(quotas=quotas))
    cluster.call(op.put("old", bytes(500)))
    if request.param == "disk":
        cluster.node.server.on_raft(DiskSpace(has_space=False))
    elif request.param == "alarm":
        cluster.call(set_alarm(NOSPACE, 7, active=True))
    return cluster


def is_accepted(store, *writes: op.Request[Any]):
    call = store.submit(op.txn(then=writes))
    store.run_until(lambda: call.outcome is not None)
    code = getattr(call.outcome, "code", ErrorCode.OK)
    assert code in (ErrorCode.OK, *FULL)
    return code == ErrorCode.OK


def test_a_write_may_add_as_much_as_it_deletes(store):
    assert not is_accepted(store, op.put("k", ""))
    assert not is_accepted(store, op.put("k", "", ttl=1))
    assert not is_accepted(store, op.delete("old"), op.put("new", bytes(501)))
    assert store.node.durable.data_bytes < 1_000, "a refused write counts against nothing"
    assert is_accepted(store, op.delete("old"), op.put("new", bytes(500)))


def test_allocated_bytes_never_become_permanent(store):
    lease = store.call(op.grant(10))
    assert is_accepted(store, op.put("a", bytes(500), lease=lease))
    for deletion in op.delete("a"), op.delete_prefix("a"), op.revoke(lease), op.delete("none"):
        assert not is_accepted(store, deletion, op.put("a", bytes(400)))


def test_a_lease_allocates_little_and_frees_it_when_it_expires(store):
    lease, machine = store.call(op.grant(10)), store.node.machine
    numbers = count()
    while is_accepted(store, op.put(f"k{next(numbers)}", bytes(1_000), lease=lease)):
        pass
    assert LEASE_BYTES_MAX // 2 < store.node.store.live_bytes < LEASE_BYTES_MAX
    assert is_accepted(store, op.put("lock", "", lease=store.call(op.grant(10))))
    restarted = StateMachine(machine.keyspaces, machine.applied, machine.meta())
    assert restarted.headroom.allocations == machine.headroom.allocations

    store.turn_ms = 100
    store.run_until(lambda: not machine.headroom.allocations)
    assert store.node.store.live_bytes == 503


def test_a_refused_write_does_not_fail_those_that_it_was_sent_with(store):
    store.call(op.delete("none"))
    put, delete = store.submit(op.put("k", "v")), store.submit(op.delete("old"))
    assert store.wait(delete)
    assert put.outcome.code in FULL


def test_a_recovery_reissues_any_number_of_leases_during_an_alarm():
    cluster = DirectCluster()
    leases = cluster.call(op.txn(then=[op.grant(600)] * 1_000)).results
    cluster.call(set_alarm(NOSPACE, 7, active=True))
    cluster.call(op.Request(ReissueLeases()))
    assert not any(map(cluster.node.machine.leases.get, leases))


@pytest.mark.parametrize(
    ("sessions", "user", "is_brief"),
    [(40, None, True), (500, None, False), (500, b"ann", True)],
    ids=["some sessions", "long leases", "one user"],
)
def test_hoarders_leave_headroom_for_others(sessions, user, is_brief):
    headroom, leases = Headroom(), count()

    def allocates(size, session, user, *, is_brief):
        new = {b"%d" % (lease := next(leases)): Allocation(size, lease, session, user)}
        if is_allowed := headroom.allows((), new, is_brief=is_brief):
            headroom.update((), new)
        return is_allowed

    for session in range(sessions):
        for size in 10_000, 0:
            while allocates(size, session, user, is_brief=is_brief):
                pass
    assert sum(allocation.size for allocation in headroom.allocations.values()) < HEADROOM_BYTES
    assert all(allocates(100, sessions, b"bob", is_brief=True) for _ in range(20))


def test_a_producer_with_a_new_session_for_each_leased_put_leaves_headroom_for_claims():
    headroom = Headroom()

    def allocates(number, row, size):
        new = {b"%b %d" % (row, number): Allocation(size, number, number, None)}
        if is_allowed := headroom.allows((), new, is_brief=True):
            headroom.update((), new)
        return is_allowed

    for number in range(2_000):  # the lease remains if the put is refused
        if allocates(number, b"lease", 20):
            allocates(number, b"key", 2_000)

    assert all(allocates(n, b"lease", 20) and allocates(n, b"key", 80) for n in range(2_000, 2_200))
