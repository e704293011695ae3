"""Times real nodes, each limited to the same fraction of a core, so that nine fit on two cores."""

import asyncio
import gc
import json
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from contextlib import AsyncExitStack, ExitStack, contextmanager
from functools import partial
from itertools import cycle, islice, product
from multiprocessing import get_context
from pathlib import Path
from typing import NamedTuple

from ... import AsyncClerk, Clerk
from ...client import op
from ...cluster.handle import Selector, environment_without_settings
from ...cluster.launch.bootstrap import bootstrap_new_nodes
from ...cluster.testing import reserve_ports
from ...config import TESTING, Config
from ...kv.clerk.op.admin import list_regions
from ...loadgen.measurements import Latencies, percentile_ms
from ...net.keys import make_key
from ...platforms.descriptors import raise_descriptor_limit
from ...platforms.memory import tune_garbage_collector
from ...platforms.signals import raise_on_termination
from ..support.processes import SystemFailed, cpu_seconds
from . import clock
from .loads import (
    HISTORY_MS,
    KEYS,
    LOADS,
    POLL_S,
    REST_S,
    RUNNING_ORDER,
    SPACE,
    STEADY_S,
    VALUE,
    Layout,
    Load,
    key,
)
from .results import Timing

CGROUPS = Path("/sys/fs/cgroup")
QUOTA_US = 1_000  # the least that Linux accepts
TIMEOUT_S = 180.0
FLUSH_S = Config().storage.flush_ms / 1_000
WARM_UP_S = 0.3
READ_S = 1.0
"""How long a load without writes is timed. It need not include a flush."""


class Plan(NamedTuple):
    """What to measure on each layout."""

    clients: Sequence[int]  # each load runs once with each of these numbers
    slowdown: int  # a node gets this fraction of a core; 1 means no limit
    seconds: float  # on the slowed clocks

    def window_s(self, load: Load) -> float:
        """Return how long to time a load."""
        return self.seconds if load.write_share else min(self.seconds, READ_S)


@contextmanager
def _cpu_group(slowdown: int) -> Iterator[Path]:
    """Create a cgroup that allows a fraction of a core, or raise `OSError`."""
    is_version_2 = (CGROUPS / "cgroup.controllers").exists()
    parent = CGROUPS if is_version_2 else CGROUPS / "cpu"
    group = Path(tempfile.mkdtemp(prefix="kvorum-", dir=parent))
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
        with _cpu_group(slowdown):
            return True
    except OSError:
        return False


class Nodes:
    """A cluster's processes, which run until `stack` is closed."""

    def __init__(self, stack: ExitStack, count: int, slowdown: int) -> None:
        self._slowdown = slowdown
        self._groups: list[Path] = []
        self._processes: list[subprocess.Popen[bytes]] = []
        data = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="bench-scale-out-")))
        make_key(data)
        storage = {"history_ms": HISTORY_MS}
        file = data / "bench.yaml"
        file.write_text(json.dumps({"storage": storage, "regions": {"region_load_max": 0}}))
        selector = Selector(file, data, count, reserve_ports(count, stack))
        config = selector.load({})
        self.endpoints = [node.client for node in config.nodes]
        log = data / "nodes.log"
        output = stack.enter_context(log.open("ab"))
        for node in config.nodes:
            if slowdown > 1:
                self._groups.append(stack.enter_context(_cpu_group(slowdown)))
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


def measure(layout: Layout, plan: Plan) -> list[Timing]:
    """Start a layout's nodes, and time each load with each number of clients."""
    # The clients get a process of their own, because their clocks have to slow down as well.
    with ProcessPoolExecutor(1, get_context("spawn")) as pool:
        return pool.submit(_measure, layout, plan).result()


def _measure(layout: Layout, plan: Plan) -> list[Timing]:
    raise_on_termination()  # so that the cgroups are removed
    os.environ[TESTING] = "1"
    raise_descriptor_limit()
    tune_garbage_collector()
    with ExitStack() as stack:
        clusters = [Nodes(stack, layout.nodes, plan.slowdown) for _ in range(layout.clusters)]
        for nodes in clusters:
            with Clerk(nodes.endpoints, timeout=TIMEOUT_S) as clerk:
                clerk.create_space(SPACE, sharded=layout.regions > 0)
                if layout.regions:
                    _divide(clerk, layout)
                clerk.space(SPACE).batch([op.put(key(number), VALUE) for number in range(KEYS)])
        return asyncio.run(Clients(clusters, layout, plan).run())


