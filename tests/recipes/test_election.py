"""Elections whose leaders are paused and killed."""

import asyncio
import signal

import pytest

from kvorum import LeaseExpired

FAULT_POINTS = range(1, 4)
"""The `lead` program makes three requests: campaign, proclaim and resign."""


@pytest.mark.exhaustive
@pytest.mark.parametrize("fault", [signal.SIGKILL, signal.SIGSTOP])
def test_another_candidate_takes_over_wherever_the_leader_fails(clerk, run, fault):
    programs = {
        name: run("lead", name, calls, fault)
        for calls in FAULT_POINTS
        if (name := f"{fault.name}{calls}")
    }
    for name, program in programs.items():
        program.wait()
        with clerk.election(name, "next", timeout=30) as election:
            program.resume()
            if name != "SIGSTOP1":  # this one is still waiting to lead
                program.join()
            assert election.leader() == b"next"
            election.proclaim("still")
            assert election.leader() == b"still"


async def test_observer_sees_each_leader_across_a_cluster_failover(cluster):
    async with cluster.async_clerk(timeout=30) as clerk:
        first, second = (clerk.election("observed", name) for name in ("first", "second"))
        assert await first.leader() is None
        observed = first.observe()
        await first.campaign()
        assert await anext(observed) == b"first"
        next_leader = asyncio.ensure_future(second.campaign())
        await first.proclaim("changed")
        assert await anext(observed) == b"changed"

        leader = cluster.leader()
        cluster.kill(leader)
        await first.resign()
        assert await anext(observed) == b"second"
        assert await next_leader > first.token
        cluster.start(leader)
        with pytest.raises(LeaseExpired):
            await first.proclaim("too late")
        assert await first.leader() == b"second"
