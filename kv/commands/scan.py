"""Commands that read a range of keys."""

from collections.abc import Callable, Iterable
from operator import itemgetter
from typing import Literal, NamedTuple

from ...messages.history import CREATE_REVISION, KEY, MOD_REVISION, VALUE, KeyRange, Row, rows_bytes
from .command import STEP_BYTES, Bound, KeyReader, Sliced, SpaceName, View
from .spec import Cost, Kind, Scope, declare

PAGE_KEYS = 1_000
"""The most keys in one page."""

PAGE_BYTES = 524_288
"""A page ends once its keys and values reach this size."""

SORTED_KEYS_MAX, SORTED_BYTES_MAX = 10_000, 4_194_304
"""A server leaves a sort to the client if it would have to hold more keys or bytes than this."""

COUNTED_KEYS_PER_STEP = 100

SortOrder = Literal["key", "create_revision", "mod_revision", "version", "value"]

REVERSE, KEYS_ONLY = 1, 2
SORT_OPTIONS: dict[SortOrder, int] = {
    "key": 4,
    "create_revision": 8,
    "mod_revision": 16,
    "version": 32,
    "value": 64,
}
"""Maps each field that a scan can sort by to its option bit. They are in `Row` field order."""

PINNED = 128
"""An option bit for Scan and Changes that only clients interpret.

A client normally rejects a revision for a range of several shard keys. This bit allows it, because
the revision came from the one region that holds the whole range.
"""

SORT_BITS = sum(SORT_OPTIONS.values())

_Page = tuple[bytes, list[Row], int]
"""The first key of the next page or b"", the rows of this page, and their size in bytes."""


def _uses_revisions(scan: Scan) -> bool:
    filters_by_revision = (
        scan.min_create_revision
        or scan.max_create_revision
        or scan.min_mod_revision
        or scan.max_mod_revision
    )
    revision_sorts = SORT_OPTIONS["create_revision"] | SORT_OPTIONS["mod_revision"]
    sorts_by_revision = scan.options & revision_sorts
    reads_at_revision = scan.revision and not scan.options & PINNED
    return bool(filters_by_revision or sorts_by_revision or reads_at_revision)


class ScanResult(NamedTuple):
    """One page of a range. Read the next one from `next_key`, with this revision and offset.

    Attributes:
        next_key: The first key of the next page, or b"" after the last page.
        offset: In a transaction, how many changes it made before the scan. Later pages must see
            them too.
    """

    revision: int
    next_key: bytes
    rows: tuple[Row, ...]
    offset: int


