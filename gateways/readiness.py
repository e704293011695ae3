"""Whether a node lives, and whether it can serve clients: for Kubernetes and load balancers."""

from ..messages.client import Status

UNAPPLIED_MAX = 1_000
"""A node with more committed entries left to apply is not ready: reads would have to wait."""


def why_not_healthy(status: Status | None) -> str:
    """Why the node should be restarted, or nothing; `status` is its answer, if there was one.

    The answer comes from the KVServer, which has asked Raft: so both actors are alive.
    """
    return "" if status else "the node does not answer at its client port"


def why_not_ready(status: Status | None) -> str:
    """Why clients should ask another node, or nothing."""
    if status is None or status.reason:
        return status.reason if status else why_not_healthy(status)
    if not status.leader:
        return "it knows no leader: an election is on, or it reaches no majority"
    unapplied = status.commit_index - status.applied_index
    if unapplied > UNAPPLIED_MAX:
        return f"it has {unapplied:,} entries of its log to apply"
    return ""
