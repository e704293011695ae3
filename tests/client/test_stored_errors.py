"""An application that retries for as long as a failure lasts does not grow."""

import asyncio
import gc
import math
import weakref
from contextlib import suppress
from traceback import extract_tb
from typing import Any
from unittest.mock import Mock

import pytest

from kvorum import AsyncClerk, Clerk, NoSuchSpace, Unavailable, op
from kvorum.client.lease import LeaseKeeper, Terms
from kvorum.concurrency.errors import copy_error
from kvorum.platforms.clocks import continuous_time
from tests.support.waiting import DEADLINE_S, async_until, until


def is_collected(reference: weakref.ref[Any]) -> bool:
    gc.collect()
    return reference() is None


def traceback_length(attempt) -> int:
    with pytest.raises(NoSuchSpace) as caught:
        attempt()
    return len(caught.traceback)


def test_a_clerk_is_collected_after_its_watch_has_failed_to_start(cluster):
    clerk = Clerk(cluster.endpoints, timeout=DEADLINE_S)
    transport = weakref.ref(clerk._transport)
    with pytest.raises(NoSuchSpace):
        clerk.space("missing").watch()

    del clerk

    until(lambda: is_collected(transport))


def test_a_watch_that_fails_later_is_collected(clerk):
    watch = clerk.space("missing").watch(after=1)
    reference = weakref.ref(watch)
    with pytest.raises(NoSuchSpace):
        watch.poll(DEADLINE_S)

    del watch

    assert is_collected(reference)


async def test_an_async_watch_is_collected_after_on_error(cluster):
    async with AsyncClerk(cluster.endpoints, timeout=DEADLINE_S) as clerk:
        has_failed = asyncio.Event()
        watch = clerk.space("missing").watch().each(print, lambda _: has_failed.set())
        reference = weakref.ref(watch)

        del watch
        await asyncio.wait_for(has_failed.wait(), DEADLINE_S)

        await async_until(lambda: is_collected(reference))


def test_the_traceback_of_a_failed_watch_does_not_grow(clerk):
    with clerk.space("missing").watch(after=1) as watch:
        assert traceback_length(watch.poll) == traceback_length(watch.poll)


def test_the_traceback_of_a_pipelines_failed_call_does_not_grow(clerk):
    with suppress(NoSuchSpace), clerk.space("missing").pipeline() as pipeline:
        call = pipeline.submit(op.get("key"))

    assert traceback_length(call.result) == traceback_length(call.result)


def test_a_copied_error_shows_where_and_why_the_original_arose():
    def decode():
        raise ValueError("malformed") from KeyError("field")

    with pytest.raises(ValueError, match="malformed") as caught:
        decode()
    original = caught.value
    original.add_note("first")

    duplicate = copy_error(original)
    duplicate.add_note("second")

    assert extract_tb(duplicate.__traceback__)[-1].name == "decode"
    assert duplicate.__cause__ is original.__cause__
    assert (original.__notes__, duplicate.__notes__) == (["first"], ["first", "second"])


def test_repeating_a_failed_revocation_leaves_no_more_messages():
    transport = Mock(is_closed=False, call=Mock(side_effect=Unavailable("no node runs")))
    lease = LeaseKeeper(transport).hold(1, Terms(60, continuous_time(), math.inf))
    renewer: Any = lease._keeper

    def revoke():
        with pytest.raises(Unavailable):
            lease.revoke()

    revoke()
    until(lambda: not renewer._inbox and not renewer._running.locked())
    revoke()

    assert not renewer._inbox
    assert transport.call.call_count == 2