def _divide(clerk: Clerk, layout: Layout) -> None:
    """Split the space, and wait until the controller has balanced its regions."""
    previous = None
    started = changed = time.monotonic()
    split = partial(clerk.admin.split_region, SPACE, timeout=TIMEOUT_S)
    while time.monotonic() < changed + STEADY_S:
        if time.monotonic() > started + TIMEOUT_S:
            raise SystemFailed(f"the regions were not balanced in {TIMEOUT_S:g} s")
        time.sleep(POLL_S)
        (page,) = clerk.batch([list_regions(SPACE)])
        if page.regions != previous or not layout.is_reached(page.regions):
            previous = page.regions
            changed = time.monotonic()
        with ThreadPoolExecutor(layout.regions) as pool:
            list(pool.map(split, layout.next_splits(page.regions)))


class Clients:
    """The clients of a layout, which are spread evenly over its clusters."""

    def __init__(self, clusters: Sequence[Nodes], layout: Layout, plan: Plan) -> None:
        self._clusters = clusters
        self._layout = layout
        self._plan = plan
        self._clerks: list[AsyncClerk] = []

    async def run(self) -> list[Timing]:
        """Connect at full speed, slow everything down, and take the plan's measurements."""
        timings = []
        async with AsyncExitStack() as stack:
            await self._connect(stack)
            await asyncio.sleep(FLUSH_S + REST_S)  # so that no load pays for the setup's flush
            gc.freeze()
            clock.SlowClock().slow_down(self._plan.slowdown)
            for nodes in self._clusters:
                nodes.slow_down()
            for load, clients in product(RUNNING_ORDER, self._plan.clients):
                timing = await self._time(load, clients)
                result = f"{load}, {clients} clients: {timing.per_s:,.0f} per second"
                print(f"{self._layout.title}: {result}", file=sys.stderr)
                timings.append(timing)
        return timings

    async def _connect(self, stack: AsyncExitStack) -> None:
        for nodes in islice(cycle(self._clusters), max(self._plan.clients)):
            clerk = await stack.enter_async_context(AsyncClerk(nodes.endpoints, timeout=TIMEOUT_S))
            self._clerks.append(clerk.space(SPACE))
        for first_key in (key(0), *self._layout.boundaries):  # opens a session in each region
            await asyncio.gather(*(clerk.put(first_key, VALUE) for clerk in self._clerks))

    async def _time(self, name: str, clients: int) -> Timing:
        load = LOADS[name]
        window_s = self._plan.window_s(load)
        window = Window(load, time.monotonic() + WARM_UP_S, window_s)
        async with asyncio.TaskGroup() as tasks:
            for clerk in self._clerks[:clients]:
                tasks.create_task(window.run_client(clerk))
            await asyncio.sleep(window.start - time.monotonic())
            nodes_before = self._nodes_cpu_seconds()
            clients_before = time.process_time()
            await asyncio.sleep(window.end - time.monotonic())
            used = zip(nodes_before, self._nodes_cpu_seconds(), strict=True)
            busiest_node_s = max(after - before for before, after in used)
            clients_s = time.process_time() - clients_before
        if not all(nodes.are_running() for nodes in self._clusters):
            raise SystemFailed("a node exited during the measurement")
        return Timing(
            self._layout,
            name,
            clients,
            per_s=window.completed / window_s,
            p50_ms=percentile_ms(window.latencies, 0.5),
            p99_ms=percentile_ms(window.latencies, 0.99),
            node_cpu=busiest_node_s / window_s,
            client_cpu=clients_s / (window_s * self._plan.slowdown),
        )

    def _nodes_cpu_seconds(self) -> list[float]:
        return [seconds for nodes in self._clusters for seconds in nodes.cpu_seconds()]


class Window:
    """Records the operations of one load during an interval."""

    def __init__(self, load: Load, start: float, seconds: float) -> None:
        self._operations = load.operations()
        self.start = start
        self.end = start + seconds
        self.completed = 0.0
        self.latencies = Latencies()

    async def run_client(self, clerk: AsyncClerk) -> None:
        """Perform one operation after another, until the interval ends."""
        while (sent := time.monotonic()) < self.end:
            operation = next(self._operations)
            if operation.kind == "put":
                await clerk.put(operation.key, VALUE)
            else:
                await clerk.get(operation.key)
            answered = time.monotonic()
            if answered > self.start:
                # Responses come in large batches, so operations at the edges count in part.
                inside_s = min(answered, self.end) - max(sent, self.start)
                self.completed += inside_s / (answered - sent)
                self.latencies[round(1e6 * (answered - sent))] += 1
