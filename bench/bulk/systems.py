"""Three nodes of Kvorum or of etcd, with the operations that move all of their data."""

import asyncio
import json
import shutil
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from subprocess import CalledProcessError
from typing import Any

import aetcd

from ... import AsyncClerk, Clerk, op
from ...config import NodeAddress
from ..support.processes import Command, run_command, until
from ..support.systems.base import System
from ..support.systems.etcd import PlainEtcd, build_tool
from ..support.systems.kvorum import Kvorum
from .data import Dataset

BATCH_KEYS = 125  # etcd allows 128 operations in a transaction
LOADERS = 8
TIMEOUT_S = 120
WAIT_S_MAX = 900


class LargeKvorum(Kvorum):
    """Kvorum, with all keys in the default space."""

    def connect(self, node: NodeAddress) -> Any:  # noqa: ANN401 - either client
        return AsyncClerk(node.client, timeout=TIMEOUT_S)

    async def put_all(self, client: AsyncClerk, items: dict[bytes, bytes]) -> None:
        await client.batch(op.put(key, value) for key, value in items.items())

    def count_keys(self) -> int:
        with Clerk(self.nodes[0].client, timeout=TIMEOUT_S) as clerk:
            return clerk.count()

    def back_up(self, file: Path) -> None:
        run_command(*self._launcher("backup", "create", str(file)))

    def rejoin(self, node: NodeAddress) -> None:
        """Start a node that has lost its data, and wait until it has caught up."""
        with Clerk([each.client for each in self.nodes], timeout=TIMEOUT_S) as clerk:
            self.start(node)
            statuses = clerk.admin.statuses().values()
            committed = max(status.commit_index for status in statuses if status)

            def has_caught_up() -> bool:
                status = clerk.admin.statuses().get(node.client)
                return status is not None and status.applied_index >= committed

            until(has_caught_up, f"{node.name} has caught up", WAIT_S_MAX)

    def start_from_backup(self, file: Path) -> None:
        self.start_all()
        run_command(*self._launcher("backup", "restore", str(file)))


class LargeEtcd(PlainEtcd):
    """etcd, operated through `etcdctl` and `etcdutl`."""

    def __init__(self) -> None:
        self._etcdctl = build_tool("etcdctl")
        self._etcdutl = build_tool("etcdutl")
        super().__init__()

    def command(self, node: NodeAddress) -> Command:
        # With a short log, it sends a snapshot to a new member, as Kvorum does.
        return [*super().command(node), "--snapshot-count=500", "--snapshot-catchup-entries=500"]

    def connect(self, node: NodeAddress) -> Any:  # noqa: ANN401 - either client
        return aetcd.Client(node.host, node.client_port)

    async def put_all(self, client: aetcd.Client, items: dict[bytes, bytes]) -> None:
        puts = [client.transactions.put(key, value) for key, value in items.items()]
        await client.transaction([], puts, [])

    def count_keys(self) -> int:
        output = self._control(self.nodes[0], "get", "", "--from-key", "--limit=1")
        return int(json.loads(output)["count"])

    def back_up(self, file: Path) -> None:
        self._control(self.nodes[0], "snapshot", "save", str(file))

    def rejoin(self, node: NodeAddress) -> None:
        """Start a node that has lost its data, and wait until it serves a linearizable read."""
        leader = find_leader(self)
        members = json.loads(self._control(leader, "member", "list"))["members"]
        (member_id,) = (member["ID"] for member in members if member["name"] == node.name)
        self._control(leader, "member", "remove", f"{member_id:x}")
        self._control(leader, "member", "add", node.name, f"--peer-urls=http://{node.peer}")
        # The new member exits if the peer that it asks has not applied those changes yet.
        for peer in self.nodes:
            if peer != node:
                self._control(peer, "get", "any key")
        self.start(node, prefix=["env", "ETCD_INITIAL_CLUSTER_STATE=existing"])

        def serves_reads() -> bool:
            # In an idle cluster, etcd 3.7 can fail forever to announce a member that has received
            # a snapshot. Deleting a missing key gives it the log entry that it needs.
            self._control(leader, "del", "any key")
            timeouts = "--dial-timeout=500ms", "--command-timeout=500ms"
            return bool(self._attempt(node, *timeouts, "get", "any key"))

        until(serves_reads, f"{node.name} serves reads", WAIT_S_MAX)

    def start_from_backup(self, file: Path) -> None:
        def restore(node: NodeAddress) -> None:
            run_command(self._etcdutl, "snapshot", "restore", str(file), *self.identity(node))

        with ThreadPoolExecutor(len(self.nodes)) as pool:
            list(pool.map(restore, self.nodes))
        self.start_all()

    def _control(self, node: NodeAddress, *words: str) -> str:
        """Repeat a command until it succeeds, because etcd refuses it while members start."""
        what = f"`etcdctl {' '.join(words)}` succeeds"
        (output,) = until(lambda: self._attempt(node, *words), what, WAIT_S_MAX)
        return output

    def _attempt(self, node: NodeAddress, *words: str) -> list[str]:
        """Return a list with the command's output, or an empty list if it fails."""
        options = f"--endpoints={node.client}", "--write-out=json"
        with suppress(CalledProcessError):
            return [run_command(self._etcdctl, *options, *words)]
        return []


LargeSystem = LargeKvorum | LargeEtcd


def find_leader(system: System) -> NodeAddress:
    """Wait for a leader, and return its address."""
    return system.nodes[system.names.index(system.leader())]


def wipe_follower(system: System) -> NodeAddress:
    """Kill a follower and delete its data."""
    leader = find_leader(system)
    follower = next(node for node in system.nodes if node != leader)
    system.kill(follower.name)
    shutil.rmtree(system.data_directory(follower))
    return follower


async def fill(system: LargeSystem, data: Dataset) -> None:
    """Write all keys, in batches."""
    batches = data.batches(BATCH_KEYS)
    async with system.connect(find_leader(system)) as client:

        async def load() -> None:
            for items in batches:
                await system.put_all(client, items)

        await asyncio.gather(*(load() for _ in range(LOADERS)))
