"""The problems that a running node reports in its counters.

`kvorum status`, `kvorum doctor`, /readyz and the web page all get them from `node_problems`, so
they agree on what is wrong.
"""

from collections.abc import Mapping
from typing import NamedTuple


class Problem(NamedTuple):
    """Something on one node that needs an operator's attention."""

    check: str  # its name in `kvorum doctor`, and in /readyz?exclude=NAME
    detail: str
    fix: str
    fails_readiness: bool


DISK_HUNG = Problem(
    check="disk",
    detail="the disk is hung, so the node cannot store writes",
    fix="Check the disk and the kernel's log, or replace the node. Do not stop another node.",
    fails_readiness=True,
)

DISK_FULL = Problem(
    check="free space",
    detail="the disk is full, so the node rejects writes",
    fix="Delete other files, enlarge the disk, or delete keys.",
    fails_readiness=False,  # clients must still reach the node, to read and to delete keys
)


def node_problems(counters: Mapping[str, int]) -> list[Problem]:
    """Return a node's problems, the most serious first. An older node may lack some counters."""
    problems = []
    if counters.get("disk_hung"):
        problems.append(DISK_HUNG)
    if counters.get("disk_full"):
        problems.append(DISK_FULL)
    return problems
