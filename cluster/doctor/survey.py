"""Collects what the nodes report about themselves, and what can be measured on this host."""

import os
import shutil
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

from ...client import Target
from ...client.status import NodeReport, is_from, latest_members, leadership, poll_once
from ...config import Config, NodeAddress
from ...host.settings import reported_settings
from ...net.addresses import is_free, is_local
from ...net.curve import Encryption, configured_encryption
from ...platforms import command_line, descriptor_limit_of, hard_descriptor_limit
from ..local.handle import ClusterHandle
from .probes import PROBE_S, connect_time_ms, heartbeat_times_ms, in_background, sync_times_ms

POLL_S = 2.0
"""How long a node has to report its status."""

LOOKUP_S = 1.0


@dataclass
class NodeFacts:
    """What is known about one node."""

    name: str
    endpoint: str
    id: int = 0  # 0 if unknown
    address: NodeAddress | None = None  # None if it is not in this host's config
    is_local: bool = False
    has_data: bool = False  # on this host
    is_member: bool = False
    is_foreign: bool = False  # another cluster or node responded at its address
    incompatibility: str = ""  # names both versions if they keep its report from being read
    report: NodeReport | None = None
    counters: Mapping[str, int] = field(default_factory=dict)  # reported, or else found locally
    busy_ports: list[int] = field(default_factory=list)  # in use although the node is not running
    connection: tuple[float, bool] | OSError | None = None  # see `connect_time_ms`


@dataclass
class Survey:
    """The facts that `kvorum doctor` has collected about a cluster and its nodes."""

    nodes: list[NodeFacts]
    config: Config | None = None  # None for a remote cluster
    can_connect: bool = True  # False if the cluster's public key is needed, and unknown
    leader: NodeFacts | None = None
    heartbeats_ms: Mapping[int, float | None] = field(default_factory=dict)
    syncs_ms: list[float] | OSError | None = None  # on this host

    @property
    def is_new(self) -> bool:
        """Whether the cluster seems not to have been bootstrapped yet."""
        has_run = any(
            node.report.status.term if node.report else node.has_data for node in self.nodes
        )
        return not has_run and any(node.is_local or node.report for node in self.nodes)


def survey_remote(target: Target) -> Survey:
    """Survey the cluster at the target's endpoints, using only what its nodes report."""
    nodes = [NodeFacts(endpoint, endpoint) for endpoint in dict.fromkeys(target.endpoints)]
    _poll(nodes, target.encryption)
    ids = [node.report.status.cluster_id for node in nodes if node.report]
    by_id: dict[object, NodeFacts] = {}  # several endpoints may lead to one node
    for node in nodes:
        if node.report and node.report.status.cluster_id != max(ids, key=ids.count):
            node = NodeFacts(node.endpoint, node.endpoint, is_foreign=True)  # noqa: PLW2901
        by_id.setdefault(node.id or node.endpoint, node)
    return _complete(Survey(list(by_id.values())), target.encryption)


def survey_local(cluster: ClusterHandle) -> Survey:
    """Survey this host and the cluster that its config describes. No node needs to be running."""
    config, encryption = cluster.config, configured_encryption(cluster.config)
    nodes = [NodeFacts(each.name, each.client, each.node_id, each) for each in config.nodes]
    survey = Survey(nodes, config, all(_can_connect(node, encryption) for node in nodes))
    lookups = [in_background(partial(is_local, each.host), LOOKUP_S) for each in config.nodes]
    connections = [
        in_background(partial(connect_time_ms, each.host, each.peer_port), POLL_S)
        for each in config.nodes
    ]
    directory = next(filter(os.path.exists, (cluster.data, *cluster.data.parents)))
    syncs = in_background(partial(sync_times_ms, directory), 2 * PROBE_S)
    _poll(nodes, encryption)
    for node, address, lookup, connection in zip(
        nodes, config.nodes, lookups, connections, strict=True
    ):
        status = node.report and node.report.status
        if status and not is_from(status, config.cluster, cluster.cluster_id, address):
            node.name, node.id, node.is_foreign = address.name, address.node_id, True
            node.report, node.counters = None, {}
        node.has_data = os.path.exists(cluster.data / node.name / "member")  # noqa: PTH110
        node.is_local = node.has_data or lookup() is True
        node.connection = None if node.is_local else connection()
        if node.is_local and not node.counters:
            _inspect_locally(node, config, directory)
    if any(node.is_local for node in nodes):
        survey.syncs_ms = syncs()
    return _complete(survey, encryption)


