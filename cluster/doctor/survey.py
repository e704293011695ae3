"""Collects what the nodes report about themselves, and what can be measured on this host."""

import os
import shutil
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

from ...actors.node.reported_settings import reported_settings
from ...client import Target
from ...client.admin.monitor import ClusterMonitor, ClusterStatus, NodeStatus, identify, monitor_of
from ...client.target import TIMEOUT_S, operator_target
from ...config import Config, NodeAddress, is_loopback
from ...kv.clerk.addresses import Origin
from ...messages.health import NOT_REPORTED, NodeHealth, RegionsReport, health_of
from ...net.addresses import is_free, is_local
from ...net.curve import configured_encryption
from ...platforms.descriptors import descriptor_limit_of, hard_descriptor_limit
from ...platforms.processes import command_line
from ...platforms.sodium import is_slowed_by_avx512, sodium_without_avx512
from ..handle import ClusterHandle
from ..status.failed_entries import FailedEntries
from .probes import PROBE_S, connect_time_ms, heartbeat_times_ms, in_background, sync_times_ms

CONNECT_S = 2.0
"""How long the connections to a node's peer port may take."""

LOOKUP_S = 1.0


@dataclass
class NodeFacts(NodeStatus):
    """A node's status, and what can be found out about it from this host."""

    is_local: bool = False
    has_data: bool = False  # on this host
    is_member: bool = False
    is_unreachable_leader: bool = False
    health: NodeHealth = NOT_REPORTED  # reported, or else found locally
    busy_ports: list[int] = field(default_factory=list)  # in use although the node is not running
    connection: tuple[float, bool] | OSError | None = None  # see `connect_time_ms`

    @property
    def is_on_network(self) -> bool:
        """Whether it listens beyond loopback. If it does not say, its address decides."""
        reported = self.health.listeners.is_on_network
        return not is_loopback(self.address.host) if reported is None else reported


@dataclass
class Survey:
    """The facts that `kvorum doctor` has collected about a cluster and its nodes."""

    nodes: list[NodeFacts]
    config: Config | None = None  # None for a remote cluster
    can_connect: bool = True  # False if the cluster's public key is needed, and unknown
    leader: NodeFacts | None = None
    heartbeats_ms: Mapping[int, float | None] = field(default_factory=dict)
    syncs_ms: list[float] | OSError | None = None  # on this host
    has_slow_encryption: bool = False  # on this host
    status: ClusterStatus | None = None

    @property
    def origin(self) -> Origin | None:
        return self.status.origin if self.status else None

    @property
    def leader_health(self) -> NodeHealth:
        return self.leader.health if self.leader else NOT_REPORTED

    @property
    def regions(self) -> RegionsReport:
        """What the leader reports about the regions."""
        return self.leader_health.regions

    @property
    def is_new(self) -> bool:
        """Whether the cluster seems not to have been bootstrapped yet."""
        has_run = any(
            node.report.status.term if node.report else node.has_data for node in self.nodes
        )
        return not has_run and any(node.is_local or node.report for node in self.nodes)


def survey_remote(target: Target, timeout_s: float = TIMEOUT_S) -> Survey:
    """Survey the cluster at the target's endpoints, using only what its nodes report."""
    given = identify(target.endpoints, target.encryption, timeout_s)
    with monitor_of(given, target.encryption, with_counters=True, timeout_s=timeout_s) as monitor:
        survey = _survey(monitor.read_settled(), target, timeout_s)
    found = {node.endpoint for node in survey.nodes}
    for node in given:
        endpoint = node.endpoint
        report = node.report
        if report and report.status.cluster_id != monitor.known.cluster_id:
            survey.nodes.append(
                NodeFacts(node.address._replace(name=endpoint, node_id=0), is_foreign=True)
            )
        elif not report and endpoint not in found:
            survey.nodes.append(NodeFacts(**vars(node)))
    return survey


