"""A closed-loop load generator that measures throughput and latency.

    python -m kvorum.bench.load --op put --clients 1000 --conns 100 --seconds 10

Each client has one operation in flight. Clients share connections. Each connection is an AsyncClerk
that is warmed up before the clock starts. With `--op watch`, all clients watch one prefix, and with
`--op prefixes` each watches its own. An operation is then one event delivered to one client, timed
from the start of the put. `--op txn` puts a key if it exists, in a transaction.

Without --endpoints, the script starts a three-node cluster. Ctrl-C ends the run early.

Each run has a prefix of its own under `_bench/`, and deletes it at the end. Runs with --keep share
`_bench/kept/` and leave it, so that one can read what another has written.
"""

import argparse
import asyncio
import gc
import json
import math
import multiprocessing
import os
import secrets
import signal
import sys
import time
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from itertools import cycle, islice
from multiprocessing.connection import Connection, wait
from multiprocessing.synchronize import Barrier
from random import Random
from struct import Struct
from threading import BrokenBarrierError
from typing import NamedTuple

from rich.progress import BarColumn, Progress, TextColumn, TimeRemainingColumn

from .. import AsyncClerk, Clerk, Cluster, KvorumError
from ..client import Consistency, op
from ..client.target import resolve_target
from ..platforms.descriptors import raise_descriptor_limit
from ..platforms.signals import raise_on_termination, stop_signals, termination_signals
from .support.measurements import LoadResult, Measurement, Recorder, merge, summarize

WATCH_OPS = ("watch", "prefixes")
OPS = ("put", "txn", "get", "append", "mixed", "keepalive", *WATCH_OPS)
CONSISTENCY_LEVELS = ("linearizable", "lease", "stale")
PROGRESS_S = 0.25
MINUTE_S = 60.0

LEASE_S = 3_600.0
"""The TTL of the lease that each connection holds for `--op keepalive`."""

KEPT_PREFIX = b"_bench/kept/"

WATCHED = b"watched/"
"""The prefix that clients watch, after that of the run."""

ROUND_PUTS_MAX, ROUND_EVENTS = 16, 10_000
"""Limits on each batch of puts in the watch benchmark.

A batch has up to ROUND_PUTS_MAX puts, and fewer if the watchers would otherwise receive more than
ROUND_EVENTS events in total.
"""

ROUND_PREFIXES = 100
"""With `--op prefixes`, each batch has one put for each of this many clients."""

STAMP = Struct(">Id")
"""The header of a watched value: the writer's PID and the time of the put."""

Call = Callable[[bytes], Awaitable[object]]
OnProgress = Callable[[int], object]
"""Called four times per second with the number of completed operations."""


class LoadPlan(NamedTuple):
    """The workload that one load generator process runs."""

    op: str
    clients: int
    conns: int
    total: int  # number of operations, or 0 to run for `seconds`
    seconds: float
    value: bytes
    keys: range
    consistency: Consistency
    timeout_s: float
    endpoints: list[str]
    round_puts: int = 0  # puts per watch round
    public_key: str | None = None  # set if the cluster requires encryption
    login: str | None = None  # path to a user's key file
    idle_watches: int = 0
    prefix: bytes = KEPT_PREFIX  # of all keys


def main() -> int:
    """Run the load and print its result; the exit code is 1 if no operation succeeded."""
    arguments = parse_arguments()
    raise_on_termination()
    raise_descriptor_limit()
    try:
        with _borrowed_cluster(arguments) if arguments.endpoints else Cluster(3) as cluster:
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


@contextmanager
def _borrowed_cluster(arguments: argparse.Namespace) -> Iterator[None]:
    """Remove the run's keys from someone else's cluster, however the run ends."""
    try:
        yield
    finally:
        for worker in multiprocessing.active_children():  # it would write the keys again
            worker.kill()
        if not arguments.keep:
            _remove_keys(arguments)


def _remove_keys(arguments: argparse.Namespace) -> None:
    target = resolve_target(arguments.endpoints, arguments.login, arguments.public_key)
    try:
        with Clerk(target, timeout=arguments.timeout) as clerk:
            clerk.delete_prefix(arguments.prefix)
    except KvorumError, KeyboardInterrupt:
        command = f"clerk del --prefix {arguments.prefix.decode()}"
        print(f"kvorum.bench.load: keys may be left: run `{command}`", file=sys.stderr)


