"""Runs one process's clients, and measures them."""

import asyncio
import gc
import math
import os
import time
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import AsyncExitStack, suppress
from functools import partial
from itertools import cycle, islice

from ..client import (
    AsyncClerk,
    DiskFull,
    ErrorCode,
    KvorumError,
    NoSuchSpace,
    PermissionDenied,
    Target,
    op,
)
from .measurements import Measurement, Recorder
from .plan import WATCH_OPS, Hooks, Plan
from .tasks import all_of
from .watches import WatchRounds

PROGRESS_S = 0.25
MINUTE_S = 60.0

LEASE_S = 3_600.0
"""The TTL of the lease that each connection holds for `--op keepalive`."""

LASTING_ERRORS = PermissionDenied, DiskFull, NoSuchSpace
"""These end a run, because the following operations would fail too. Others count as failures.

So does `DiskFull` with the code `SHARE_EXCEEDED`, which only throttles the user for a moment.
"""

Call = Callable[[bytes], Awaitable[object]]


def run_plan(plan: Plan, target: Target, hooks: Hooks) -> Measurement:
    """Run a plan in this process.

    Raises:
        KvorumError: The warm-up failed, or an operation failed with one of the `LASTING_ERRORS`.
    """
    return asyncio.run(_run_plan(plan, target, hooks))


async def _run_plan(plan: Plan, target: Target, hooks: Hooks) -> Measurement:
    keys = plan.shuffled_keys()
    recorder = Recorder()
    async with AsyncExitStack() as stack:
        clerks = [
            await stack.enter_async_context(AsyncClerk(target, timeout=plan.timeout_s))
            for _ in range(plan.conns)
        ]
        calls = [await _operation(plan, clerk, stack) for clerk in clerks]
        # Warm up each connection twice, because `mixed` alternates between two operations.
        await all_of(call(keys[0]) for call in calls for _ in range(2))
        watches = WatchRounds(plan, clerks, recorder)
        if plan.op in WATCH_OPS:
            await watches.warm_up()
        watch_idly = partial(_watch_idly, plan.prefix)
        await all_of(map(watch_idly, cycle(clerks), range(plan.idle_watches)))
        work = watches.run() if plan.op in WATCH_OPS else run_clients(plan, calls, keys, recorder)
        return await measure(plan, recorder, work, hooks)


async def run_clients(
    plan: Plan, calls: Sequence[Call], keys: list[bytes], recorder: Recorder
) -> None:
    """Run the plan's clients to the end. `calls` has the operation of each connection."""
    remaining = _until_deadline(recorder, islice(cycle(keys), plan.total or None))
    clients = islice(cycle(calls), plan.clients)
    await all_of(_client(call, remaining, recorder) for call in clients)


async def measure(
    plan: Plan, recorder: Recorder, work: Awaitable[None], hooks: Hooks
) -> Measurement:
    """Start the clock, await `work`, and return what it has recorded."""
    gc.collect()
    gc.freeze()  # keeps the garbage collector from scanning the keys
    hooks.on_start()
    recorder.start(time.perf_counter(), plan.seconds or math.inf)
    cpu_before = time.process_time()
    progress = asyncio.create_task(_report_progress(recorder, hooks))
    try:
        await work
    finally:
        progress.cancel()
    recorder.finish(time.perf_counter())
    cpu_s = time.process_time() - cpu_before
    minutes = [*recorder.minutes, recorder.minute]
    return Measurement(
        recorder.started, recorder.ended, recorder.longest_pause_s, recorder.failed, minutes, cpu_s
    )


async def _watch_idly(prefix: bytes, clerk: AsyncClerk, number: int) -> None:
    """Open a watch that lasts as long as the clerk, and wait until the server has it."""
    watch = clerk.watch(b"%sidle/%d/%d/" % (prefix, os.getpid(), number), after=clerk.revision - 1)
    watch.request_progress(clerk.revision)
    await anext(watch)
    watch.each(lambda _: None)


async def _operation(plan: Plan, clerk: AsyncClerk, stack: AsyncExitStack) -> Call:
    calls: dict[str, Call] = {
        "put": partial(clerk.put, value=plan.value),
        "txn": lambda key: clerk.txn([op.mod_revision(key) > 0], [op.put(key, plan.value)]),
        "get": partial(clerk.get, consistency=plan.consistency),
        "append": partial(clerk.append, value=plan.value),
    }
    if plan.op == "keepalive":
        return await _renewals(clerk, stack)
    # `mixed` alternates, and so does the warm-up of a load of watches.
    alternating = cycle((calls["put"], calls["get"]))
    return calls.get(plan.op) or (lambda key: next(alternating)(key))


async def _renewals(clerk: AsyncClerk, stack: AsyncExitStack) -> Call:
    """Grant a lease until `stack` is closed, and return the operation that renews it."""
    lease = await clerk.call(op.grant(LEASE_S))

    async def renew(_: bytes) -> None:
        (is_alive,) = await clerk.keep_alive(lease)
        if not is_alive:
            raise KvorumError(f"lease {lease} has expired or was revoked")

    async def revoke() -> None:
        with suppress(KvorumError):  # it has no keys, and expires by itself
            await clerk.call(op.revoke(lease, timeout=1))

    stack.push_async_callback(revoke)
    return renew


async def _client(call: Call, keys: Iterator[bytes], recorder: Recorder) -> None:
    """Simulate one client: run `call` on each key in turn, and record its latency or failure.

    All clients in the process take their keys from the same iterator.
    """
    clock = time.perf_counter
    for key in keys:
        started = clock()
        try:
            await call(key)
        except KvorumError as error:
            if isinstance(error, LASTING_ERRORS) and error.code is not ErrorCode.SHARE_EXCEEDED:
                recorder.end()
                raise
            recorder.failed += 1
            continue
        recorder.on_success(started)


def _until_deadline(recorder: Recorder, keys: Iterator[bytes]) -> Iterator[bytes]:
    clock = time.perf_counter
    for key in keys:
        if clock() >= recorder.deadline:
            return
        yield key


async def _report_progress(recorder: Recorder, hooks: Hooks) -> None:
    try:
        while not hooks.should_stop():
            await asyncio.sleep(PROGRESS_S)
            if time.perf_counter() - recorder.started >= MINUTE_S * (len(recorder.minutes) + 1):
                recorder.end_minute()
            hooks.on_progress(recorder.ops)
    finally:  # also if the terminal or the parent process is gone
        recorder.end()