def _can_connect(node: NodeFacts, encryption: Encryption) -> bool:
    return bool(encryption.trusted) or not encryption.covers(node.endpoint)


def _poll(nodes: list[NodeFacts], encryption: Encryption) -> None:
    endpoints = {node.endpoint: node.endpoint for node in nodes if _can_connect(node, encryption)}
    incompatible: dict[str, str] = {}
    reports = poll_once(endpoints, POLL_S, encryption, incompatible, with_counters=True)
    for node in nodes:
        node.incompatibility = incompatible.get(node.endpoint, "")
        if report := reports.get(node.endpoint):
            node.report, node.counters = report, report.counters
            node.name, node.id = report.status.name, report.status.node


def _complete(survey: Survey, encryption: Encryption) -> Survey:
    """Complete the survey from the membership that its nodes report.

    Add the members that it lacks, drop removed ones, and time the leader's heartbeats.
    """
    nodes, discovered = survey.nodes, []
    for member in latest_members(node.report for node in nodes if node.report)[1]:
        matches = [node for node in nodes if node.id == member.node] or [
            node for node in nodes if not node.id and node.endpoint == member.client
        ]
        if member.kind == "removed":
            nodes[:] = [node for node in nodes if node not in matches]
        elif matches:
            matches[0].id, matches[0].is_member = member.node, True
        else:
            label = member.name or f"node {member.node}"
            discovered.append(NodeFacts(label, member.client, member.node, is_member=True))
    _poll([node for node in discovered if node.endpoint], encryption)
    nodes += discovered
    nodes.sort(key=lambda node: node.id)
    name = leadership(node.report.status for node in nodes if node.report).leader
    survey.leader = next((node for node in nodes if node.report and node.name == name), None)
    followers = [node.id for node in nodes if node.report and node.is_member and node.name != name]
    if survey.leader and followers:
        leader = Target([survey.leader.endpoint], None, encryption)
        survey.heartbeats_ms = heartbeat_times_ms(leader, followers)
    return survey


def _inspect_locally(node: NodeFacts, config: Config, directory: Path) -> None:
    """Fill in the settings, disk space and file limit of a local node that reported no metrics.

    They are read from the config and the operating system. If the node did not respond at all, this
    also records which of its ports are in use.
    """
    assert node.address is not None
    counters = dict(reported_settings(config, node.address))
    with suppress(OSError):
        disk = shutil.disk_usage(directory)
        counters |= {"disk_free_bytes": disk.free, "disk_size_bytes": disk.total}
    if node.report:  # it is bootstrapping or repairing itself
        counters |= _descriptor_limit(node.report.status.pid, node.name)
    else:
        binds = [config.listen_address(node.address, each) for each in config.ports(node.address)]
        # The address may not be this host's if the node runs in a container.
        node.busy_ports = [
            port for host, port in binds if is_local(host) and not is_free(port, host)
        ]
        if not node.busy_ports:  # or else the node may be running, with a limit of its own
            counters["open_files_max"] = hard_descriptor_limit()
    node.counters = counters


def _descriptor_limit(pid: int, name: str) -> dict[str, int]:
    # If the node runs in a container, the PID is that of another process on this host.
    if (limit := descriptor_limit_of(pid)) and name in command_line(pid):
        return {"open_files_max": limit}
    return {}
