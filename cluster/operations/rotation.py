"""Checks and takes the steps of a key rotation (decision 0085).

A step only rewrites cluster.key in the selected directory. The operator copies that file to the
other hosts, so no request can change a node's key.
"""

import time
from collections.abc import Collection
from pathlib import Path
from typing import NamedTuple

from ...client import Clerk, KvorumError
from ...client._sync.link import perform
from ...client.admin.auth import UserInfo
from ...client.admin.nodes import read_statuses
from ...client.admin.region_info import has_quorum
from ...client.target import operator_target
from ...config import ConfigError, NodeAddress
from ...messages.client import ListedMember, Status
from ...net.keys import FILE, ClusterKey, Stage, client_port_keys, read_key, replace_key
from ...platforms.files import exists
from ..deployment import bundle
from ..handle import ClusterHandle
from ..status.members import GRACE_S, LocalMonitor

FOLLOW_S = 5.0
"""How long a running node gets to notice a new cluster.key. It normally takes a second."""

INSTALL_ADVICE = f"copy the current {FILE} to the host, and run `kvorum key install FILE` there"

Statuses = dict[NodeAddress, Status | None]


class Review(NamedTuple):
    """Who has access to the cluster. The holder of the old key may have changed any of it."""

    members: list[ListedMember]
    users: list[UserInfo]
    is_auth_enabled: bool


def has_key(status: Status | None, key: ClusterKey) -> bool:
    """Return whether a node has reached this key's step of the same rotation."""
    return (
        status is not None
        and status.key_fingerprint == key.fingerprint
        and status.key_generation >= key.generation
    )


def poll_nodes(
    cluster: ClusterHandle, key: ClusterKey | None = None, only: Collection[str] = ()
) -> Statuses:
    """Return the status of all members, or `only` of those with these names.

    If `key` is given, the nodes that respond get some time to reach it.
    """
    started_at = time.monotonic()
    with LocalMonitor(cluster) as monitor:
        while True:
            monitor.poll()
            snapshot = monitor.read()
            waited_s = time.monotonic() - started_at
            statuses = {
                node: snapshot.statuses.get(node_id)
                for node_id, node in sorted(snapshot.addresses.items())
                if snapshot.kind(node_id) != "removed" and (not only or node.name in only)
            }
            are_ready = not key or all(
                has_key(status, key) for status in statuses.values() if status
            )
            is_complete = all(statuses.values()) or waited_s >= GRACE_S
            if (are_ready and is_complete) or waited_s >= FOLLOW_S:
                return statuses


def check_next_step(cluster: ClusterHandle, key: ClusterKey) -> list[str]:
    """Check that the nodes are ready for the step after `key`, and name those that are down.

    Raises:
        ConfigError: The step would cut off a running node, or cost a quorum.
    """
    statuses = poll_nodes(cluster, key)
    if behind := [node.name for node, each in statuses.items() if each and not has_key(each, key)]:
        raise ConfigError(
            f"{cluster.data / FILE} is not in use on {', '.join(behind)}: see `kvorum key status`."
            f" If a member is yours, {INSTALL_ADVICE}. Otherwise remove it, or pass --force, with"
            " which it loses contact with the cluster"
        )
    if key.stage is not Stage.RETIRED and (problem := _quorum_problem(cluster, key)):
        raise ConfigError(
            f"this step could cost a quorum, because {problem}. Start the nodes that are down with"
            f" the current {FILE}, or pass --force to accept the downtime"
        )
    return [node.name for node, status in statuses.items() if not status]


def review(cluster: ClusterHandle, key: ClusterKey) -> Review:
    """Read the members and users, or raise `KvorumError`."""
    with _connect(cluster, key) as clerk:
        members = [member for member in clerk.admin.members() if member.kind != "removed"]
        return Review(members, clerk.admin.users(), clerk.admin.is_auth_enabled())


def install(cluster: ClusterHandle, key: ClusterKey) -> None:
    """Replace cluster.key, and give this directory's nodes time to follow. It is idempotent."""
    replace_key(cluster.data, key)
    if bundle.is_deployment(cluster.data):
        bundle.update_keys(cluster.data)
    if local := {node.name for node in cluster.config.nodes if exists(cluster.data / node.name)}:
        poll_nodes(cluster, key, local)


def advance_unchecked(data: Path) -> ClusterKey:
    """Take the next step without asking or waiting for any node, and return the new key."""
    key = read_key(data).advanced()
    replace_key(data, key)
    return key


def _quorum_problem(cluster: ClusterHandle, key: ClusterKey) -> str:
    try:
        with _connect(cluster, key) as clerk:
            members, regions = clerk.admin.members(), clerk.admin.regions()
            endpoints = [member.client for member in members if member.client]
            statuses = perform(clerk, read_statuses(endpoints))
    except KvorumError as error:
        return f"the cluster cannot be queried ({error})"
    ready = {status.node for status in statuses.values() if status and has_key(status, key)}
    voters = {member.node for member in members if member.kind == "voter"}
    if 2 * len(voters & ready) <= len(voters):
        return f"only {len(voters & ready)} of {len(voters)} voters are ready"
    for region in regions:
        if region.is_serving and not has_quorum(region, ready):
            return f"too few replicas of region {region.id} are ready"
    return ""


def _connect(cluster: ClusterHandle, key: ClusterKey) -> Clerk:
    target = operator_target(cluster.config)
    if key.stage is Stage.SWITCHED:  # an impostor with the old key could hide a user or a member
        encryption = target.encryption._replace(trusted=(client_port_keys(key).public,))
        target = target._replace(encryption=encryption)
    return Clerk(target)
