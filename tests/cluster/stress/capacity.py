"""Takes a sharded space that exceeds its nodes' memory through an operator's long tasks.

    python -m tests.cluster.stress.capacity [--keys 5000000] [--memory-mib 512]

It loads the space on four nodes, reads it, adds a node, replaces one, and restores a backup. It
fails if a node exits or a key is lost. With the defaults, it needs root, 50 GB in $TMPDIR, and one
to three hours.
"""

import argparse
import asyncio
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from random import randrange
from tempfile import TemporaryDirectory, mkdtemp

from kvorum import AsyncClerk, Clerk, op
from kvorum.bench.bulk.data import Dataset
from kvorum.bench.support.processes import CHECKOUT, END_WITH_PARENT
from kvorum.cluster.testing import reserve_ports
from kvorum.config import local_nodes

CGROUPS = Path("/sys/fs/cgroup")

SPACE = "data"
VALUE_BYTES = 1_000
READS_MAX, READERS = 30_000, 64
FIRST_NODES, NODES_MAX = 4, 6
BATCH_KEYS, LOADERS = 1_000, 4
TIMEOUT_S = 120
QUIET_S = 4
"""Balancing has ended once the regions have not changed for this long."""


@contextmanager
def _memory_limit(limit_bytes: int) -> Iterator[list[str]]:
    """Yield a command prefix that limits a process's memory, including its page cache.

    The process must exit before the block does.
    """
    if not limit_bytes:
        yield []
        return
    parent, limit_file = CGROUPS, "memory.max"
    for line in Path("/proc/self/cgroup").read_text().splitlines():
        _, controllers, path = line.split(":", 2)
        if controllers == "memory":  # version 1
            parent, limit_file = CGROUPS / f"memory{path}", "memory.limit_in_bytes"
    try:
        group = Path(mkdtemp(prefix="kvorum-", dir=parent))
    except OSError as error:
        sys.exit(f"cannot limit memory ({error}): run as root, or pass --memory-mib 0")
    try:
        (group / limit_file).write_text(str(limit_bytes))
        yield ["sh", "-c", 'echo $$ > "$0" && exec "$@"', str(group / "cgroup.procs")]
    finally:
        group.rmdir()


class _Cluster:
    """Nodes with limited memory, which run until `stack` is closed."""

    def __init__(self, stack: ExitStack, memory_bytes: int) -> None:
        self._stack = stack
        self._memory_bytes = memory_bytes
        self._directory = Path(stack.enter_context(TemporaryDirectory(prefix="kvorum-capacity-")))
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
        subprocess.run(command, cwd=self._directory, check=True, stdout=subprocess.DEVNULL)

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

    @contextmanager
    def step(self, name: str) -> Iterator[None]:
        """Announce a step, and fail if a node exits during it."""
        print(name, flush=True)
        try:
            yield
        finally:
            self._check_running()

    def _check_running(self) -> None:
        for name, process in self._processes.items():
            if process.poll() is not None:
                log = (self._directory / f"{name}.log").read_text()
                sys.exit(f"{name} has exited with {process.returncode}:\n{log[-2_000:]}")

    def _start(self, name: str) -> None:
        limit = self._stack.enter_context(_memory_limit(self._memory_bytes))
        command = [*END_WITH_PARENT, *limit, *self._command("node", "run", name)]
        with (self._directory / f"{name}.log").open("ab") as log:
            process = subprocess.Popen(command, cwd=self._directory, stderr=log)
        self._processes[name] = self._stack.enter_context(process)
        self._stack.callback(process.kill)

    def _command(self, *words: str) -> list[str]:
        options = f"--data={self._directory}", f"--nodes={self._count}"
        launcher = sys.executable, str(CHECKOUT / "launcher.py")
        return [*launcher, *words, *options, f"--base-port={self._base_port}"]


def main() -> None:
    parser = argparse.ArgumentParser(
        prog="python -m tests.cluster.stress.capacity", description=__doc__
    )
    parser.add_argument("--keys", type=int, default=5_000_000)
    parser.add_argument("--memory-mib", type=int, default=512, help="per node, or 0 for no limit")
    options = parser.parse_args()
    run(options.keys, options.memory_mib * 2**20)
    print(f"all {options.keys:,} keys are intact")


def run(keys: int, memory_bytes: int) -> None:
    """Run every step, and check that the restored space has every key."""
    data = Dataset(keys, VALUE_BYTES)
    with TemporaryDirectory(prefix="kvorum-backup-") as directory:
        backup = f"{directory}/backup.kvorum"
        with ExitStack() as stack:
            cluster = _Cluster(stack, memory_bytes)
            cluster.clerk.create_space(SPACE, sharded=True)
            with cluster.step("load"):
                asyncio.run(_load(cluster.endpoints, data))
                cluster.wait_until_balanced()
            with cluster.step("read"):
                asyncio.run(_read(cluster.endpoints, data))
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
    assert intact == keys, f"only {intact:,} of {keys:,} keys are intact"


def _change_members(cluster: _Cluster) -> None:
    added = cluster.start_new_node()
    with cluster.step("add a node"):
        cluster.run("member", "add", added)
        cluster.wait_until_balanced()
    cluster.lose("node1")
    replacement = cluster.start_new_node()
    with cluster.step("replace node1"):
        cluster.run("member", "replace", "node1", replacement)
        cluster.wait_until_balanced()


async def _load(endpoints: list[str], data: Dataset) -> None:
    batches = data.batches(BATCH_KEYS)

    async def load(space: AsyncClerk) -> None:
        for items in batches:
            await space.batch(op.put(key, value) for key, value in items.items())

    async with AsyncClerk(endpoints, timeout=TIMEOUT_S) as clerk:
        await asyncio.gather(*(load(clerk.space(SPACE)) for _ in range(LOADERS)))


async def _read(endpoints: list[str], data: Dataset) -> None:
    keys = (data.key(randrange(data.keys)) for _ in range(min(data.keys, READS_MAX)))

    async def read(space: AsyncClerk) -> None:
        for key in keys:
            assert await space.get(key) == data.value(key), f"{key!r} has the wrong value"

    async with AsyncClerk(endpoints, timeout=TIMEOUT_S) as clerk:
        await asyncio.gather(*(read(clerk.space(SPACE)) for _ in range(READERS)))


if __name__ == "__main__":
    main()
