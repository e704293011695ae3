"""Monitors a cluster whose config is on this machine, and waits for a node to catch up."""

import shutil
import time
from collections.abc import Callable
from contextlib import suppress

from ...actors.clerk.poller import NodeReport
from ...client.admin.monitor import ClusterMonitor, ClusterStatus, identify
from ...client.admin.problems import GATEWAY_STARTING, gateway_problem
from ...client.admin.progress import ProgressWait
from ...client.target import TIMEOUT_S
from ...config import ConfigError, NodeAddress
from ...host.members_file import write_members_file
from ...messages.supervisor import ChildState, Processes
from ...net.addresses import is_local
from ...net.curve import configured_encryption
from ..handle import ClusterHandle
from .failed_entries import FailedEntries

GRACE_S = 3.0
"""How long a problem must persist before it is reported. A node may be restarting, for example."""

STALL_TIMEOUT_S = 60.0
"""Stop waiting for a node to catch up once it has made no progress for this long."""

SNAPSHOT_CHECK_S = 1.0

OnProgress = Callable[[str, int, int], None]
"""Called during a wait with a line of text, the amount of work that is done, and the total."""


class LocalMonitor(ClusterMonitor):
    """Monitors the cluster of a data directory. `read` also asks its supervisor.

    Attributes:
        obstacle: Why the node of the last `wait_for` could not catch up, or "" if that is unknown.

    Raises:
        NoPublicKey: A node requires encryption, and the public key is unknown.
    """

    def __init__(self, cluster: ClusterHandle, timeout_s: float = TIMEOUT_S) -> None:
        self.obstacle = ""
        self._cluster = cluster
        config = cluster.config
        encryption = configured_encryption(config)
        self._failed_entries = FailedEntries(cluster.data, encryption)
        known = cluster.known_members()
        for node in config.nodes:
            encryption.check(node.client)
        super().__init__(
            config.cluster, config.nodes, known, encryption, with_counters=True, timeout_s=timeout_s
        )

    def persistent(self, problem: Callable[[ClusterStatus], str]) -> str:
        """Run a check for a few seconds, and report a problem only if it persists throughout.

        Args:
            problem: Inspects the cluster's state, and returns a description of the problem or "".

        Returns:
            The last description, or "" as soon as the check passes once.
        """
        description = ""
        for _ in self.poll_for(GRACE_S):
            description = problem(self.read())
            if not description:
                break
        return description

    def wait_for(
        self,
        node: NodeAddress,
        condition: Callable[[ClusterStatus], bool],
        on_progress: OnProgress,
        on_notice: Callable[[str], None] = lambda _: None,
    ) -> bool:
        """Poll the cluster until `condition` is true, and report a node's catch-up progress.

        Returns False if the node stops making progress before the condition is true. `on_notice`
        is told about each new `obstacle`.

        Raises:
            ConfigError: The node refused to start.
        """
        applied = 0
        received = 0
        self.obstacle = ""
        checked_at = time.monotonic()
        wait = ProgressWait()
        while not wait.is_over(STALL_TIMEOUT_S):
            snapshot = self.poll()
            if condition(snapshot):
                return True
            status = snapshot.statuses.get(node.node_id)
            if status:
                applied = status.applied_index
            if time.monotonic() - checked_at >= SNAPSHOT_CHECK_S:
                checked_at = time.monotonic()
                self._check_started(node)
                reported = snapshot.health(node.node_id).snapshot_bytes_received
                if reported is not None:
                    received = reported
                previous = self.obstacle
                self.obstacle = self._full_disk(node, snapshot)
                if self.obstacle and self.obstacle != previous:
                    on_notice(f"waiting for {node.name}, because {self.obstacle}")
            wait.record([(applied, received)])
            amount = f"{applied:,} of {snapshot.commit_index:,} entries"
            if received and not applied:
                amount = f"{received / 1e6:,.1f} MB of the snapshot"
            on_progress(f"{node.name}: {amount}", applied, snapshot.commit_index)
        return False

    def wait_for_gateway(self, node: NodeAddress) -> str:
        """Wait while a node's etcd gateway starts. Return why it does not serve, or else ""."""
        problem = None
        self.read()
        for snapshot in self.poll_for(STALL_TIMEOUT_S):
            health = snapshot.health(node.node_id)
            if health.is_reported:  # a busy node may respond late
                problem = gateway_problem(health.gateway)
            if problem is not GATEWAY_STARTING:
                break
        return problem.detail if problem else ""

    def status(self, processes: Processes | None = None) -> ClusterStatus:
        """Return the status, with the entries that this host's nodes could not apply."""
        status = super().status(processes)
        for node in status.nodes:
            node.failed_entry = self._failed_entries.problem_of(node, status.nodes)
        return status

    def save(self) -> None:
        """Cache the polled membership in members.json, so that later commands find all members."""
        write_members_file(self._cluster.data, self.known)

    def _processes(self) -> Processes:
        # The supervisor records the changes that it has followed.
        self.configure(self._cluster.known_members().nodes(self._configured))
        return self._cluster.reports()

    def _full_disk(self, node: NodeAddress, snapshot: ClusterStatus) -> str:
        """Return a message if the node's or the leader's disk is full, or else ""."""
        data = self._cluster.data
        reserve = self._cluster.config.storage.disk_reserve_bytes
        health = snapshot.health(node.node_id)
        if health.disk.is_full or health.disk.is_exhausted:
            return f"the disk of {node.name} is full: free space on {node.host}"
        if not health.is_reported and is_local(node.host):  # it may lack the space even to start
            with suppress(OSError):
                directory = data / node.name if (data / node.name).exists() else data
                if shutil.disk_usage(directory).free < reserve:
                    return f"the disk of {node.name} is full: free space in {directory}"
        leader = snapshot.addresses.get(snapshot.leader)
        if leader and snapshot.health(leader.node_id).disk.is_full:
            return f"the disk of the leader, {leader.name}, is full: delete keys or free space"
        return ""

    def _check_started(self, node: NodeAddress) -> None:
        report = self._cluster.reports().get(node.name)
        if report and report.state is ChildState.REFUSED:
            raise ConfigError(f"{node.name} refused to start: {report.reason}")


def query_nodes(cluster: ClusterHandle) -> dict[str, NodeReport]:
    """Request every node's status. Return a dict from node name to that node's response.

    This does not check that the process that responded belongs to this cluster.
    """
    names = {node.client: node.name for node in cluster.config.nodes}
    nodes = identify(names, configured_encryption(cluster.config))
    return {
        name: node.report for name, node in zip(names.values(), nodes, strict=True) if node.report
    }


def check_identity(cluster: ClusterHandle) -> None:
    """Raise `ConfigError` if a different cluster is listening on this cluster's ports."""
    if cluster_id := cluster.cluster_id:
        for name, response in query_nodes(cluster).items():
            if response.status.cluster_id != cluster_id:
                raise ConfigError(
                    f"{cluster.config.node(name).client} belongs to a different cluster than the"
                    f" one in {cluster.data}: stop the other cluster, or select it with --data"
                )
