"""Times real nodes, each limited to the same fraction of a core, so that nine fit on two cores."""

import asyncio
import json
import os
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from contextlib import AsyncExitStack, ExitStack, contextmanager
from functools import partial
from multiprocessing import get_context
from pathlib import Path
from typing import NamedTuple

from ... import AsyncClerk, Clerk
from ...client import op
from ...cluster.launch.bootstrap import bootstrap_new_nodes
from ...cluster.local.handle import Selector, environment_without_settings
from ...cluster.testing import reserve_ports
from ...config import TESTING
from ...host.resources import tune_garbage_collector
from ...kv.clerk.op.admin import list_regions
from ...net.keys import make_key
from ...platforms import raise_descriptor_limit
from ..systems.base import SystemFailed, cpu_seconds
from . import clock
from .loads import (
    CLIENTS,
    HISTORY_MS,
    KEYS,
    LOADS,
    POLL_S,
    REST_S,
    SPACE,
    STEADY_S,
    VALUE,
    Layout,
    Load,
    Operation,
    initial_keys,
)
from .results import Timing

CGROUPS = Path("/sys/fs/cgroup")
QUOTA_US = 1_000  # the least that Linux accepts
TIMEOUT_S = 180.0
WARM_UP_SHARE = 0.2


class Pace(NamedTuple):
    """How fast the nodes run, and for how long."""

    slowdown: int  # a node gets this fraction of a core; 1 means no limit
    seconds: float  # of real time, for each load

    @property
    def window_s(self) -> float:
        """The length of a measurement on the slowed clocks."""
        return self.seconds / self.slowdown


@contextmanager
def _cpu_group(name: str, slowdown: int) -> Iterator[Path]:
    """Create a cgroup that allows a fraction of a core, or raise `OSError`."""
    is_version_2 = (CGROUPS / "cgroup.controllers").exists()
    group = (CGROUPS if is_version_2 else CGROUPS / "cpu") / f"kvorum-{os.getpid()}-{name}"
    group.mkdir()
    try:
        if is_version_2:
            (group / "cpu.max").write_text(f"{QUOTA_US} {QUOTA_US * slowdown}")
        else:
            (group / "cpu.cfs_period_us").write_text(str(QUOTA_US * slowdown))
            (group / "cpu.cfs_quota_us").write_text(str(QUOTA_US))
        yield group
    finally:
        group.rmdir()


def can_limit_cpu(slowdown: int) -> bool:
    """Return whether this process may create cgroups, which usually takes root."""
    try:
        with _cpu_group("probe", slowdown):
            return True
    except OSError:
        return False


class Nodes:
    """A cluster's processes, which run until `stack` is closed."""

    def __init__(self, stack: ExitStack, count: int, pace: Pace) -> None:
        self._slowdown = pace.slowdown
        self._groups: list[Path] = []
        self._processes: list[subprocess.Popen[bytes]] = []
        data = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="bench-scale-out-")))
        make_key(data)
        # Each measurement includes one flush of every region.
        storage = {"history_ms": HISTORY_MS, "flush_ms": max(100, round(1_000 * pace.window_s))}
        file = data / "bench.yaml"
        file.write_text(json.dumps({"storage": storage, "regions": {"region_load_max": 0}}))
        selector = Selector(file, data, count, reserve_ports(count, stack))
        config = selector.load({})
        self.endpoints = [node.client for node in config.nodes]
        log = data / "nodes.log"
        output = stack.enter_context(log.open("ab"))
        for node in config.nodes:
            if pace.slowdown > 1:
                self._groups.append(stack.enter_context(_cpu_group(node.name, pace.slowdown)))
            _python, _launcher, *words = selector.node_command(node.name)
            process = subprocess.Popen(  # noqa: S603 - our own command
                [sys.executable, "-m", clock.__name__, *words],
                bufsize=0,
                stdin=subprocess.PIPE,
                stdout=output,
                stderr=output,
                env=environment_without_settings(),
            )
            self._processes.append(stack.enter_context(process))
            stack.callback(process.kill)
        for process in self._processes:  # all at once, because a limited process exits slowly
            stack.callback(process.kill)
        if not bootstrap_new_nodes(config, TIMEOUT_S, self.are_running):
            raise SystemFailed(f"the nodes did not start:\n{log.read_text()}")

    def are_running(self) -> bool:
        return all(process.poll() is None for process in self._processes)

    def slow_down(self) -> None:
        """Slow down the nodes' clocks, and then limit their CPU time to match."""
        for process in self._processes:
            assert process.stdin
            process.stdin.write(b"%d" % self._slowdown)
        for process, group in zip(self._processes, self._groups, strict=False):
            (group / "cgroup.procs").write_text(str(process.pid))

    def cpu_seconds(self) -> list[float]:
        return [cpu_seconds(process.pid) for process in self._processes]


