"""Transfers between accounts in different regions, which share no revisions to replay.

Each transfer also counts itself, so every read of all accounts shows how many it includes.
"""

from bisect import bisect_left, bisect_right

from ..history import Operation
from .findings import Findings, Rule
from .model import Sightings


def check_bank(operations: list[Operation], findings: Findings) -> None:
    transfers = [each for each in operations if each.kind.startswith("transfer")]
    possible = [each for each in transfers if each.outcome != "not-applied" and each.succeeded]
    starts = sorted(each.start for each in possible)
    ends = sorted(each.end for each in possible if each.is_ok)
    findings.count(Rule.EXACTLY_ONCE, len(ends))
    reads = [each for each in operations if each.kind.endswith("accounts") and each.is_ok]
    seen = Sightings((_total(read, "transfers"), read) for read in reads)
    for read in reads:
        findings.count(Rule.ATOMICITY)
        count = _total(read, "transfers")
        least = max(bisect_left(ends, read.start), seen.highest(read.start))
        if total := _total(read, "balance"):
            findings.fail(Rule.ATOMICITY, f"the balances add up to {total} instead of 0", read)
        elif count < least:
            findings.fail(Rule.FRESH_READS, f"it saw only {count} of {least} transfers", read)
        elif count > (most := bisect_right(starts, read.end)):
            findings.fail(
                Rule.EXACTLY_ONCE, f"it saw {count} transfers, but {most} were made", read
            )
    for fenced in (each for each in transfers if each.token and each.is_ok):
        findings.count(Rule.FENCING)
        is_former = fenced.kind != "transfer" or _total(fenced, "token") > fenced.token
        if fenced.succeeded and is_former:
            findings.fail(Rule.FENCING, "a former holder passed a fence in another region", fenced)


def _total(read: Operation, name: str) -> int:
    return sum(int(each.value or 0) for each in read.reads if each.key.endswith(name))
