"""Takes a sharded space that exceeds its nodes' memory through an operator's long tasks."""

import asyncio
import shutil
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

from kvorum import AsyncClerk, Clerk, op
from kvorum.bench.bulk.data import CLIENTS, Dataset, repeat
from kvorum.bench.support.systems.base import END_WITH_PARENT, disk_bytes
from kvorum.bench.support.systems.kvorum import CHECKOUT
from kvorum.cluster.testing import reserve_ports
from kvorum.config import local_nodes

from ...etcd.limits.test_limits import anonymous_bytes
from .memory import memory_limit

SPACE = "data"
FIRST_NODES, NODES_MAX = 4, 6
BATCH_KEYS, LOADERS = 1_000, 4
TIMEOUT_S = 120
QUIET_S = 4
"""Balancing has ended once the regions have not changed for this long."""


class _Cluster:
    """Nodes with limited memory, which run until `stack` is closed."""

    def __init__(self, stack: ExitStack, memory_bytes: int) -> None:
        self._stack = stack
        self._memory_bytes = memory_bytes
        self._directory = Path(stack.enter_context(TemporaryDirectory(prefix="bench-capacity-")))
        self._base_port = reserve_ports(NODES_MAX, stack)
        self._processes: dict[str, subprocess.Popen[bytes]] = {}
        self._count = FIRST_NODES
        nodes = local_nodes(self._base_port, FIRST_NODES)
        self.endpoints = [node.client for node in nodes]
        self.run("key", "create")
        for node in nodes:
            self._start(node.name)
        self.run("bootstrap")
        self.clerk = stack.enter_context(Clerk(self.endpoints, timeout=TIMEOUT_S))

    def run(self, *words: str) -> None:
        """Run a `kvorum` command. On a terminal, it shows its progress."""
        command = self._command(*words)
        subprocess.run(command, cwd=self._directory, check=True, stdout=subprocess.DEVNULL)  # noqa: S603

    def start_new_node(self) -> str:
        self._count += 1
        name = f"node{self._count}"
        self._start(name)
        return name

    def lose(self, name: str) -> None:
        """Kill a node, and delete its data."""
        process = self._processes.pop(name)
        process.kill()
        process.wait()
        shutil.rmtree(self._directory / name)

    def wait_until_balanced(self) -> None:
        placement = None
        quiet_s = 0
        while quiet_s < QUIET_S:
            time.sleep(1)
            self._check_running()
            regions = self.clerk.admin.regions()
            previous = placement
            placement = {region.id: [peer.node for peer in region.peers] for region in regions}
            is_quiet = placement == previous and all(region.is_settled for region in regions)
            quiet_s = quiet_s + 1 if is_quiet else 0

    def megabytes_on(self, node: int) -> float:
        regions = self.clerk.admin.regions()
        hosted = (each for each in regions if any(peer.node == node for peer in each.peers))
        return sum(region.size for region in hosted) / 1e6

    @contextmanager
    def step(self, name: str) -> Iterator[None]:
        """Print how long the block takes, and the most memory that a node allocates meanwhile."""
        samples = [0]
        done = threading.Event()
        pids = [process.pid for process in self._processes.values()]

        def sample() -> None:
            while not done.wait(0.5):
                samples.extend(anonymous_bytes([pid]) for pid in pids)

        sampler = threading.Thread(target=sample)
        sampler.start()
        started = time.monotonic()
        try:
            yield
        finally:
            done.set()
            sampler.join()
            self._check_running()
        regions = len(self.clerk.admin.regions())
        used = max(disk_bytes(self._directory / node) for node in self._processes)
        print(
            f"{name}: {time.monotonic() - started:.0f} s, {regions} regions;"
            f" per node at most {max(samples) / 1e6:.0f} MB of heap, {used / 1e9:.1f} GB on disk",
            flush=True,
        )

    def _check_running(self) -> None:
        for name, process in self._processes.items():
            if process.poll() is not None:
                log = (self._directory / f"{name}.log").read_text()
                sys.exit(f"{name} has exited with {process.returncode}:\n{log[-2_000:]}")

    def _start(self, name: str) -> None:
        limit = self._stack.enter_context(memory_limit(self._memory_bytes))
        command = [*END_WITH_PARENT, *limit, *self._command("node", "run", name)]
        with (self._directory / f"{name}.log").open("ab") as log:
            process = subprocess.Popen(command, cwd=self._directory, stderr=log)  # noqa: S603
        self._processes[name] = self._stack.enter_context(process)
        self._stack.callback(process.kill)

    def _command(self, *words: str) -> list[str]:
        options = f"--data={self._directory}", f"--nodes={self._count}"
        launcher = sys.executable, str(CHECKOUT / "launcher.py")
        return [*launcher, *words, *options, f"--base-port={self._base_port}"]


