"""Checks that requests are served while a majority is healthy."""

from collections import defaultdict
from operator import attrgetter

from ..history import Fault, History, Operation
from .findings import Findings, Rule

STALL_S_MAX = 20.0
"""Enough for a restart on a busy machine, or for several elections on disks that take a second."""


def check_availability(history: History, findings: Findings) -> None:
    """Check the reads and the writes of each shard key for long stalls.

    A stall is the time between two successes during which some request was waiting. The time in
    which a fault may have left no majority is not counted.
    """
    streams: dict[tuple[str, str], list[Operation]] = defaultdict(list)
    for call in history.operations:
        if not call.user and (call.writes or call.kind in {"get", "scan"}):
            streams[call.shard, "write" if call.writes else "read"].append(call)
    outages = [fault for fault in history.faults if fault.outage]
    for (shard, kind), calls in streams.items():
        succeeded_at = 0.0
        waiting = []
        calls.sort(key=attrgetter("end"))
        for call in calls:
            waiting.append(call)
            if call.is_ok or call is calls[-1]:
                findings.count(Rule.AVAILABILITY)
                is_long = call.end - succeeded_at > STALL_S_MAX
                stall = _waited(waiting, succeeded_at, outages) if is_long else 0.0
                if stall > STALL_S_MAX:
                    where = f" of {shard}" if shard else ""
                    message = f"no {kind}{where} succeeded for {stall:.0f} s, despite a majority"
                    findings.fail(Rule.AVAILABILITY, message, call, waiting[0])
                succeeded_at = call.end
                waiting = []


def _waited(calls: list[Operation], since: float, outages: list[Fault]) -> float:
    """Return how long at least one of the calls was in progress, apart from the outages."""
    total = 0.0
    for call in sorted(calls, key=attrgetter("start")):
        start = max(since, call.start)
        since = max(since, call.end)
        total += since - start
        for fault in outages:
            overlap_start = max(start, fault.start)
            overlap_end = min(since, fault.start + fault.outage)
            total -= max(0, overlap_end - overlap_start)
    return total
