"""Helpers for tools that monitor a cluster, such as the supervisor and `kvorum status`."""

from collections.abc import Iterable
from typing import NamedTuple

from ...config import NodeAddress
from ...messages.client import Status


class Leadership(NamedTuple):
    """The leader's name, or None if there is none, and the highest known term."""

    leader: str | None
    term: int


def leadership(statuses: Iterable[Status]) -> Leadership:
    """Return the current leader and term, given the statuses of several nodes.

    Only the highest term counts, because a partitioned node may still claim to lead an older term.
    """
    statuses = list(statuses)
    term = max((status.term for status in statuses), default=0)
    leaders = [each.name for each in statuses if each.role == "leader" and each.term == term]
    return Leadership(leaders[0] if leaders else None, term)


def is_from(status: Status, cluster: str, cluster_id: str, node: NodeAddress) -> bool:
    """Return whether a status response came from the expected node and cluster.

    `cluster` is the cluster's name. `cluster_id` is compared only if it is not empty.
    """
    is_same_cluster = cluster_id in ("", status.cluster_id)
    return is_same_cluster and (status.cluster, status.name, status.node) == (cluster, *node[:2])


def status_fields(status: Status | None) -> dict[str, object]:
    """Return one node's JSON fields for `status --json`.

    If the node did not respond, `alive` is False and all other fields are None.
    """
    return {
        "alive": status is not None,
        "pid": status.pid if status else None,
        "role": status.role if status else None,
        "term": status.term if status else None,
        "commit": status.commit_index if status else None,
        "applied": status.applied_index if status else None,
        "last": status.last_index if status else None,
        "reason": (status.reason or None) if status else None,
    }


def draining_nodes(statuses: Iterable[Status]) -> set[int]:
    """Return the IDs of the nodes that are being removed but still hold region replicas.

    The answer is taken from the status with the highest applied index.
    """
    latest = max(statuses, key=lambda status: status.applied_index, default=None)
    return {node for kind, node in latest.members if kind == "draining"} if latest else set()
