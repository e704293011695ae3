"""The temporary cluster of a run."""

import asyncio
import os
import secrets
import signal
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import yaml

from ..client import AsyncClerk, Credentials, KvorumError, Target
from ..client.admin.status import leadership
from ..client.target import operator_target
from ..cluster.files.logs import last_reason, log_path
from ..cluster.handle import ClusterHandle, Selector
from ..cluster.launch.bootstrap import bootstrap_new_nodes
from ..cluster.launch.child import Child, RestartPolicy
from ..cluster.testing import PORT_OFFSETS, reserve_ports
from ..config import local_nodes
from ..messages.supervisor import ChildState
from .history import Leader, Recorder, Settings

SHARDED_SPACE = "sharded"
SHARDS = tuple(f"s{number:02}/" for number in range(12))

USER, ETCD_USER, GUEST = "app", "etcd", "guest"
"""The users, each with a role of the same name. The guest's permission comes and goes."""

STUBBORN_NODE = "node3"
"""This node keeps leading when it is cut off, as it would if its clock were slow.

The others step down so soon that a read would almost never reach a deposed leader.
"""

POLL_S = 0.1
DEADLINE_S = 120.0
RESTART = RestartPolicy(stop_s=10, delay_s_max=2)

CONFIG = {
    "cluster": "torture",
    "web": {"access": "none"},
    # Flushes, snapshots and the removal of sealed regions must all happen within a short run.
    "storage": {"flush_ms": 1000, "history_ms": 120_000},
    "replication": {"log_trailing_entries": 0},
}


class RunError(Exception):
    """The run cannot continue."""