def parse_arguments() -> argparse.Namespace:
    """Parse the command line, and fill in the defaults that depend on other options."""
    parser = argparse.ArgumentParser(prog="python -m kvorum.bench.load", description=__doc__)
    help_text = "`mixed` alternates puts and gets; `watch` and `prefixes` require --seconds"
    parser.add_argument("--op", choices=OPS, default="put", help=help_text)
    parser.add_argument("--clients", type=int, default=64, help="concurrent operations")
    parser.add_argument("--conns", type=int, default=0, help="default: one per client, up to 100")
    parser.add_argument(
        "--processes", type=int, default=1, help="processes to spread the clients over"
    )
    length = parser.add_mutually_exclusive_group()
    length.add_argument("--total", type=int, default=0, help="number of operations")
    length.add_argument("--seconds", type=float, default=0.0, help="default: 10")
    help_text = "watches to keep open on distinct prefixes that are never written"
    parser.add_argument("--idle-watches", type=int, default=0, help=help_text)
    parser.add_argument("--value-bytes", type=int, default=256)
    parser.add_argument("--keys", type=int, default=100_000, help="number of distinct keys")
    parser.add_argument("--consistency", choices=CONSISTENCY_LEVELS, default=CONSISTENCY_LEVELS[0])
    parser.add_argument("--timeout", type=float, default=30.0, help="seconds per operation")
    parser.add_argument("--endpoints", type=lambda text: text.split(","), metavar="HOST:PORT,...")
    help_text = "the cluster's public key; enables encryption"
    parser.add_argument("--public-key", metavar="HEX", help=help_text)
    parser.add_argument("--login", metavar="FILE", help="a user's key file")
    parser.add_argument("--keep", action="store_true", help="leave the keys for a later run")
    parser.add_argument("--json", action="store_true", help="print the result as JSON")
    parser.add_argument(
        "--announce", action="store_true", help="print a line when the clock starts"
    )
    arguments = parser.parse_args()
    own_prefix = f"_bench/{secrets.token_hex(4)}/".encode()
    arguments.prefix = KEPT_PREFIX if arguments.keep else own_prefix
    arguments.conns = arguments.conns or min(arguments.clients, 100)
    arguments.seconds = arguments.seconds or (0.0 if arguments.total else 10.0)
    if not 1 <= arguments.processes <= arguments.conns <= arguments.clients:
        parser.error("expected 1 <= processes <= conns <= clients")
    if arguments.op in WATCH_OPS and arguments.total:
        parser.error(f"--op {arguments.op} does not support --total; use --seconds")
    return arguments


def _run(arguments: argparse.Namespace) -> LoadResult:
    plans = [plan_for(arguments, index) for index in range(arguments.processes)]
    columns = (BarColumn(), TextColumn("{task.fields[ops]:,} done"), TimeRemainingColumn())
    with Progress(*columns, auto_refresh=False, disable=not sys.stderr.isatty()) as progress:
        goal = arguments.total or arguments.seconds
        task = progress.add_task("", total=goal, ops=0)
        started = time.monotonic()

        def on_progress(ops: int) -> None:
            done = ops if arguments.total else time.monotonic() - started
            progress.update(task, completed=min(done, goal), ops=ops, refresh=True)

        def on_start() -> None:
            if arguments.announce:
                print("started", flush=True)

        if len(plans) == 1:
            measurement = run_load(plans[0], on_progress, on_start)
        else:
            measurement = _run_processes(plans, on_progress, on_start)
    names = ("op", "conns", "clients", "processes", "value_bytes", "keys", "consistency")
    return {name: getattr(arguments, name) for name in names} | summarize(measurement)