def measure(layout: Layout, loads: Sequence[str], pace: Pace) -> dict[str, Timing]:
    """Start a cluster, and time each of the named loads on it."""
    # The clients get a process of their own, because their clocks have to slow down as well.
    with ProcessPoolExecutor(1, get_context("spawn")) as pool:
        return pool.submit(_measure, layout, loads, pace).result()


def _measure(layout: Layout, loads: Sequence[str], pace: Pace) -> dict[str, Timing]:
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the cgroups are removed
    os.environ[TESTING] = "1"
    raise_descriptor_limit()
    tune_garbage_collector()
    with ExitStack() as stack:
        nodes = Nodes(stack, layout.nodes, pace)
        with Clerk(nodes.endpoints, timeout=TIMEOUT_S) as clerk:
            clerk.create_space(SPACE, sharded=layout.regions > 0)
            if layout.regions:
                _divide(clerk, layout)
        return asyncio.run(_run_clients(nodes, layout, loads, pace))


def _divide(clerk: Clerk, layout: Layout) -> None:
    """Split the space, and wait until the controller has balanced its regions."""
    previous = None
    started = changed = time.monotonic()
    split = partial(clerk.admin.split_region, SPACE, timeout=TIMEOUT_S)
    while time.monotonic() < changed + STEADY_S:
        if time.monotonic() > started + TIMEOUT_S:
            raise SystemFailed(f"the regions of {layout} were not balanced in {TIMEOUT_S:g} s")
        time.sleep(POLL_S)
        (page,) = clerk.batch([list_regions(SPACE)])
        if page.regions != previous or not layout.is_reached(page.regions):
            previous = page.regions
            changed = time.monotonic()
        with ThreadPoolExecutor(layout.regions) as pool:
            list(pool.map(split, layout.next_splits(page.regions)))


async def _run_clients(
    nodes: Nodes, layout: Layout, loads: Sequence[str], pace: Pace
) -> dict[str, Timing]:
    async with AsyncExitStack() as stack:
        clients = []
        for _ in range(CLIENTS):
            clerk = await stack.enter_async_context(AsyncClerk(nodes.endpoints, timeout=TIMEOUT_S))
            clients.append(clerk.space(SPACE))
        await _fill(clients, layout)
        await asyncio.sleep(REST_S)
        clock.SlowClock().slow_down(pace.slowdown)
        nodes.slow_down()
        return {name: await _run_load(nodes, clients, LOADS[name], pace) for name in loads}


async def _fill(clients: list[AsyncClerk], layout: Layout) -> None:
    """Load one region at a time, so that the clients open their sessions in large batches."""
    per_client = KEYS // CLIENTS
    step = per_client // max(1, layout.regions)
    for first in range(0, per_client, step):
        async with asyncio.TaskGroup() as tasks:
            for number, client in enumerate(clients):
                keys = initial_keys(number)[first : first + step]
                tasks.create_task(client.batch([op.put(key, VALUE) for key in keys]))


async def _run_load(nodes: Nodes, clients: list[AsyncClerk], load: Load, pace: Pace) -> Timing:
    sequence = load.operations()
    start = time.monotonic() + WARM_UP_SHARE * pace.window_s
    end = start + pace.window_s
    completed = 0.0

    async def caller(client: AsyncClerk) -> None:
        nonlocal completed
        while (sent := time.monotonic()) < end:
            await _perform(client, next(sequence))
            answered = time.monotonic()
            # Responses come in large batches, so operations at the window's edges count in part.
            completed += max(0, min(answered, end) - max(sent, start)) / (answered - sent)

    async with asyncio.TaskGroup() as tasks:
        for number in load.callers:
            tasks.create_task(caller(clients[number]))
        await asyncio.sleep(start - time.monotonic())
        nodes_before = nodes.cpu_seconds()
        clients_before = time.process_time()
        await asyncio.sleep(end - time.monotonic())
        used = zip(nodes_before, nodes.cpu_seconds(), strict=True)
        node_cpu = max(after - before for before, after in used) / pace.window_s
        client_cpu = (time.process_time() - clients_before) / pace.seconds
    if not nodes.are_running():
        raise SystemFailed("a node exited during the measurement")
    return Timing(round(completed / pace.window_s), round(node_cpu, 2), round(client_cpu, 2))


async def _perform(client: AsyncClerk, operation: Operation) -> None:
    if operation.kind == "put":
        await client.put(operation.key, VALUE)
    elif operation.kind == "get":
        await client.get(operation.key)
    else:
        async for _ in client.scan(start=operation.key, limit=operation.limit):
            pass