def survey_local(cluster: ClusterHandle, timeout_s: float = TIMEOUT_S) -> Survey:
    """Survey this host and the cluster that its config describes. No node needs to be running."""
    config, encryption = cluster.config, configured_encryption(cluster.config)
    lookups = {
        each.name: in_background(partial(is_local, each.host), LOOKUP_S) for each in config.nodes
    }
    connections = {
        each.name: in_background(partial(connect_time_ms, each.host, each.peer_port), CONNECT_S)
        for each in config.nodes
    }
    directory = next(filter(os.path.exists, (cluster.data, *cluster.data.parents)))
    syncs = in_background(partial(sync_times_ms, directory), 2 * PROBE_S)
    known = cluster.known_members()
    with ClusterMonitor(
        config.cluster, config.nodes, known, encryption, with_counters=True, timeout_s=timeout_s
    ) as monitor:
        survey = _survey(monitor.read_settled(), operator_target(config), timeout_s)
    survey.config = config
    survey.can_connect = all(map(monitor.can_connect, config.nodes))
    failed_entries = FailedEntries(cluster.data, encryption)
    for node in survey.nodes:
        if node.name in lookups:
            node.has_data = os.path.exists(cluster.data / node.name / "member")  # noqa: PTH110
            node.failed_entry = failed_entries.problem_of(node, survey.nodes)
            node.is_local = node.has_data or lookups[node.name]() is True
            node.connection = None if node.is_local else connections[node.name]()
        if node.is_local and not node.health.is_reported:
            _inspect_locally(node, config, directory)
    if any(node.is_local for node in survey.nodes):
        survey.syncs_ms = syncs()
        survey.has_slow_encryption = is_slowed_by_avx512() and not sodium_without_avx512()
    return survey


def _survey(status: ClusterStatus, target: Target, timeout_s: float) -> Survey:
    """Start a survey of the nodes that have not been removed, and time the leader's heartbeats."""
    nodes = {each.id: NodeFacts(**vars(each)) for each in status.nodes}
    for node_id, member in status.listed.items():
        if member.kind == "removed":
            nodes.pop(node_id, None)
        else:  # the list may lack its address
            unknown = NodeAddress(member.name or f"node {node_id}", node_id, "", 0, 0)
            nodes.setdefault(node_id, NodeFacts(unknown)).is_member = True
    for node in nodes.values():
        node.health = node.report.health if node.report else NOT_REPORTED
    if status.unreachable_leader:
        nodes[status.unreachable_leader.id].is_unreachable_leader = True
    survey = Survey([nodes[node_id] for node_id in sorted(nodes)], leader=nodes.get(status.leader))
    survey.status = status
    followers = [
        node for node in status.statuses.keys() - {status.leader} if status.is_member(node)
    ]
    if survey.leader and followers:
        anonymous = target._replace(credentials=None)
        leader = anonymous.starting_at([survey.leader.endpoint], status.origin)
        survey.heartbeats_ms = heartbeat_times_ms(leader, followers, timeout_s)
    return survey


def _inspect_locally(node: NodeFacts, config: Config, directory: Path) -> None:
    """Fill in the settings, disk space and file limit of a local node that reported no metrics.

    They are read from the config and the operating system. If the node did not respond at all, this
    also records which of its ports are in use.
    """
    health = health_of(dict(reported_settings(config, node.address)))
    disk = health.disk
    with suppress(OSError):
        usage = shutil.disk_usage(directory)
        disk = disk._replace(free_bytes=usage.free, size_bytes=usage.total)
    limit = None
    if node.report:  # it is bootstrapping or repairing itself
        # If the node runs in a container, the PID is that of another process on this host.
        pid = node.report.status.pid
        if node.name in command_line(pid):
            limit = descriptor_limit_of(pid)
    else:
        binds = [config.listen_address(node.address, each) for each in config.ports(node.address)]
        # The address may not be this host's if the node runs in a container.
        node.busy_ports = [
            port for host, port in binds if is_local(host) and not is_free(port, host)
        ]
        if not node.busy_ports:  # or else the node may be running, with a limit of its own
            limit = hard_descriptor_limit()
    node.health = health._replace(disk=disk, open_files_max=limit)