class Testbed:
    """Runs nodes as child processes in an empty directory, until `stack` is closed.

    Attributes:
        nodes: The process of each node, by name.
        operator: A client with all permissions.
        leader: The system region's last known leader.
    """

    def __init__(self, settings: Settings, directory: Path, stack: ExitStack) -> None:
        self.settings = settings
        self.directory = directory
        self.password = secrets.token_hex()
        self.leader = "node1"
        self._logins: dict[str, Credentials] = {}
        self._may_exit: set[str] = set()
        self._port = reserve_ports(settings.nodes, stack)
        names = [node.name for node in local_nodes(self._port, settings.nodes)]
        self.nodes = {name: self._configure(name) for name in names}
        selector = Selector(directory / "node1.yaml", directory, settings.nodes, self._port)
        handle = ClusterHandle.select(selector)
        handle.ensure_key()
        self.config = handle.config
        stack.callback(self._close)
        self.operator = AsyncClerk(operator_target(self.config), codec="text")
        self.admin = self.operator.admin

    def target(self, user: str, node: str = "") -> Target:
        """Return a user's connection settings, for all nodes or for one."""
        nodes = [self.config.node(node)] if node else self.config.nodes
        encryption = self.operator.target.encryption
        return Target([each.client for each in nodes], self._logins.get(user), encryption)

    async def create(self) -> None:
        """Start the cluster, and create its users and spaces."""
        self.start(*self.nodes)

        def is_running() -> bool:
            return all(node.pid for node in self.nodes.values())

        await asyncio.to_thread(bootstrap_new_nodes, self.config, DEADLINE_S, is_running)
        async with AsyncClerk(self.operator.target, timeout=DEADLINE_S) as db:
            if self.settings.auth:
                for user in (USER, ETCD_USER, GUEST):
                    await db.admin.grant_permission(user, "read")
                    await db.admin.grant_permission(user, "write")
                    password = self.password if user == ETCD_USER else ""
                    secret = await db.admin.add_user(user, password, roles=[user])
                    self._logins[user] = Credentials(user, secret=secret)
                await db.admin.enable_auth()
            if self.settings.sharded:
                await db.create_space(SHARDED_SPACE, sharded=True, shard_separator="/")
                await db.admin.split_region(SHARDED_SPACE, SHARDS[len(SHARDS) // 2])
        await self.recover()

    def start(self, *names: str) -> None:
        for name in names:
            self.nodes[name].start(time.monotonic())

    async def kill(self, *names: str) -> None:
        """Kill nodes and their gateways, and wait until they have exited."""
        for name in names:
            _kill(self.nodes[name])
        while any(self.nodes[name].pid for name in names):  # noqa: ASYNC110 - `supervise` reaps
            await asyncio.sleep(POLL_S)

    @contextmanager
    def tolerate_exits(self, name: str) -> Iterator[None]:
        """Restart this node if it exits, instead of ending the run."""
        self._may_exit.add(name)
        try:
            yield
        finally:
            self._may_exit.remove(name)

    async def supervise(self) -> None:
        """Reap the nodes forever. Raises `RunError` if one exits by itself."""
        while True:
            for name, node in self.nodes.items():
                node.turn(time.monotonic())
                has_exited = node.state in {ChildState.WAITING, ChildState.REFUSED}
                if has_exited and name not in self._may_exit:
                    reason = last_reason(log_path(self.directory, name)) or node.reason
                    raise RunError(f"{name} stopped unexpectedly: {reason}")
            await asyncio.sleep(POLL_S / 2)

    async def track_leader(self, recorder: Recorder) -> None:
        """Record each change of the leader, forever."""
        known = None
        while True:
            statuses = await self.admin.statuses(self.target(USER).endpoints, timeout=3 * POLL_S)
            current = leadership(filter(None, statuses.values()))
            if current != known:
                recorder.add(Leader(recorder.now(), current.leader or "", current.term))
                known, self.leader = current, current.leader or self.leader
            await asyncio.sleep(POLL_S)

    async def recover(self) -> None:
        """Wait until every node is a voter, and every region has all its replicas."""
        await until(self._are_all_voters, "all nodes to be voters")
        if self.settings.sharded:
            await until(self._are_regions_settled, "all regions to have their replicas")

    def _configure(self, name: str) -> Child:
        settings, file = self.settings, self.directory / f"{name}.yaml"
        etcd = {"port": self._port + PORT_OFFSETS[-1] + 1 if "etcd" in settings.workloads else 0}
        has_leases = settings.consistency == "lease"
        raft = {"lease_reads": has_leases, "check_quorum": has_leases or name != STUBBORN_NODE}
        security = {"client_encryption": "always" if settings.auth else "auto"}
        file.write_text(
            yaml.safe_dump({**CONFIG, "etcd": etcd, "raft": raft, "security": security})
        )
        selector = Selector(file, self.directory, settings.nodes, self._port)
        return Child(name, selector.node_command(name), log_path(self.directory, name), RESTART)

    async def _are_all_voters(self) -> bool:
        statuses = await self.admin.statuses(self.target(USER).endpoints)
        return all(
            status
            and status.leader
            and not status.reason
            and sum(kind == "voter" for kind, _ in status.members) == len(self.nodes)
            for status in statuses.values()
        )

    async def _are_regions_settled(self) -> bool:
        regions = await self.admin.regions()
        return all(each.is_settled and len(each.peers) == each.replicas for each in regions)

    def _close(self) -> None:
        for node in self.nodes.values():
            _kill(node)
        for node in self.nodes.values():
            node.wait()


async def until(attempt: Callable[[], Awaitable[object]], what: str) -> None:
    """Repeat `attempt` while it returns False or its request fails, or raise `RunError`."""
    deadline = time.monotonic() + DEADLINE_S
    while True:
        reason = ""
        try:
            if await attempt() is not False:
                return
        except KvorumError as error:
            reason = f": {error}"
        if time.monotonic() > deadline:
            raise RunError(f"the run waited {DEADLINE_S:g} s in vain for {what}{reason}")
        await asyncio.sleep(POLL_S)


def _kill(node: Child) -> None:
    if node.pid:
        with suppress(ProcessLookupError, PermissionError):  # macOS refuses to signal zombies
            os.killpg(node.pid, signal.SIGKILL)  # the group includes the etcd gateway
    node.crash()
