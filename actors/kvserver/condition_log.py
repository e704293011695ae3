"""Logs the beginning and the end of each alarm, and of each state that refuses writes."""

from collections.abc import Callable, Mapping
from functools import partial
from typing import NamedTuple

from ...concurrency.relay import Relay
from ...host.logging import EventLog
from ...kv.server.server import Server
from ...messages import remedies
from ...messages.errors import ErrorCode
from ...messages.peer import NOBODY

LEADERLESS_MS = 5_000
"""A shorter time without a leader is an ordinary election."""


class _Condition(NamedTuple):
    begins: str  # the names of its two events
    ends: str
    advice: str
    delay_ms: int = 0  # it is logged only once it has lasted this long
    alarm: str | None = None


_DISK_FULL = _Condition("disk_full", "disk_has_space", remedies.DISK_FULL)
_DISK_HUNG = _Condition("disk_hung", "disk_responds", remedies.DISK_HUNG)
_NO_LEADER = _Condition("no_leader", "has_leader", remedies.NO_LEADER, LEADERLESS_MS)
_LEADERLESS_REGIONS = _Condition(
    "regions_without_leader", "regions_have_leaders", remedies.NO_LEADER, LEADERLESS_MS
)
_CLOSED = _Condition("restore_unfinished", "restore_finished", ErrorCode.IMPORTING.message)
_ALARMS = [
    _Condition("alarm_raised", "alarm_ended", advice, alarm=name)
    for name, advice in remedies.ALARMS.items()
]


class ConditionLog:
    """Follows those states. Only the KVServer's thread may use it."""

    def __init__(self, log: EventLog, server: Server, is_disk_hung: Callable[[], bool]) -> None:
        self._log = log
        self._server = server
        self._is_disk_hung = is_disk_hung
        # The log may be on the disk that hangs, and the node must go on answering `kvorum status`.
        self._relay = Relay("kvorum-conditions")
        self._active_since_ms: dict[_Condition, int] = {}
        self._logged: set[_Condition] = set()

    def check_node(self) -> None:
        """Check the node's disk, and its replica of the system region."""
        server = self._server
        self._update(_DISK_FULL, is_active=not server.disk.has_space)
        self._update(_DISK_HUNG, is_active=self._is_disk_hung())
        system = server.system.replica
        self._update(_NO_LEADER, is_active=system.role.leader_id == NOBODY)
        catalog = system.machine.catalog
        self._update(_CLOSED, is_active=bool(catalog.backups.closed_by))
        alarms = catalog.alarm_names
        for condition in _ALARMS:
            self._update(condition, is_active=condition.alarm in alarms)

    def check_regions(self) -> None:
        """Check the regions of sharded spaces. This takes longer, because it visits each one."""
        count = self._server.placement.count_leaderless()
        if count is None:  # only the system region's leader knows, so the condition has not ended
            self._forget(_LEADERLESS_REGIONS)
        else:
            self._update(_LEADERLESS_REGIONS, is_active=count > 0)

    def _update(self, condition: _Condition, *, is_active: bool) -> None:
        if is_active:
            now_ms = self._server.timers.now_ms
            lasted_ms = now_ms - self._active_since_ms.setdefault(condition, now_ms)
            if lasted_ms >= condition.delay_ms and condition not in self._logged:
                self._logged.add(condition)
                self._write(condition.begins, condition, {"advice": condition.advice})
        elif condition in self._active_since_ms:
            if condition in self._logged:
                self._write(condition.ends, condition, {})
            self._forget(condition)

    def _forget(self, condition: _Condition) -> None:
        self._active_since_ms.pop(condition, None)
        self._logged.discard(condition)

    def _write(self, event: str, condition: _Condition, fields: Mapping[str, str]) -> None:
        alarm = {"alarm": condition.alarm} if condition.alarm else {}
        self._relay.post(partial(self._log.event, event, "warning", **alarm, **fields))
