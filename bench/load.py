"""Runs closed-loop clients and measures throughput and latency.

    python -m kvorum.bench.load --op put --clients 1000 --conns 100 --seconds 10

Each client has one operation outstanding; clients share connections, and each connection is an
AsyncClerk that was used once before the clock starts. Ctrl-C ends the run early.
With `--op watch` all clients watch one prefix, and an operation is one event that one of them hears
of: its latency begins with the put.
Without --endpoints a cluster of three nodes is started.
"""

import argparse
import asyncio
import gc
import json
import math
import multiprocessing
import os
import signal
import sys
import time
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import nullcontext
from functools import partial
from itertools import cycle, islice
from multiprocessing.connection import Connection, wait
from multiprocessing.synchronize import Barrier
from random import Random
from struct import Struct
from threading import BrokenBarrierError
from typing import NamedTuple

from rich.progress import BarColumn, Progress, TextColumn, TimeRemainingColumn

from .. import AsyncClerk, Cluster, KvorumError
from ..client import op
from ..client.target import resolve_target
from .tally import LoadResult, Measurement, Tally, merge, result_of

OPS = ("put", "get", "append", "mixed", "keepalive", "watch")
LEVELS = ("linearizable", "lease", "stale")
PROGRESS_S = 0.25
MINUTE_S = 60.0

LEASE_S = 3_600.0
"""Each connection has a lease, which its clients keep alive."""

WATCHED = b"watched/"
"""The prefix that clients watch."""

ROUND_PUTS_MAX, ROUND_EVENTS = 16, 10_000
"""The puts of a round, fewer if they cause more events; a round ends when all clients have them."""

STAMP = Struct(">Id")
"""At the start of a watched value: the process that has put it, and when."""

Call = Callable[[bytes], Awaitable[object]]
OnProgress = Callable[[int], object]
"""Is called four times a second with the number of operations that are done."""


class LoadPlan(NamedTuple):
    """The load of one process."""

    op: str
    clients: int
    conns: int
    total: int  # operations; 0: as many as possible in `seconds`
    seconds: float
    value: bytes
    keys: range
    read_level: str
    timeout_s: float
    endpoints: list[str]
    round_puts: int = 0  # of watched keys
    public_key: str | None = None  # of a cluster that encrypts
    login: str | None = None  # the file of a user's key


def main() -> int:
    """Run the load and print its result; the exit code is 1 if no operation succeeded."""
    arguments = _arguments()
    try:
        with nullcontext() if arguments.endpoints else Cluster(3) as cluster:
            if cluster:
                arguments.endpoints = cluster.endpoints
            result = _run(arguments)
    except KeyboardInterrupt:  # before the clock started
        return 130
    if arguments.json:
        print(json.dumps(result))
    else:
        print(", ".join(f"{name} {_formatted(value)}" for name, value in result.items()))
    return 0 if result["ops"] else 1


def _arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m kvorum.bench.load", description=__doc__)
    about = "mixed: puts and gets in turn; watch: needs --seconds"
    parser.add_argument("--op", choices=OPS, default="put", help=about)
    parser.add_argument("--clients", type=int, default=64, help="operations outstanding")
    parser.add_argument("--conns", type=int, default=0, help="default: as clients, at most 100")
    parser.add_argument("--processes", type=int, default=1, help="that share the clients and conns")
    length = parser.add_mutually_exclusive_group()
    length.add_argument("--total", type=int, default=0, help="operations")
    length.add_argument("--seconds", type=float, default=0.0, help="default: 10")
    parser.add_argument("--value-bytes", type=int, default=256)
    parser.add_argument(
        "--keys", type=int, default=100_000, help="all are used before one is repeated"
    )
    parser.add_argument("--read-level", choices=LEVELS, default=LEVELS[0])
    parser.add_argument("--timeout", type=float, default=30.0, help="seconds, for one operation")
    parser.add_argument("--endpoints", type=lambda text: text.split(","), metavar="HOST:PORT,...")
    about = "of the cluster: all connections are encrypted"
    parser.add_argument("--public-key", metavar="HEX", help=about)
    parser.add_argument("--login", metavar="FILE", help="the key of a user")
    parser.add_argument("--json", action="store_true", help="print the result as JSON")
    parser.add_argument(
        "--announce", action="store_true", help="print a line when the clock starts"
    )
    arguments = parser.parse_args()
    arguments.conns = arguments.conns or min(arguments.clients, 100)
    arguments.seconds = arguments.seconds or (0.0 if arguments.total else 10.0)
    if not 1 <= arguments.processes <= arguments.conns <= arguments.clients:
        parser.error("needed: 1 <= processes <= conns <= clients")
    if arguments.op == "watch" and arguments.total:
        parser.error("--op watch runs for a time: use --seconds")
    return arguments


