"""Divides a range command among several regions, and combines their results."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

from ....messages.client import Operation
from ....messages.history import KEY, Row
from ....messages.regions import intersection
from ...commands import decode, encode, is_write
from ...commands.backups import Cut
from ...commands.command import Command
from ...commands.scan import (
    KEYS_ONLY,
    PAGE_KEYS,
    SORT_OPTIONS,
    Count,
    CountResult,
    Scan,
    ScanResult,
    without_values,
)
from ..outcomes import Ok, Outcome, Unknown
from .routes import Route, RoutedCall
from .shard_keys import keys_of, with_range


@dataclass(slots=True, eq=False)
class FanOut:
    """Collects the outcomes of a call that was sent to several regions, one part to each."""

    call: RoutedCall
    parts: int
    outcomes: list[Outcome] = field(default_factory=list)

    def on_outcome(self, outcome: Outcome) -> Outcome | None:
        """Record a part's outcome. After the last one, return that of the whole call."""
        self.outcomes.append(outcome)
        if len(self.outcomes) != self.parts:
            return None
        results = [each for each in self.outcomes if isinstance(each, Ok)]
        failures = [each for each in self.outcomes if not isinstance(each, Ok)]
        if failures:
            has_effect = results or any(isinstance(each, Unknown) for each in failures)
            is_partial = is_write(self.call.operation) and has_effect
            return Unknown(failures[0].code) if is_partial else failures[0]
        value = combine_results(decode(self.call.operation), [each.value for each in results])
        return Ok(value, revision=max(each.revision for each in results))


def divide(call: RoutedCall, covering: list[Route]) -> Iterator[tuple[RoutedCall, Route]]:
    """Yield a part of a call for each route. The token of all parts is one `FanOut`."""
    fan_out = FanOut(call, len(covering))
    operation = encode(for_each_region(decode(call.operation)))
    keys = keys_of(operation)
    whole = call.whole_range or keys
    for route in covering:
        part = with_range(operation, intersection(keys, route.keys) or keys)
        yield replace(call, token=fan_out, operation=part, whole_range=whole), route


def rejoin_parts(calls: list[RoutedCall]) -> list[RoutedCall]:
    """Join the adjacent parts of each call, so that a merged region executes them as one."""
    joined: list[RoutedCall] = []
    for call in calls:
        if joined and call.token is joined[-1].token and isinstance(call.token, FanOut):
            start, middle = keys_of(joined[-1].operation)
            next_start, end = keys_of(call.operation)
            if middle and middle == next_start:
                joined[-1].operation = with_range(call.operation, (start, end))
                call.token.parts -= 1
                continue
        joined.append(call)
    return joined


def write_for(call: RoutedCall, route: Route) -> Operation:
    """Return the write operation to send to the region that `route` points to.

    A range deletion that spans regions is split into one part per region. Each region is still sent
    the whole range, so that all of them refuse it if the user may not delete some of the keys. A
    region whose keys overlap another part (after a merge, or in a recreated space) is sent only
    its own part, so that no key is deleted twice.
    """
    whole = call.whole_range
    if whole and intersection(whole, route.keys) == keys_of(call.operation):
        return with_range(call.operation, whole)
    return call.operation


def for_each_region(command: Command) -> Command:
    """Return the command that each region must run, for `combine_results` to work."""
    if isinstance(command, Scan) and command.options & SORT_OPTIONS["value"]:
        return command._replace(options=command.options & ~KEYS_ONLY)
    return command


def combine_results(command: Command, results: Sequence[Any]) -> object:
    """Combine the results of a count, a sort or a deletion, or of a scan in a transaction.

    The pages of such a scan must be in key order.
    """
    if isinstance(command, Cut):
        return tuple(region for result in results for region in result)
    if isinstance(command, Count):
        revision = max(each.revision for each in results)
        return CountResult(revision, sum(each.total for each in results))
    if isinstance(command, Scan):
        return _combine_pages(command, results)
    return sum(results)


def _combine_pages(scan: Scan, pages: Sequence[ScanResult]) -> ScanResult:
    rows: list[Row] = []
    next_key = b""
    for page in reversed(pages) if scan.is_reverse else pages:
        rows += page.rows
        next_key = page.next_key
        if next_key:  # the following pages would leave a gap
            break
    limit = min(scan.limit, PAGE_KEYS)
    if scan.is_sort:
        rows = scan.first_in_order(rows)
    elif len(rows) > limit:
        next_key = rows[limit][KEY]
        rows = rows[:limit]
    if scan.options & KEYS_ONLY:
        rows = without_values(rows)
    return ScanResult(max(page.revision for page in pages), next_key, tuple(rows), offset=0)
