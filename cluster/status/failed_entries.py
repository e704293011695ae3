"""Finds out whether a log entry that stops a node is to blame, or only that node's data."""

from collections.abc import Collection, Iterable
from functools import partial
from pathlib import Path

from ...client import Clerk, Status, Target
from ...client._sync.link import perform
from ...client.admin.monitor import NodeStatus
from ...client.admin.nodes import ask_all
from ...client.admin.problems import Problem, failed_entry_problem
from ...host.markers.failed_entry import FailedEntry, FailedEntryFile
from ...messages.client import StatusRequest
from ...messages.peer import SYSTEM_REGION
from ...net.curve import Encryption

TIMEOUT_S = 2.0


class FailedEntries:
    """Reads the markers of the nodes in the directory `data`, and chooses the advice for each."""

    def __init__(self, data: Path, encryption: Encryption) -> None:
        self._data = data
        self._encryption = encryption
        self._applied: set[FailedEntry] = set()  # by a majority, which cannot change again

    def problem_of(self, node: NodeStatus, nodes: Iterable[NodeStatus]) -> Problem | None:
        """Describe the entry that `node`, one of `nodes`, could not apply, if there is one."""
        entry = FailedEntryFile(self._data / node.name).entry
        if entry is None:
            return None
        if entry not in self._applied:
            others = [each for each in nodes if each.name != node.name]
            if has_majority_applied(entry.index, self._statuses(entry.region, others)):
                self._applied.add(entry)
        return failed_entry_problem(entry, is_applied_by_majority=entry in self._applied)

    def _statuses(self, region: int, nodes: list[NodeStatus]) -> list[Status]:
        reports = {node.endpoint: node.report for node in nodes if node.report}
        if region == SYSTEM_REGION or not reports:
            return [report.status for report in reports.values()]
        request = partial(StatusRequest, region=region)
        with Clerk(Target(list(reports), None, self._encryption)) as clerk:
            responses = perform(clerk, ask_all(reports, request, TIMEOUT_S))
        return [each for each in responses.values() if isinstance(each, Status)]


def has_majority_applied(index: int, statuses: Collection[Status]) -> bool:
    """Return whether most voters of a region have applied an entry, judging by their statuses."""
    applied = [status for status in statuses if status.applied_index >= index]
    if not applied:
        return False
    latest = max(applied, key=lambda status: status.applied_index)
    voters = {node for kind, node in latest.members if kind == "voter"}
    return 2 * len(voters.intersection(status.node for status in applied)) > len(voters)
