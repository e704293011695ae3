"""Checks a history against Kvorum's guarantees. It shares no code with the store.

Read this file first, which runs the checks, and then `replay.py`.
"""

from collections import defaultdict
from typing import Literal, NamedTuple

from ..history import BANK, History, Operation
from .availability import check_availability
from .bank import check_bank
from .expiry import check_expiry
from .findings import Findings, Rule
from .permissions import check_permissions
from .recipes import check_fences, check_holders, check_queue, check_scheduler, check_tokens
from .replay import Replay
from .transactions import check_client_order, check_real_time, check_results
from .watches import check_watches

CHECKS = (
    check_results,
    check_real_time,
    check_client_order,
    check_watches,
    check_tokens,
    check_fences,
    check_holders,
    check_queue,
    check_scheduler,
    check_permissions,
)

WRITES_MIN = 100
"""A run with fewer acknowledged writes proves too little to pass."""


class Verdict(NamedTuple):
    """The result of checking a history."""

    result: Literal["passed", "failed", "incomplete"]
    summary: str
    findings: Findings


def check(history: History) -> Verdict:
    """Check every rule. A violation counts even if the run did not finish."""
    findings, unchecked = Findings(), 0
    shards: dict[str, list[Operation]] = defaultdict(list)
    for operation in history.operations:
        shards[operation.shard].append(operation)
    disturbances = [each.end for each in history.faults] + [each.time for each in history.leaders]
    check_availability(history, findings)
    check_bank(shards.pop(BANK, []), findings)
    for operations in shards.values():
        replay = Replay(operations, findings)
        for check_rules in CHECKS:
            check_rules(replay, findings)
        check_expiry(replay, findings, calm_since=max(disturbances, default=0))
        unchecked += sum(each.revision > replay.horizon for each in replay.completed)
    faults = "1 fault" if len(history.faults) == 1 else f"{len(history.faults)} faults"
    scope = f"{len(history.operations):,} operations under {faults}"
    if findings.failures:
        rules = ", ".join(rule.label for rule in Rule if findings.failures[rule])
        return Verdict("failed", f"{scope} violated {rules}", findings)
    if problem := history.end.problem or _missing_evidence(history, findings, unchecked):
        return Verdict("incomplete", f"no violation in {scope}, but {problem}", findings)
    return Verdict("passed", f"all guarantees held in {scope}", findings)


def _missing_evidence(history: History, findings: Findings, unchecked: int) -> str:
    if unchecked:
        return f"no watch covers the revisions of {unchecked:,} operations"
    if (writes := findings.checks[Rule.EXACTLY_ONCE]) < WRITES_MIN:
        return f"too few writes succeeded to prove anything ({writes} of at least {WRITES_MIN})"
    active = {each.workload for each in history.operations if each.is_ok and each.succeeded}
    if idle := [name for name in history.settings.workloads if name not in active]:
        return f"no operation succeeded in these workloads: {', '.join(idle)}"
    if history.settings.faults and not history.faults:
        return "the run was too short for any fault"
    return ""
