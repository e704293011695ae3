"""Combines the results of a range command that ran in several regions."""

from typing import Any

from ....messages.history import KEY, Row
from ...commands.backups import Cut
from ...commands.command import Command
from ...commands.scan import (
    KEYS_ONLY,
    PAGE_KEYS,
    REVERSE,
    SORT_BITS,
    SORT_OPTIONS,
    Count,
    Scan,
    without_values,
)


def for_each_region(command: Command) -> Command:
    """Return the command that each region must run, for `combine_results` to work."""
    if isinstance(command, Scan) and command.options & SORT_OPTIONS["value"]:
        return command._replace(options=command.options & ~KEYS_ONLY)
    return command


def combine_results(command: Command, results: list[Any]) -> Any:  # noqa: ANN401 - the command's
    """Combine the results of a count, a scan or a deletion. Pages must be in key order."""
    if isinstance(command, Cut):
        return tuple(region for result in results for region in result)
    if not isinstance(command, Count | Scan):
        return sum(results)
    revision = max(revision for revision, *_ in results)
    if isinstance(command, Count):
        return revision, sum(count for _, count in results)
    rows: list[Row] = []
    for _, next_key, page, _ in reversed(results) if command.options & REVERSE else results:
        rows += page
        if next_key:
            break
    if command.options & SORT_BITS:
        rows = command.first_in_order(rows)
    elif len(rows) > (limit := min(command.limit, PAGE_KEYS)):
        rows, next_key = rows[:limit], rows[limit][KEY]
    return (
        revision,
        next_key,
        tuple(without_values(rows) if command.options & KEYS_ONLY else rows),
        0,
    )
