"""Permission changes.

They are recorded in the unsharded space, and checked only there. A region may honor a revoked
permission for a while (docs/guides/operations/security.md).
"""

from bisect import bisect_right

from .findings import Findings, Rule
from .replay import Replay


def check_permissions(replay: Replay, findings: Findings) -> None:
    changes = [each for each in replay.operations if each.kind in {"allow", "deny"}]
    for write in replay.operations:
        if not (write.user and write.writes):
            continue
        index = bisect_right(changes, write.end, key=lambda each: each.start)
        last = changes[index - 1] if index else None
        if last and last.kind == "deny" and last.is_ok and last.end < write.start:
            findings.count(Rule.PERMISSIONS)
            if write.is_ok:
                message = f"{write.user} wrote after its permission had been revoked"
                findings.fail(Rule.PERMISSIONS, message, write, last)
