"""Liveness and readiness checks for Kubernetes and load balancers."""

from collections.abc import Collection

from ..client import Status
from ..client.admin.problems import closed_problem, readiness_problems
from ..messages.health import NodeHealth, RegionsReport

UNAPPLIED_MAX = 1_000
"""The most committed but unapplied entries that a node may have and still report ready.

With a larger backlog, reads would have to wait for the node to catch up.
"""


def health_problem(status: Status | None) -> str:
    """Return why the node should be restarted, or an empty string if it is healthy.

    `status` is None if the node did not respond. Producing a status involves both the state machine
    thread and the Raft thread, so any response shows that both are running.
    """
    return "" if status else "the node does not respond on its client port"


def region_summary(regions: RegionsReport) -> str:
    """Return a line that counts the regions, and those without a leader or enough replicas.

    The result is "" if there are no sharded spaces. The last two counts are "unknown" unless
    `regions` comes from the leader of the system region.
    """
    if regions.total is None:
        return ""
    leaderless = "unknown" if regions.without_leader is None else regions.without_leader
    short = "unknown" if regions.short_of_replicas is None else regions.short_of_replicas
    return f"regions: {regions.total}, without a leader: {leaderless}, short of replicas: {short}"


def readiness_problem(
    status: Status | None, health: NodeHealth, excluded: Collection[str] = ()
) -> str:
    """Return why the node cannot serve clients now, or an empty string if it can.

    A `Problem` is ignored if `excluded` names its check.
    """
    if status is None or status.reason:
        return status.reason if status else health_problem(status)
    for problem in readiness_problems(status, health):
        if problem.readiness_check not in excluded:
            return problem.detail
    closed = closed_problem(status.importing)
    if closed and closed.readiness_check not in excluded:
        return f"{closed.detail}. {closed.fix}"
    if not status.leader:
        return "no leader: an election is in progress, or the node cannot reach a quorum"
    unapplied = status.commit_index - status.applied_index
    if unapplied > UNAPPLIED_MAX:
        return f"catching up: {unapplied:,} committed entries are not applied yet"
    return ""