def plan_for(arguments: argparse.Namespace, index: int) -> LoadPlan:
    """Return the share of the clients, connections and keys for load generator process `index`."""

    def share(total: int) -> int:
        return len(range(index, total, arguments.processes))

    shared_puts = max(1, min(ROUND_PUTS_MAX, ROUND_EVENTS // arguments.clients))
    return LoadPlan(
        op=arguments.op,
        clients=share(arguments.clients),
        conns=share(arguments.conns),
        total=share(arguments.total),
        seconds=arguments.seconds,
        value=b"v" * arguments.value_bytes,
        keys=range(index, arguments.keys, arguments.processes),
        consistency=arguments.consistency,
        timeout_s=arguments.timeout,
        endpoints=arguments.endpoints,
        public_key=arguments.public_key,
        login=arguments.login,
        prefix=arguments.prefix,
        idle_watches=share(arguments.idle_watches),
        round_puts=share(ROUND_PREFIXES if arguments.op == "prefixes" else shared_puts),
    )


def _run_processes(
    plans: list[LoadPlan], on_progress: OnProgress, on_start: Callable[[], object]
) -> Measurement:
    """Run each load generator in its own process. All processes start at the same moment."""
    spawning = multiprocessing.get_context("spawn")
    barrier = spawning.Barrier(len(plans) + 1)
    done: dict[Connection, int] = {}
    results: list[Measurement] = []
    workers = []
    for plan in plans:
        receiver, sender = spawning.Pipe(duplex=False)
        workers.append(
            spawning.Process(target=_run_worker, args=(plan, sender, barrier), daemon=True)
        )
        workers[-1].start()
        sender.close()
        done[receiver] = 0
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # the workers receive it too, and stop
    try:
        barrier.wait()
    except BrokenBarrierError:
        for worker in workers:
            worker.join()  # the one that failed prints the reason
        sys.exit("kvorum.bench.load: a worker process failed")

    def stop_workers(*_: object) -> None:
        for worker in workers:
            worker.terminate()  # it ends its run, and sends the result

    for number in termination_signals():
        signal.signal(number, stop_workers)
    on_start()
    waiting = set(done)
    while waiting:
        for ready in wait(list(waiting)):
            assert isinstance(ready, Connection)
            message = ready.recv()  # raises EOFError if the worker failed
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
        barrier.abort()  # otherwise the others would wait forever
        raise


def run_load(
    plan: LoadPlan, on_progress: OnProgress, on_start: Callable[[], object]
) -> Measurement:
    """Run a benchmark workload in this process. `on_start` is called when measuring begins."""
    return asyncio.run(_load(plan, on_progress, on_start))


async def _load(
    plan: LoadPlan, on_progress: OnProgress, on_start: Callable[[], object]
) -> Measurement:
    keys = shuffled_keys(plan)
    cluster = resolve_target(plan.endpoints, plan.login, plan.public_key)
    clerks = [AsyncClerk(cluster, timeout=plan.timeout_s) for _ in range(plan.conns)]
    calls = [_operation(plan, clerk) for clerk in clerks]
    recorder = Recorder()
    watches = WatchRounds(plan, clerks, recorder)
    try:
        # Warm up each connection twice, because `mixed` alternates between two operations.
        await asyncio.gather(*(call(keys[0]) for call in calls for _ in range(2)))
        if plan.op in WATCH_OPS:
            await watches.warm_up()
        watch_idly = partial(_watch_idly, plan.prefix)
        await asyncio.gather(*map(watch_idly, cycle(clerks), range(plan.idle_watches)))
    except KvorumError as error:
        sys.exit(f"kvorum.bench.load: {', '.join(plan.endpoints)}: {error}")
    work = watches.run() if plan.op in WATCH_OPS else run_clients(plan, calls, keys, recorder)
    measurement = await measure(plan, recorder, work, on_progress, on_start)
    for clerk in clerks:
        clerk.close()
    return measurement


def shuffled_keys(plan: LoadPlan) -> list[bytes]:
    """Return every key once, in the same order in each run."""
    keys = [b"%s%09d" % (plan.prefix, number) for number in plan.keys]
    Random(0).shuffle(keys)
    return keys


async def run_clients(
    plan: LoadPlan, calls: Sequence[Call], keys: list[bytes], recorder: Recorder
) -> None:
    """Run the plan's clients to the end. `calls` has the operation of each connection."""
    remaining = _until_deadline(recorder, islice(cycle(keys), plan.total or None))
    clients = islice(cycle(calls), plan.clients)
    await asyncio.gather(*(_client(call, remaining, recorder) for call in clients))


async def measure(
    plan: LoadPlan,
    recorder: Recorder,
    work: Awaitable[None],
    on_progress: OnProgress = lambda _: None,
    on_start: Callable[[], object] = lambda: None,
) -> Measurement:
    """Start the clock, await `work`, and return what it has recorded."""
    gc.collect()
    gc.freeze()  # keeps the garbage collector from scanning the keys
    for number in stop_signals():
        asyncio.get_running_loop().add_signal_handler(number, recorder.end)
    on_start()
    recorder.start(time.perf_counter(), plan.seconds or math.inf)
    cpu_before = time.process_time()
    progress = asyncio.create_task(_report_progress(recorder, on_progress))
    await work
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


def _operation(plan: LoadPlan, clerk: AsyncClerk) -> Call:
    calls: dict[str, Call] = {
        "put": partial(clerk.put, value=plan.value),
        "txn": lambda key: clerk.txn([op.mod_revision(key) > 0], [op.put(key, plan.value)]),
        "get": partial(clerk.get, consistency=plan.consistency),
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
        assert is_alive, "the lease expired during the run"

    return renew


class WatchRounds:
    """Benchmarks watches: writes keys, waits until all watchers have seen them, and repeats."""

    def __init__(self, plan: LoadPlan, clerks: Sequence[AsyncClerk], recorder: Recorder) -> None:
        self._plan = plan
        self._clerks = clerks
        self._recorder = recorder
        self._is_shared = plan.op == "watch"  # all clients watch the same prefix
        self._puts = 0
        self._missing = 0  # events not yet delivered to this process's clients
        self._all_delivered = asyncio.Event()
        self._clients: list[asyncio.Task[None]] = []

    async def warm_up(self) -> None:
        """Start the watches, and deliver one set of writes to them before measuring begins."""
        after = await self._clerks[0].put(self._plan.prefix + b"watch", b"")
        for number in range(self._plan.clients):
            clerk = self._clerks[number % self._plan.conns]
            self._clients.append(asyncio.create_task(self._listen(clerk, number, after)))
        await self._round(1 if self._is_shared else self._plan.clients)

    async def run(self) -> None:
        """Run the watch benchmark until the deadline."""
        while (remaining_s := self._recorder.deadline - time.perf_counter()) > 0:
            if self._plan.round_puts:
                await self._round(self._plan.round_puts)
            else:
                await asyncio.sleep(remaining_s)  # this process only receives watch events
        for client in self._clients:
            client.cancel()

    async def _round(self, puts: int) -> None:
        self._missing = puts * (self._plan.clients if self._is_shared else 1)
        self._all_delivered.clear()
        await asyncio.gather(*map(self._put, range(puts)))
        await self._all_delivered.wait()

    async def _put(self, number: int) -> None:
        clerk = self._clerks[number % self._plan.conns]
        stamp = STAMP.pack(os.getpid(), time.perf_counter())
        self._puts += 1
        key = b"%s%d/%d" % (self._prefix(self._puts % self._plan.clients), os.getpid(), number)
        await clerk.put(key, stamp + self._plan.value)

    def _prefix(self, client: int) -> bytes:
        shared = self._plan.prefix + WATCHED
        return shared if self._is_shared else b"%s%d/%d/" % (shared, os.getpid(), client)

    async def _listen(self, clerk: AsyncClerk, client: int, after: int) -> None:
        own_pid = os.getpid()
        async for event in clerk.watch(self._prefix(client), after=after):
            assert event.value, "unexpected delete event"
            process, started = STAMP.unpack_from(event.value)
            if started >= self._recorder.started > 0:  # skip the warm-up round
                _record_success(self._recorder, started)
            if process == own_pid:
                self._missing -= 1
                if not self._missing:
                    self._all_delivered.set()


def _record_success(recorder: Recorder, started: float) -> None:
    """Record a successful operation that has just completed."""
    now = time.perf_counter()
    recorder.minute[int((now - started) * 1e6)] += 1
    if now - recorder.ended > recorder.longest_pause_s:
        recorder.longest_pause_s = now - recorder.ended
    recorder.ended = now


async def _client(call: Call, keys: Iterator[bytes], recorder: Recorder) -> None:
    """Simulate one client: run `call` on each key in turn, and record its latency or failure.

    All clients in the process take their keys from the same iterator.
    """
    clock = time.perf_counter
    for key in keys:
        started = clock()
        try:
            await call(key)
        except KvorumError:
            recorder.failed += 1
            continue
        _record_success(recorder, started)


def _until_deadline(recorder: Recorder, keys: Iterator[bytes]) -> Iterator[bytes]:
    clock = time.perf_counter
    for key in keys:
        if clock() >= recorder.deadline:
            return
        yield key


async def _report_progress(recorder: Recorder, on_progress: OnProgress) -> None:
    while True:
        await asyncio.sleep(PROGRESS_S)
        if time.perf_counter() - recorder.started >= MINUTE_S * (len(recorder.minutes) + 1):
            recorder.end_minute()
        on_progress(recorder.ops)


def _formatted(value: object) -> str:
    return f"{value:,.2f}" if isinstance(value, float) else str(value)


if __name__ == "__main__":
    sys.exit(main())
