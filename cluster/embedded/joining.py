"""Adds a host to a running cluster, given the address of a member and the cluster key."""

import logging
import time
from collections.abc import Sequence
from typing import NamedTuple

from ...client import Clerk, ErrorCode, KvorumError, Target, Unavailable
from ...client._sync.link import perform
from ...client.admin.monitor import identify
from ...client.admin.nodes import read_statuses
from ...client.target import TIMEOUT_S
from ...config import NodeAddress, is_loopback, member_address
from ...net.addresses import is_local
from ...net.curve import ALWAYS, Encryption, configured_encryption
from ...net.keys import ClusterKey, KeySource
from ..handle import ClusterHandle
from ..status.members import GRACE_S, LocalMonitor
from .directory import node_at
from .errors import ClusterUnreachable, ForeignDirectory, OpenError, WrongKey

logger = logging.getLogger("kvorum")

JOIN_TIMEOUT_S = 10.0

VOTERS_MIN = 3
"""Learners are promoted once there are this many members. Two voters would tolerate no failure."""


class RemoteCluster(NamedTuple):
    """A running cluster, as its leader describes it."""

    key: ClusterKey
    name: str
    members: tuple[NodeAddress, ...]
    unused_id: int

    def member_at(self, endpoint: str) -> NodeAddress | None:
        return next((node for node in self.members if node.client.lower() == endpoint), None)


def find_cluster(endpoints: Sequence[str], key: ClusterKey) -> RemoteCluster:
    """Read a cluster's members, or raise `WrongKey` or `ClusterUnreachable`."""
    deadline, hosts = time.monotonic() + JOIN_TIMEOUT_S, ", ".join(endpoints)
    wrong_key = WrongKey(
        f"the key was rejected by {hosts}: check the address, and pass the output of `kvorum key"
        " export` on that host"
    )
    with Clerk(_target(endpoints, key), timeout=TIMEOUT_S) as clerk:
        while True:
            try:
                current = clerk.admin.members()
                statuses = perform(clerk, read_statuses(member.client for member in current))
                for endpoint, status in statuses.items():
                    if status and (
                        status.cluster_id != key.cluster or status.key_generation > key.generation
                    ):
                        raise wrong_key
                    if status and status.role == "leader":
                        return _describe(clerk, endpoint, key, status.cluster)
                reason = "it has no leader"
            except Unavailable as error:
                if error.code is ErrorCode.HUNG_UP:
                    raise wrong_key from None
                reason = str(error)
            if time.monotonic() >= deadline:
                raise ClusterUnreachable(f"cannot reach the cluster at {hosts}: {reason}")


def register(cluster: RemoteCluster, endpoint: str) -> tuple[RemoteCluster, NodeAddress]:
    """Add a learner at `endpoint`, and return the updated cluster and that member.

    If a member already has the address, this host has lost its disk and takes that member's place.
    """
    endpoints = [member.client for member in cluster.members]
    deadline = time.monotonic() + JOIN_TIMEOUT_S
    while not (node := cluster.member_at(endpoint)):
        new = node_at(endpoint, cluster.unused_id)
        try:
            with Clerk(_target(endpoints, cluster.key)) as clerk:
                fields = new.node_id, new.name, new.client, new.peer
                clerk.admin.set_member(*fields, learner=True, new=True)
        except KvorumError as error:  # usually, another host has just taken the ID
            if time.monotonic() >= deadline:
                raise OpenError(f"could not confirm that {endpoint} was added: {error}") from error
        cluster = find_cluster(endpoints, cluster.key)
    return cluster, node


def check_reachable(cluster: RemoteCluster, host: str) -> None:
    """Raise `OpenError` if the members evidently could not connect to `host`."""
    if is_loopback(host) and not all(is_local(member.host) for member in cluster.members):
        raise OpenError(f"the other hosts cannot reach {host}: pass this host's network address")


def check_not_a_copy(cluster: ClusterHandle, endpoints: Sequence[str]) -> None:
    """Raise `ForeignDirectory` if a single node's cluster is running elsewhere without it.

    The node would elect itself, and accept writes that the other hosts never see.
    """
    if cluster.known_members().updated or len(cluster.config.nodes) > 1:
        return
    node_id = cluster.config.nodes[0].node_id
    others = identify(endpoints, configured_encryption(cluster.config)) if endpoints else []
    reports = {node.endpoint: node.report for node in others if node.report}
    for endpoint, report in reports.items():
        voters = {node for kind, node in report.status.members if kind == "voter"}
        other_voters = {*voters, report.status.leader} - {0, node_id}  # 0 means no leader
        if report.status.node == node_id or other_voters:
            raise ForeignDirectory(
                f"{cluster.data} is a copy from the cluster that is running at {endpoint}: join"
                " with an empty directory"
            )


def wait_until_joined(cluster: ClusterHandle) -> None:
    """Give a new member some time to catch up, and the learners to be promoted."""
    node = cluster.config.node(cluster.embedded_node)
    down_at = time.monotonic() + GRACE_S  # a member that is silent until then is down
    with LocalMonitor(cluster) as monitor:
        for snapshot in monitor.poll_for(JOIN_TIMEOUT_S):
            status, running = snapshot.statuses.get(node.node_id), snapshot.statuses.keys()
            voting = snapshot.voters & snapshot.participating
            is_settled = len(running) < VOTERS_MIN or running <= voting
            has_heard_all = len(running) >= len(cluster.config.nodes) or time.monotonic() >= down_at
            if status and status.applied_index and is_settled and has_heard_all:
                return
    logger.warning(
        "%s is still joining: see `kvorum status --data %s`, and check that the other hosts can"
        " reach %s and %s",
        *(node.name, cluster.data, node.client, node.peer),
    )


def _describe(clerk: Clerk, leader: str, key: ClusterKey, name: str) -> RemoteCluster:
    listed = clerk.admin.members(leader)
    members = tuple(
        # The peer port of an initial member is not replicated.
        member_address(member) or node_at(member.client, member.node, member.name)
        for member in listed
        if member.kind != "removed" and member.client
    )
    unused_id = max(member.node for member in listed) + 1
    while any(member.name == f"node{unused_id}" for member in members):
        unused_id += 1
    return RemoteCluster(key, name, members, unused_id)


def _target(endpoints: Sequence[str], key: ClusterKey) -> Target:
    source = KeySource(key)
    return Target(list(endpoints), source.operator(), Encryption(ALWAYS, source))
