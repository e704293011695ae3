"""Elections whose leaders are paused and killed."""

import asyncio
import signal

import pytest

from kvorum import Election, LeaseExpired

MOMENTS = range(1, 5)
"""A program that leads makes four calls: a lease, its place in the line, proclaim, resign."""


@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGSTOP])
def test_another_candidate_leads_whenever_the_leader_fails(clerk, run, number):
    """One that was only paused can proclaim nothing any more."""
    programs = {
        name: run("lead", name, calls, number)
        for calls in MOMENTS
        if (name := f"{number.name}{calls}")
    }
    for name, program in programs.items():
        program.wait()
        with Election(clerk, name, "next", timeout=30) as election:
            program.resume()
            if name != "SIGSTOP1":  # that one is a candidate yet
                program.end()
            assert election.leader() == b"next"
            election.proclaim("still")
            assert election.leader() == b"still"


def test_everybody_hears_of_each_leader(cluster):
    """Also while the cluster's leader is killed."""

    async def main() -> None:
        async with cluster.async_clerk(timeout=30) as clerk:
            first, second = (Election(clerk, "observed", name) for name in ("first", "second"))
            assert await first.leader() is None
            heard = first.observe()
            await first.campaign()
            assert await anext(heard) == b"first"
            next_leader = asyncio.ensure_future(second.campaign())
            await first.proclaim("changed")
            assert await anext(heard) == b"changed"

            leader = cluster.leader()
            cluster.kill(leader)
            await first.resign()
            assert await anext(heard) == b"second"
            assert await next_leader > first.token
            cluster.start(leader)
            with pytest.raises(LeaseExpired):
                await first.proclaim("too late")
            assert await first.leader() == b"second"

    asyncio.run(main())
