"""Checks whether an operation could cost the cluster its quorum.

Each function returns a description of the risk, or "" if the operation is safe.
"""

from ..config import NodeAddress
from .members import MembersSnapshot


def promotion_risk(snapshot: MembersSnapshot, node: NodeAddress) -> str:
    """Return a warning if promoting this node to a voter would be unsafe, or "" if it is safe.

    Adding a voter can raise the quorum size. The promotion is safe if the voters that are healthy
    now are enough for that new quorum. A single-node cluster is exempt, because it could otherwise
    never grow.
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
    """Return a warning if removing this node would lose the quorum, or "" if removal is safe."""
    remaining = snapshot.voters - {node_id}
    healthy = remaining & snapshot.active
    if node_id not in snapshot.voters or 2 * len(healthy) > len(remaining):
        return ""
    return (
        f"without {name}, only {len(healthy)} of {len(remaining)} voters are healthy, which is not"
        " a quorum: start the other voters first, or use --force to remove it once they are back"
    )


def restart_risk(snapshot: MembersSnapshot, node_id: int, name: str) -> str:
    """Return a warning if restarting this node would lose the quorum, or "" if it is safe."""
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
    """Return a warning if wiping this node would be unsafe, or "" if it is safe.

    A wiped node can rejoin only if the other voters have a quorum without it.
    """
    return restart_risk(snapshot, node_id, name) and (
        f"too few voters are healthy to continue without {name}, and the quorum is lost"
        " permanently unless the others return with their data: start them first, or use --force"
    )
