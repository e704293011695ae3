"""Tests when a client stops renewing a lease, and considers it lost."""

import asyncio
import math
import threading
import time
from concurrent.futures import Future
from queue import SimpleQueue
from unittest.mock import Mock, patch

import pytest

from kvorum import OutcomeUnknown, Unavailable
from kvorum.client.lease import BaseLease, LeaseKeeper, RenewalSchedule, Terms, state_of
from kvorum.concurrency.relay import logger
from kvorum.kv.clerk.op import Request, keep_alive
from kvorum.platforms.clocks import continuous_clock, continuous_time
from tests.client.faults.harness import Fault, Trial

TTL_S = 60


@pytest.mark.parametrize("is_checked", [False, True])
def test_an_overdue_lease_is_renewed_unless_the_application_saw_it_lost(is_checked):
    granted_at = continuous_time() - 2 * TTL_S
    lease, schedule = BaseLease(1, Terms(TTL_S, granted_at, math.inf)), RenewalSchedule()
    schedule.add(state_of(lease), granted_at, continuous_time())
    assert not is_checked or lease.is_lost

    schedule.on_failed(
        [state_of(lease)], OutcomeUnknown("a long command is being applied"), granted_at
    )
    schedule.on_renewed([state_of(lease)], [True], continuous_time())

    assert (lease.is_lost, bool(schedule)) == (is_checked, not is_checked)


def test_a_late_renewal_does_not_revive_a_lease_that_the_application_saw_lost():
    lease, schedule = (
        BaseLease(1, Terms(TTL_S, continuous_time() - 2 * TTL_S, math.inf)),
        RenewalSchedule(),
    )
    schedule.add(state_of(lease), 0, continuous_time())
    assert lease.is_lost

    schedule.on_renewed([state_of(lease)], [True], continuous_time())

    assert (lease.is_lost, bool(schedule)) == (True, False)


def test_a_slow_grant_is_not_blamed_on_a_blocked_process(caplog):
    requested_at = continuous_time() - 2 * TTL_S
    lease, schedule = BaseLease(1, Terms(TTL_S, requested_at, math.inf)), RenewalSchedule()
    schedule.add(state_of(lease), requested_at, continuous_time())

    leases, _request = schedule.due(continuous_time())

    logger.flush(timeout=30)
    assert (leases, caplog.messages) == ([state_of(lease)], [])


def test_a_late_renewal_does_not_extend_the_time_limit():
    granted_at = continuous_time() - 1.5 * TTL_S
    lease, schedule = BaseLease(1, Terms(TTL_S, granted_at, granted_at + 1)), RenewalSchedule()
    schedule.add(state_of(lease), granted_at, continuous_time())

    schedule.on_renewed([state_of(lease)], [True], granted_at + TTL_S - 1)

    assert lease.is_lost


@pytest.mark.parametrize("has_loop", [False, True])
async def test_another_thread_can_forget_an_async_lease(cluster, has_loop):
    async def forget(lease) -> None:
        lease.forget()

    async with cluster.async_clerk(30) as clerk, asyncio.timeout(10):
        lease = await clerk.lease(TTL_S)
        (renewer,) = asyncio.all_tasks() - {asyncio.current_task()}
        if has_loop:
            await asyncio.to_thread(asyncio.run, forget(lease))
        else:
            await asyncio.to_thread(lease.forget)
        await renewer


def test_a_failed_revocation_does_not_replace_the_exception_of_the_block(cluster, clerk):
    def fail(db):
        Trial(clerk, Fault(Unavailable), position=0).attach(db)
        raise ZeroDivisionError

    async def main():
        async with cluster.async_clerk(timeout=30) as db, db.lease(TTL_S):
            fail(db)

    with pytest.raises(ZeroDivisionError), cluster.clerk(timeout=30) as db, db.lease(TTL_S):
        fail(db)
    with pytest.raises(ZeroDivisionError):
        asyncio.run(main())


def test_a_renewal_thread_that_failed_to_start_is_started_for_the_next_lease():
    requests: SimpleQueue[Request[list[bool]]] = SimpleQueue()

    def renew(request):
        requests.put(request)
        response = Future[list[bool]]()
        response.set_result([False] * len(request.command.leases))  # which ends the thread
        return response

    keeper = LeaseKeeper(Mock(observe=renew, is_closed=False))
    due = Terms(TTL_S, continuous_time() - TTL_S / 2, math.inf)
    no_threads = patch.object(threading.Thread, "start", side_effect=RuntimeError)
    with no_threads, pytest.raises(RuntimeError):
        keeper.hold(1, due)

    lease = keeper.hold(2, due)

    assert requests.get(timeout=30).command == keep_alive(lease).command


def test_a_lease_is_renewed_again_in_time_although_a_renewal_gets_no_response():
    now = continuous_time()
    lease, schedule = BaseLease(1, Terms(TTL_S, now, math.inf)), RenewalSchedule()
    schedule.add(state_of(lease), now, continuous_time())

    renewals = [second for second in range(TTL_S) if schedule.due(now + second)[0]]

    assert len(renewals) == 2 and renewals[-1] < 0.75 * TTL_S


@pytest.mark.parametrize("is_released", [False, True])
def test_a_collected_lease_is_reported_once_unless_it_was_released(caplog, is_released):
    now = continuous_time()
    state = state_of(BaseLease(1, Terms(TTL_S, now, math.inf)))
    schedule = RenewalSchedule()
    schedule.add(state, now, now)
    if is_released:
        state.invalidate()

    leases, _request = schedule.due(now + TTL_S / 2)
    schedule.on_renewed([state], [True], now)

    assert not leases
    logger.flush(timeout=30)
    assert caplog.text.count("lease 1 was garbage-collected") == (0 if is_released else 1)


def test_a_lease_is_lost_after_a_suspend_as_long_as_its_ttl():
    lease = BaseLease(1, Terms.starting_now(TTL_S, None))
    read = time.clock_gettime

    def read_after_suspend(clock: int) -> float:
        return read(clock) + (TTL_S if clock == continuous_clock() else 0)

    assert not lease.is_lost
    with patch("time.clock_gettime", read_after_suspend):
        assert lease.is_lost
