"""Commands that read a range of keys, one page at a time."""

from collections.abc import Iterator
from heapq import nlargest, nsmallest
from operator import itemgetter
from typing import Any, Literal, NamedTuple

from ...messages.errors import ErrorCode
from ...messages.history import Record
from .command import Bound, Rejected, ScanInterrupted, SpaceName, View

PAGE_KEYS = 1_000
"""The most keys in one page."""

PAGE_BYTES = 524_288
"""A page ends once its keys and values reach this size."""

PAGE_STEPS = 10_000
"""One request visits about this many keys, or fewer if values are large. That takes about 10 ms."""

SortOrder = Literal["key", "create_revision", "mod_revision", "version", "value"]

REVERSE, KEYS_ONLY = 1, 2
SORT_OPTIONS: dict[SortOrder, int] = {
    "key": 4,
    "create_revision": 8,
    "mod_revision": 16,
    "version": 32,
    "value": 64,
}
"""The option bit for each sort order, listed in the order of a row's columns."""

Row = tuple[Any, ...]
"""(key, create_revision, mod_revision, version, value, expiry)"""


class Scan(NamedTuple):
    """Return one page of `[start, end)` as (revision, next key, rows).

    The next key is where the following page starts; it is empty after the last page. A scan with a
    sort option returns only one page. The revision filters are inclusive, and 0 disables them.
    """

    start: Bound
    end: Bound
    revision: int  # 0 reads the current state
    limit: int
    options: int
    min_create_revision: int = 0
    max_create_revision: int = 0
    min_mod_revision: int = 0
    max_mod_revision: int = 0
    space: SpaceName = None

    def apply(self, view: View) -> tuple[int, bytes, tuple[Row, ...]]:
        revision = self.revision or view.revision
        if self.options >= SORT_OPTIONS["key"]:
            return revision, b"", tuple(self._sorted_rows(view))
        rows: list[Row] = []
        try:
            next_key = self._fill_page(rows, view)
        except ScanInterrupted as interrupted:
            next_key = interrupted.key
        return revision, next_key, tuple(rows)

    def _fill_page(self, rows: list[Row], view: View) -> bytes:
        """Append one page to `rows` and return the next page's first key, if there is one."""
        start, end, revision, limit, options, *filters, space = self
        size, steps_before, visited = 0, view.steps, 0
        limit, is_filtered = min(limit, PAGE_KEYS), any(filters)
        records = view.keys(space).scan(start, end, revision, reverse=bool(options & REVERSE))
        if revision and not limit and not options & REVERSE:
            return start or b"\0"  # the revision and the permissions are checked; skip the history
        for key, record in records:
            is_over_budget = visited and view.steps - steps_before > PAGE_STEPS
            if len(rows) == limit or size >= PAGE_BYTES or is_over_budget:
                return key
            visited += 1
            if is_filtered and not self._matches(record):
                continue
            create_revision, mod_revision, version, value, expiry = record
            size += len(key) + len(value)
            value = b"" if options & KEYS_ONLY else value
            rows.append((key, create_revision, mod_revision, version, value, expiry))
        return b""

    def _sorted_rows(self, view: View) -> Iterator[Row]:
        """Yield the first `limit` rows in the requested order, breaking ties by key."""
        columns = [index for index, bit in enumerate(SORT_OPTIONS.values()) if self.options & bit]
        select = nlargest if self.options & REVERSE else nsmallest
        rows = select(min(self.limit, PAGE_KEYS), self._all_rows(view), itemgetter(*columns, 0))
        size = 0
        for count, full_row in enumerate(rows):
            if size >= PAGE_BYTES:
                raise Rejected(ErrorCode.TOO_MANY_KEYS, count)
            row = (*full_row[:4], b"", full_row[5]) if self.options & KEYS_ONLY else full_row
            size += len(row[0]) + len(row[4])
            yield row

    def _all_rows(self, view: View) -> Iterator[Row]:
        steps_before = view.steps
        records = view.keys(self.space).scan(self.start, self.end, self.revision)
        for count, (key, record) in enumerate(records):
            if view.steps - steps_before > PAGE_STEPS:
                raise Rejected(ErrorCode.TOO_MANY_KEYS, count)
            if self._matches(record):
                yield key, *record

    def _matches(self, record: Record) -> bool:
        created, modified = record.create_revision, record.mod_revision
        if not self.min_create_revision <= created <= (self.max_create_revision or created):
            return False
        return self.min_mod_revision <= modified <= (self.max_mod_revision or modified)


class Count(NamedTuple):
    """Count keys in `[start, end)` and return (revision, next key, count).

    One request does a bounded amount of work, and the client continues from the next key. That key
    is empty once the whole range is counted.
    """

    start: Bound
    end: Bound
    revision: int  # 0 reads the current state
    space: SpaceName = None

    def apply(self, view: View) -> tuple[int, bytes, int]:
        revision, count, steps_before = self.revision or view.revision, 0, view.steps
        try:
            for key, _ in view.keys(self.space).scan(self.start, self.end, self.revision):
                if count and view.steps - steps_before > PAGE_STEPS:
                    return revision, key, count
                count += 1
        except ScanInterrupted as interrupted:
            return revision, interrupted.key, count
        return revision, b"", count
