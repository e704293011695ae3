"""Checks whether an operation could cost the cluster its quorum.

Each function returns a description of the risk, or "" if the operation is safe.
"""

from ..config import NodeAddress
from .members import MembersSnapshot


def promotion_risk(snapshot: MembersSnapshot, node: NodeAddress) -> str:
    """Return why promoting this node to a voter would be unsafe, or "" if it is safe.

    It is safe if the existing healthy voters can form the larger quorum without it. A single-node
    cluster is exempt, or it could never grow.
    """
    voters = snapshot.voters - {node.node_id}
    healthy = voters & snapshot.active
    if len(voters) <= 1 or 2 * len(healthy) > len(voters) + 1:
        return ""
    return (
        f"only {len(healthy)} of {len(voters)} voters are healthy, so the cluster would lose its"
        f" quorum if {node.name} became a voter and then failed: start or remove the other voters"
        " first, or use --force"
    )


def removal_risk(snapshot: MembersSnapshot, node_id: int, name: str) -> str:
    """Return a warning if removing this node would leave no healthy majority, or else ""."""
    remaining = snapshot.voters - {node_id}
    healthy = remaining & snapshot.active
    if node_id not in snapshot.voters or 2 * len(healthy) > len(remaining):
        return ""
    return (
        f"without {name}, only {len(healthy)} of {len(remaining)} voters are healthy, which is not"
        " a quorum: start the other voters first, or use --force to remove it once they are back"
    )


def restart_risk(snapshot: MembersSnapshot, node_id: int, name: str) -> str:
    """Return a warning if the cluster would have no quorum while this node restarts, or ""."""
    voters = snapshot.voters
    healthy = voters & snapshot.active - {node_id}
    if node_id not in voters or 2 * len(healthy) > len(voters):
        return ""
    if len(healthy) == len(voters) - 1:
        return (
            f"a cluster of {len(voters)} voters has no quorum while {name} restarts: use --force"
            " to accept the downtime"
        )
    return (
        f"while {name} restarts, only {len(healthy)} of {len(voters)} voters are healthy, which is"
        " not a quorum: start the other voters first, or use --force to accept the downtime"
    )


def rebuild_risk(snapshot: MembersSnapshot, node_id: int, name: str) -> str:
    """Return a warning if the other voters have no quorum, which a wiped node needs to rejoin.

    Returns "" if it is safe to wipe the node.
    """
    return restart_risk(snapshot, node_id, name) and (
        f"too few voters are healthy to continue without {name}, and the quorum is lost"
        " permanently unless the others return with their data: start them first, or use --force"
    )