@declare(
    22,
    Kind.READ,
    Scope.RANGE,
    reads_live_state=False,
    cost=Cost.HEAVY,
    on_full_disk=True,
    reads_history=True,
    is_deferrable=True,
    pays_for_range=True,
    needs_common_revision=_uses_revisions,
    decode_result=ScanResult._make,
)
class Scan(NamedTuple):
    """Read one page of the keys in `[start, end)`.

    The `min_` and `max_` fields are inclusive filters on each key's revisions; 0 disables one.

    With a sort option, the result has the first `limit` rows of the whole range in that order. If
    those rows exceed SORTED_KEYS_MAX or SORTED_BYTES_MAX, the result has no rows and a non-empty
    next key, which tells the client to read the range and sort it itself.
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
    offset: int = 0  # also include this many changes of the next revision
    space: SpaceName = None

    @property
    def is_sort(self) -> bool:
        return bool(self.options & SORT_BITS)

    @property
    def is_reverse(self) -> bool:
        return bool(self.options & REVERSE)

    def apply(self, view: View) -> Sliced[ScanResult]:
        keys = view.keys(self.space)
        read = self._sorted_page if self.options & SORT_BITS else self._page
        next_key, rows, size = yield from read(view, keys)
        view.steps += size // STEP_BYTES
        if next_key:
            keys.retain(self.revision or keys.revision)
        if self.revision:
            return ScanResult(self.revision, next_key, tuple(rows), self.offset)
        return ScanResult(keys.revision, next_key, tuple(rows), keys.offset)

    def first_in_order(self, rows: list[Row]) -> list[Row]:
        """Return the first `limit` rows in the requested order, breaking ties by key."""
        columns = [index for index, bit in enumerate(SORT_OPTIONS.values()) if self.options & bit]
        rows.sort(key=itemgetter(*columns, KEY), reverse=bool(self.options & REVERSE))
        return rows[: self.limit]

    def _page(self, view: View, keys: KeyReader) -> Sliced[_Page]:
        limit, matches = min(self.limit, PAGE_KEYS), self._filter()
        page: list[Row] = []
        size = 0
        skipped_bytes = 0  # of the values that were read, but do not match the filter
        next_key = b""
        rest: KeyRange | None = self.start, self.end
        while rest is not None:
            is_full = len(page) == limit or size >= PAGE_BYTES
            rows, rest, work = keys.scan(
                rest,
                self.revision,
                self.offset,
                reverse=bool(self.options & REVERSE),
                values=not (is_full or self.options & KEYS_ONLY),
                limit=1 if is_full else 0 if matches else limit - len(page),
            )
            chunk_size = rows_bytes(rows)
            if not matches and len(page) + len(rows) <= limit and size + chunk_size < PAGE_BYTES:
                view.steps += len(rows)
                page, size, rows = page + rows, size + chunk_size, []
            for row in rows:
                if len(page) == limit or size >= PAGE_BYTES:
                    next_key = row[KEY]
                    break
                view.steps += 1
                if matches is None or matches(row):
                    page.append(row)
                    size += len(row[KEY]) + len(row[VALUE])
                else:
                    skipped_bytes += len(row[VALUE])
            if next_key:
                break
            yield work
        view.charge_work(skipped_bytes // STEP_BYTES)
        return next_key, page, size

    def _sorted_page(self, view: View, keys: KeyReader) -> Sliced[_Page]:
        if self.options & SORT_BITS == SORT_OPTIONS["key"]:
            next_key, page, size = yield from self._page(view, keys)
            if next_key and len(page) < self.limit:
                view.charge_work(size // STEP_BYTES)
                return next_key, [], 0
            return b"", page, size
        rows, value_bytes = yield from self._select(view, keys)
        view.charge_work(value_bytes // STEP_BYTES)
        if rows is None:
            return b"\0", [], 0
        if self.options & KEYS_ONLY:
            rows = without_values(rows)
            return b"", rows, rows_bytes(rows)
        size = 0
        for index, (key, *_) in enumerate(rows):
            record = keys.record(key, self.revision, self.offset)
            assert record is not None
            rows[index] = key, *record
            size += len(key) + len(record.value)
            if size > SORTED_BYTES_MAX:
                return b"\0", [], 0
            yield 5 + len(record.value) // STEP_BYTES
        return b"", rows, size

    def _select(self, view: View, keys: KeyReader) -> Sliced[tuple[list[Row] | None, int]]:
        """Scan the range and return its first `limit` rows in the requested sort order.

        The rows are None if sorting needs too much memory. The second result is the size of the
        values that were loaded, which happens only when sorting by value.
        """
        by_value, matches = bool(self.options & SORT_OPTIONS["value"]), self._filter()
        selected: list[Row] = []
        value_bytes = 0
        size = 0
        rest: KeyRange | None = self.start, self.end
        while rest is not None:
            rows, rest, work = keys.scan(rest, self.revision, self.offset, values=by_value)
            for row in rows:  # one by one, so that the outcome does not depend on the chunks
                value_bytes += len(row[VALUE])
                view.steps += 1
                if matches is None or matches(row):
                    selected.append(row)
                    size += len(row[KEY]) + len(row[VALUE])
                if len(selected) > self.limit + PAGE_KEYS or size > SORTED_BYTES_MAX:
                    selected = self.first_in_order(selected)
                    size = rows_bytes(selected)
                    if size > SORTED_BYTES_MAX // 2:
                        return None, value_bytes
                if len(selected) > SORTED_KEYS_MAX:
                    return None, value_bytes
            yield work + len(rows)
        return self.first_in_order(selected), value_bytes

    def _filter(self) -> Callable[[Row], bool] | None:
        """Return a row predicate for the revision filters, or None if no filter is set."""
        min_created, max_created = self.min_create_revision, self.max_create_revision
        min_modified, max_modified = self.min_mod_revision, self.max_mod_revision
        if not (min_created or max_created or min_modified or max_modified):
            return None
        return lambda row: (
            min_created <= row[CREATE_REVISION] <= (max_created or row[CREATE_REVISION])
            and min_modified <= row[MOD_REVISION] <= (max_modified or row[MOD_REVISION])
        )


class CountResult(NamedTuple):
    """The number of keys in a range, and the revision at which they were counted."""

    revision: int
    total: int


@declare(
    23,
    Kind.READ,
    Scope.RANGE,
    reads_live_state=False,
    cost=Cost.HEAVY,
    on_full_disk=True,
    reads_history=True,
    pays_for_range=True,
    needs_common_revision=lambda count: count.revision > 0,
    decode_result=CountResult._make,
)
class Count(NamedTuple):
    """Count the keys in `[start, end)`."""

    start: Bound
    end: Bound
    revision: int  # 0 reads the current state
    offset: int = 0  # also include this many changes of the next revision
    space: SpaceName = None

    def apply(self, view: View) -> Sliced[CountResult]:
        keys, total = view.keys(self.space), 0
        rest: KeyRange | None = self.start, self.end
        while rest is not None:
            count, rest, work = keys.count(rest, self.revision, self.offset)
            total += count
            yield work
        view.steps += total if self.revision else total // COUNTED_KEYS_PER_STEP
        return CountResult(self.revision or keys.revision, total)


def without_values(rows: Iterable[Row]) -> list[Row]:
    """Return copies of the rows in which every value is empty."""
    return [
        (key, created, modified, version, b"", expiry)
        for key, created, modified, version, _, expiry in rows
    ]
