"""Raises the cluster's feature level once all members run a version that supports it.

The feature level determines which commands the log may contain. A node that supports a higher level
than the cluster's keeps reporting that to the leader, which records the lowest level of all members
in the Raft log. The level never falls, so a node cannot be downgraded afterwards.
"""

from ...messages.peer import NOBODY, SupportedLevel
from ..state.machine import StateMachine

REPORT_INTERVAL_MS = 1_000

REPORT_TTL_MS = 3 * REPORT_INTERVAL_MS
"""A report expires after this long, because its sender may have been downgraded since."""

FIRST_REPORTS_MS_MAX = 2 * REPORT_INTERVAL_MS
"""How long a new cluster waits for reports. A member that is down, or at level 1, sends none."""


class FeatureLevelNegotiation:
    """Tracks the feature level (log format version) that each member supports.

    Followers report theirs to the leader, which enables a level once all members support it.
    """

    def __init__(self, region: int, server_id: int, *, is_new_cluster: bool = False) -> None:
        self._region = region
        self._server_id = server_id
        self._reports: dict[int, tuple[int, int]] = {}  # by server: its level, and when it came
        self._reported_to = NOBODY
        self._reported_at_ms = 0
        self._is_new_cluster = is_new_cluster
        self._waiting_since_ms: int | None = None

    def on_report(self, message: SupportedLevel, now_ms: int) -> None:
        """Record the highest feature level (log format version) that another member supports."""
        self._reports[message.source] = message.level, now_ms

    def turn(self, now_ms: int, machine: StateMachine, leader: int) -> list[SupportedLevel]:
        """Return the messages, if any, that report this node's feature level to the leader.

        The feature level is the newest log format that the node supports. It is reported
        periodically and after a leader change, until the cluster uses that format.
        """
        if machine.supported_level <= machine.feature_level or leader in (NOBODY, self._server_id):
            return []
        if leader == self._reported_to and now_ms - self._reported_at_ms < REPORT_INTERVAL_MS:
            return []
        self._reported_to, self._reported_at_ms = leader, now_ms
        return [SupportedLevel(self._region, self._server_id, leader, machine.supported_level)]

    def awaits_first_reports(self, now_ms: int, machine: StateMachine) -> bool:
        """Return whether the leader of a new cluster should hold back its first entry.

        That entry then has the members' level, so the first client can already use every feature.
        """
        if not self._is_new_cluster or not machine.is_unused:
            return False
        if machine.supported_level <= machine.feature_level:  # nobody would report
            return False
        if self._waiting_since_ms is None:
            self._waiting_since_ms = now_ms
        silent = machine.membership.servers() - {self._server_id, *self._reports}
        return bool(silent) and now_ms - self._waiting_since_ms < FIRST_REPORTS_MS_MAX

    def agreed_level(self, now_ms: int, machine: StateMachine) -> int:
        """Return the highest feature level (log format version) that all members support.

        If a member has not reported its level, return the level that is currently in use.
        """
        if machine.supported_level <= machine.feature_level:
            return machine.feature_level
        levels = [machine.supported_level]
        for member in machine.membership.servers() - {self._server_id}:
            level, received_ms = self._reports.get(member, (0, 0))
            levels.append(level if now_ms - received_ms < REPORT_TTL_MS else 0)
        return max(machine.feature_level, min(levels))