def run_lifecycle(data: Dataset, memory_bytes: int, seconds: float) -> None:
    """Run every step, and print its duration."""
    with TemporaryDirectory(prefix="bench-backup-") as directory:
        backup = f"{directory}/backup.kvorum"
        with ExitStack() as stack:
            cluster = _Cluster(stack, memory_bytes)
            cluster.clerk.create_space(SPACE, sharded=True)
            with cluster.step("load"):
                asyncio.run(_load(cluster.endpoints, data))
                cluster.wait_until_balanced()
            with cluster.step("read"):
                asyncio.run(_read(cluster.endpoints, data, seconds))
            _change_members(cluster)
            with cluster.step("back up"):
                cluster.run("backup", "create", backup)
        with ExitStack() as stack:
            cluster = _Cluster(stack, memory_bytes)
            with cluster.step("restore"):
                cluster.run("backup", "restore", backup)
            with cluster.step("scan"):
                items = cluster.clerk.space(SPACE).scan()
                intact = sum(item.value == data.value(item.key) for item in items)
    print(f"{intact:,} of {data.keys:,} keys are intact")
    if intact != data.keys:
        sys.exit(1)


def _change_members(cluster: _Cluster) -> None:
    added = cluster.start_new_node()
    with cluster.step("add a node"):
        cluster.run("member", "add", added)
        cluster.wait_until_balanced()
        print(f"  {added} holds {cluster.megabytes_on(FIRST_NODES + 1):,.0f} MB")
    print(f"  node1 holds {cluster.megabytes_on(1):,.0f} MB")
    cluster.lose("node1")
    replacement = cluster.start_new_node()
    with cluster.step("replace node1"):
        cluster.run("member", "replace", "node1", replacement)
        cluster.wait_until_balanced()


async def _load(endpoints: list[str], data: Dataset) -> None:
    batches = enumerate(data.batches(BATCH_KEYS), 1)
    batches_per_report = max(1, data.keys // BATCH_KEYS // 10)
    started = time.monotonic()
    async with AsyncClerk(endpoints, timeout=TIMEOUT_S) as clerk:

        async def load() -> None:
            for number, items in batches:
                await clerk.space(SPACE).batch(op.put(key, value) for key, value in items.items())
                if number % batches_per_report == 0:
                    keys = min(number * BATCH_KEYS, data.keys)
                    print(f"  {keys:,} keys after {time.monotonic() - started:.0f} s", flush=True)

        await asyncio.gather(*(load() for _ in range(LOADERS)))


async def _read(endpoints: list[str], data: Dataset, seconds: float) -> None:
    async def get(space: AsyncClerk) -> None:
        key = data.random_key()
        assert await space.get(key) == data.value(key), f"{key!r} has the wrong value"

    async with AsyncClerk(endpoints, timeout=TIMEOUT_S) as clerk:
        gets = await repeat(get, [clerk.space(SPACE)] * CLIENTS, seconds)
    print(f"  {len(gets) / seconds:,.0f} gets/s")
