"""Checks how busy the nodes are, and names the client that causes the most work."""

from collections.abc import Iterable

from ...client import Clerk, KvorumError, Target
from ...client._sync.link import perform
from ...client.admin.nodes import read_workloads
from ...messages.client import Workload
from ...messages.workload import (
    NO_CULPRIT,
    SATURATED_PERCENT,
    has_significant_work,
    rows_without_secrets,
)
from .checks import CLUSTER, OK, SKIPPED, WARNING, Finding
from .survey import Survey

TIMEOUT_S = 3.0

CHECK = "load"
CULPRIT_FIX = "Slow down or stop that client. `kvorum top` shows the others."
NO_CULPRIT_FIX = "Run `kvorum top` to see who writes, and check the host's load and CPU limits."
UNKNOWN_CAUSE_FIX = "Run `kvorum top` as an administrator to find the cause."


def check_load(survey: Survey, target: Target) -> list[Finding]:
    """Warn of each node that is nearly saturated. Only an administrator is told the client."""
    nodes = [node for node in survey.nodes if node.health.busy_percent is not None]
    if not nodes:
        return [Finding(CHECK, CLUSTER, SKIPPED, "no node is serving")]
    endpoints = [node.endpoint for node in nodes]
    workloads = _read_if_allowed(target.starting_at(endpoints, survey.origin))
    findings = []
    percents = [node.health.busy_percent or 0 for node in nodes]
    for node, percent in zip(nodes, percents, strict=True):
        if percent >= SATURATED_PERCENT:
            cause, fix = _cause_and_fix(workloads.get(node.endpoint))
            findings.append(Finding(CHECK, node.name, WARNING, f"{percent}% busy{cause}", fix))
    detail = f"at most {max(percents)}% busy{_describe_largest(workloads.values())}"
    return findings or [Finding(CHECK, CLUSTER, OK, detail)]


def _cause_and_fix(workload: Workload | None) -> tuple[str, str]:
    if workload is None:
        return "", UNKNOWN_CAUSE_FIX
    if has_significant_work(workload):
        return _describe_largest([workload]), CULPRIT_FIX
    return f"; {NO_CULPRIT}", NO_CULPRIT_FIX


def _read_if_allowed(target: Target) -> dict[str, Workload]:
    try:
        with Clerk(target, timeout=TIMEOUT_S) as clerk:
            return perform(clerk, read_workloads(target.endpoints, timeout=TIMEOUT_S))
    except KvorumError:
        return {}


def _describe_largest(workloads: Iterable[Workload]) -> str:
    rows = rows_without_secrets(filter(has_significant_work, workloads))
    if not rows:
        return ""
    row = rows[0]
    space = f" in {row.space}" if row.space else ""
    user = f" as {row.user}" if row.user else ""
    request = f"{row.operation} of {row.keys}{space}"
    return f"; {row.work_percent:.0f}% of the work: {request} by {row.client}{user}"