def _run(arguments: argparse.Namespace) -> LoadResult:
    plans = [_plan(arguments, place) for place in range(arguments.processes)]
    columns = (BarColumn(), TextColumn("{task.fields[ops]:,} done"), TimeRemainingColumn())
    with Progress(*columns, auto_refresh=False, disable=not sys.stderr.isatty()) as progress:
        goal = arguments.total or arguments.seconds
        task = progress.add_task("", total=goal, ops=0)
        began = time.monotonic()

        def on_progress(ops: int) -> None:
            done = ops if arguments.total else time.monotonic() - began
            progress.update(task, completed=min(done, goal), ops=ops, refresh=True)

        def on_start() -> None:
            if arguments.announce:
                print("started", flush=True)

        if len(plans) == 1:
            measured = run_load(plans[0], on_progress, on_start)
        else:
            measured = _run_processes(plans, on_progress, on_start)
    names = ("op", "conns", "clients", "processes", "value_bytes", "keys", "read_level")
    return {name: getattr(arguments, name) for name in names} | result_of(measured)


def _plan(arguments: argparse.Namespace, place: int) -> LoadPlan:
    """The part of one process; no two processes use the same key."""

    def share(whole: int) -> int:
        return len(range(place, whole, arguments.processes))

    return LoadPlan(
        op=arguments.op,
        clients=share(arguments.clients),
        conns=share(arguments.conns),
        total=share(arguments.total),
        seconds=arguments.seconds,
        value=b"v" * arguments.value_bytes,
        keys=range(place, arguments.keys, arguments.processes),
        read_level=arguments.read_level,
        timeout_s=arguments.timeout,
        endpoints=arguments.endpoints,
        public_key=arguments.public_key,
        login=arguments.login,
        round_puts=share(max(1, min(ROUND_PUTS_MAX, ROUND_EVENTS // arguments.clients))),
    )


def _run_processes(
    plans: list[LoadPlan], on_progress: OnProgress, on_start: Callable[[], object]
) -> Measurement:
    """One process for each plan; their clocks start together."""
    spawning = multiprocessing.get_context("spawn")
    barrier = spawning.Barrier(len(plans) + 1)
    done: dict[Connection, int] = {}
    results: list[Measurement] = []
    workers = []
    for plan in plans:
        ours, theirs = spawning.Pipe(duplex=False)
        workers.append(
            spawning.Process(target=_run_worker, args=(plan, theirs, barrier), daemon=True)
        )
        workers[-1].start()
        theirs.close()
        done[ours] = 0
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # the processes receive it too, and end
    try:
        barrier.wait()
    except BrokenBarrierError:
        for worker in workers:
            worker.join()  # the one that failed prints the reason
        sys.exit("kvorum.bench.load: one of its processes failed")
    on_start()
    waiting = set(done)
    while waiting:
        for ready in wait(list(waiting)):
            assert isinstance(ready, Connection)
            message = ready.recv()  # EOFError: it failed, and printed the reason
            if isinstance(message, Measurement):
                results.append(message)
                waiting.remove(ready)
            else:
                done[ready] = message
        on_progress(sum(done.values()))
    return merge(results)


def _run_worker(plan: LoadPlan, parent: Connection, barrier: Barrier) -> None:
    try:
        parent.send(run_load(plan, parent.send, barrier.wait))
    except BrokenBarrierError:
        return  # another process failed
    except BaseException:
        barrier.abort()  # otherwise the others would wait for ever
        raise


def run_load(
    plan: LoadPlan, on_progress: OnProgress, on_start: Callable[[], object]
) -> Measurement:
    """Run a load in this process; `on_start` is called when the clock starts."""
    return asyncio.run(_load(plan, on_progress, on_start))


async def _load(
    plan: LoadPlan, on_progress: OnProgress, on_start: Callable[[], object]
) -> Measurement:
    keys = [b"key/%09d" % number for number in plan.keys]
    Random(0).shuffle(keys)
    cluster = resolve_target(plan.endpoints, plan.login, plan.public_key)
    clerks = [AsyncClerk(cluster, timeout=plan.timeout_s) for _ in range(plan.conns)]
    calls = [_operation(plan, clerk) for clerk in clerks]
    tally = Tally()
    watches = WatchRounds(plan, clerks, tally)
    try:
        await asyncio.gather(
            *(call(keys[0]) for call in calls for _ in range(2))
        )  # 2: mixed has two operations
        if plan.op == "watch":
            await watches.begin()
    except KvorumError as error:
        sys.exit(f"kvorum.bench.load: {', '.join(plan.endpoints)}: {error}")
    gc.collect()
    gc.freeze()  # collections need not visit the keys
    asyncio.get_running_loop().add_signal_handler(signal.SIGINT, tally.end)
    on_start()
    tally.start(time.perf_counter(), plan.seconds or math.inf)
    cpu_before = time.process_time()
    remaining = _until_deadline(tally, islice(cycle(keys), plan.total or None))
    progress = asyncio.create_task(_report_progress(tally, on_progress))
    if plan.op == "watch":
        await watches.run()
    else:
        await asyncio.gather(
            *(_client(calls[at % plan.conns], remaining, tally) for at in range(plan.clients))
        )
    progress.cancel()
    tally.finish(time.perf_counter())
    cpu_s = time.process_time() - cpu_before
    for clerk in clerks:
        clerk.close()
    minutes = [*tally.minutes, tally.minute]
    return Measurement(
        tally.began, tally.ended, tally.longest_pause_s, tally.failed, minutes, cpu_s
    )


def _operation(plan: LoadPlan, clerk: AsyncClerk) -> Call:
    calls: dict[str, Call] = {
        "put": partial(clerk.put, value=plan.value),
        "get": partial(clerk.get, level=plan.read_level),
        "append": partial(clerk.append, value=plan.value),
    }
    if plan.op == "keepalive":
        return _renewals(clerk)
    alternating = cycle((calls["put"], calls["get"]))
    return calls.get(plan.op) or (lambda key: next(alternating)(key))


def _renewals(clerk: AsyncClerk) -> Call:
    granted = clerk.submit(op.grant(LEASE_S))

    async def renew(_: bytes) -> None:
        (is_alive,) = await clerk.keep_alive(await granted)
        assert is_alive, "the lease has an hour"

    return renew


class WatchRounds:
    """Puts under one prefix; the next ones come when every client has heard of all."""

    def __init__(self, plan: LoadPlan, clerks: Sequence[AsyncClerk], tally: Tally) -> None:
        self._plan = plan
        self._clerks = clerks
        self._tally = tally
        self._missing = 0  # events that clients of this process have to hear
        self._all_heard = asyncio.Event()
        self._clients: list[asyncio.Task[None]] = []

    async def begin(self) -> None:
        """Return when all clients have heard of a first round."""
        after = await self._clerks[0].put("watch", b"")
        for number in range(self._plan.clients):
            clerk = self._clerks[number % self._plan.conns]
            self._clients.append(asyncio.create_task(self._listen(clerk, after)))
        await self._round(1)

    async def run(self) -> None:
        """Until the time is over; a process without puts of its own only listens."""
        while (left_s := self._tally.deadline - time.perf_counter()) > 0:
            if self._plan.round_puts:
                await self._round(self._plan.round_puts)
            else:
                await asyncio.sleep(left_s)
        for client in self._clients:
            client.cancel()

    async def _round(self, puts: int) -> None:
        self._missing = puts * self._plan.clients
        self._all_heard.clear()
        await asyncio.gather(*map(self._put, range(puts)))
        await self._all_heard.wait()

    async def _put(self, number: int) -> None:
        clerk = self._clerks[number % self._plan.conns]
        stamp = STAMP.pack(os.getpid(), time.perf_counter())
        await clerk.put(b"%s%d/%d" % (WATCHED, os.getpid(), number), stamp + self._plan.value)

    async def _listen(self, clerk: AsyncClerk, after: int) -> None:
        own = os.getpid()
        async for event in clerk.watch(WATCHED, after=after):
            assert event.value, "nobody deletes"
            process, began = STAMP.unpack_from(event.value)
            if began >= self._tally.began > 0:  # else the event belongs to the first round
                _count(self._tally, began)
            if process == own:
                self._missing -= 1
                if not self._missing:
                    self._all_heard.set()


def _count(tally: Tally, began: float) -> None:
    """Count a successful operation that ends now."""
    now = time.perf_counter()
    tally.minute[int((now - began) * 1e6)] += 1
    if now - tally.ended > tally.longest_pause_s:
        tally.longest_pause_s = now - tally.ended
    tally.ended = now


async def _client(call: Call, keys: Iterator[bytes], tally: Tally) -> None:
    """One operation after the other until the shared keys end."""
    clock = time.perf_counter
    for key in keys:
        began = clock()
        try:
            await call(key)
        except KvorumError:
            tally.failed += 1
            continue
        _count(tally, began)


def _until_deadline(tally: Tally, keys: Iterator[bytes]) -> Iterator[bytes]:
    clock = time.perf_counter
    for key in keys:
        if clock() >= tally.deadline:
            return
        yield key


async def _report_progress(tally: Tally, on_progress: OnProgress) -> None:
    while True:
        await asyncio.sleep(PROGRESS_S)
        if time.perf_counter() - tally.began >= MINUTE_S * (len(tally.minutes) + 1):
            tally.end_minute()
        on_progress(tally.ops)


def _formatted(value: object) -> str:
    return f"{value:,.2f}" if isinstance(value, float) else str(value)


if __name__ == "__main__":
    sys.exit(main())
