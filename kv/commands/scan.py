"""Read a range of keys: page by page in their order, or the first ones in another order."""

from collections.abc import Iterator
from heapq import nlargest, nsmallest
from operator import itemgetter
from typing import Any, Literal, NamedTuple

from ...messages.client import ErrorCode
from ...messages.history import Record
from .command import Bound, Keys, Rejected, Request, ScanCut, Text, value_of
from .get import Item

PAGE_KEYS = 1_000
"""The most keys in one page; a clerk's scan() asks for one page after the other."""

PAGE_BYTES = 524_288
"""A page ends once its keys and values reach this size."""

COUNTED_KEYS = 10_000
"""One request examines about this many keys, fewer if values are long: some ten milliseconds."""

Order = Literal["key", "create_revision", "mod_revision", "version", "value"]

REVERSE, KEYS_ONLY = 1, 2
SORTS: dict[Order, int] = {
    "key": 4,
    "create_revision": 8,
    "mod_revision": 16,
    "version": 32,
    "value": 64,
}
"""The option bits of a scan. SORTS lists the fields in the order in which a row has them."""


class Page(NamedTuple):
    """Some keys of a range, in order, all as they were at one revision."""

    revision: int
    items: list[Item]  # with filters, or in the past, there may be none and still more to come
    rest: tuple[bytes, bytes] | None  # the range that is left; None: this was the last page


class Scan(NamedTuple):
    """The first keys of a range, or backward its last ones, in their order or in another one.

    The _min and _max fields filter keys by their revisions, inclusively; 0 is no filter.
    """

    first: Bound
    last: Bound
    revision: int
    limit: int
    options: int
    min_create_revision: int = 0
    max_create_revision: int = 0
    min_mod_revision: int = 0
    max_mod_revision: int = 0

    def apply(self, keys: Keys) -> tuple[Any, ...]:
        """Return the revision read, the next page's first key (empty: none), and the rows."""
        revision = self.revision or keys.revision
        if self.options >= SORTS["key"]:
            return revision, b"", tuple(self._sorted(keys))
        rows: list[tuple[Any, ...]] = []
        try:
            behind = self._fill(rows, keys)
        except ScanCut as cut:
            behind = cut.key
        return revision, behind, tuple(rows)

    def _fill(self, rows: list[tuple[Any, ...]], keys: Keys) -> bytes:
        """Add the rows of one page; returns where the next page begins, or nothing."""
        first, last, revision, limit, options, *filters = self
        size, begun, looked_at = 0, keys.steps, 0
        limit, is_filtered = min(limit, PAGE_KEYS), any(filters)
        found = keys.scan(first, last, revision, reverse=bool(options & REVERSE))
        if revision and not (limit or options & REVERSE) and keys.counts_changes:
            return first or b"\0"  # the caller only asks whether it may read the range later
        for key, record in found:
            is_long = looked_at and keys.steps - begun > COUNTED_KEYS
            if len(rows) == limit or size >= PAGE_BYTES or is_long:
                return key
            looked_at += 1
            if is_filtered and not self._has(record):
                continue
            create_revision, mod_revision, version, value, lease = record
            row = (
                key,
                create_revision,
                mod_revision,
                version,
                b"" if options & KEYS_ONLY else value,
                lease,
            )
            rows.append(row)
            size += len(key) + len(record.value)
        return b""

    def _sorted(self, keys: Keys) -> Iterator[tuple[Any, ...]]:
        """Yield the first rows in the requested order; the key breaks ties."""
        columns = [column for column, sort in enumerate(SORTS.values()) if self.options & sort]
        choose = nlargest if self.options & REVERSE else nsmallest
        limit = min(self.limit, PAGE_KEYS)
        size = 0
        for place, row in enumerate(choose(limit, self._rows(keys), itemgetter(*columns, 0))):
            if size >= PAGE_BYTES:
                raise Rejected(ErrorCode.TOO_MANY_KEYS, place)
            found = (*row[:4], b"", row[5]) if self.options & KEYS_ONLY else row
            size += len(found[0]) + len(found[4])
            yield found

    def _rows(self, keys: Keys) -> Iterator[tuple[Any, ...]]:
        """Yield the rows that pass the filters; reject a range that exceeds COUNTED_KEYS steps."""
        begun = keys.steps
        for place, (key, record) in enumerate(keys.scan(self.first, self.last, self.revision)):
            if keys.steps - begun > COUNTED_KEYS:
                raise Rejected(ErrorCode.TOO_MANY_KEYS, place)
            if self._has(record):
                yield key, *record

    def _has(self, record: Record) -> bool:
        """Whether the record passes the filters."""
        create_revision, mod_revision, *_ = record
        if (
            not self.min_create_revision
            <= create_revision
            <= (self.max_create_revision or create_revision)
        ):
            return False
        return self.min_mod_revision <= mod_revision <= (self.max_mod_revision or mod_revision)


class Count(NamedTuple):
    """Count the keys of a range; one request stops after COUNTED_KEYS steps."""

    first: Bound
    last: Bound
    revision: int

    def apply(self, keys: Keys) -> tuple[int, bytes, int]:
        """The revision, the first key that was not counted, and how many were."""
        revision, count, begun = self.revision or keys.revision, 0, keys.steps
        try:
            for key, _ in keys.scan(self.first, self.last, self.revision):
                if count and keys.steps - begun > COUNTED_KEYS:
                    return revision, key, count
                count += 1
        except ScanCut as cut:
            return revision, cut.key, count
        return revision, b"", count


class Counted(NamedTuple):
    """How many keys of a range there are, as far as they were counted."""

    revision: int
    found: int
    rest: tuple[bytes, bytes] | None


def page(  # noqa: PLR0913 - each is a choice of the caller's
    first: Text = b"",
    last: Text = b"",
    revision: int = 0,
    limit: int = PAGE_KEYS,
    *,
    reverse: bool = False,
    keys_only: bool = False,
    min_create_revision: int = 0,
    max_create_revision: int = 0,
    min_mod_revision: int = 0,
    max_mod_revision: int = 0,
    level: str = "linearizable",
    timeout: float | None = None,
) -> Request[Page]:
    """The first keys from `first` up to `last`, without it; an empty one is no bound."""
    low, high = Bound(value_of(first)), Bound(value_of(last))

    def result(told: tuple[Any, ...]) -> Page:
        at, behind, rows = told
        rest = (low, behind + b"\0") if reverse else (behind, high)
        return Page(at, _items(rows), rest if behind else None)

    options = REVERSE * reverse | KEYS_ONLY * keys_only
    filters = (min_create_revision, max_create_revision, min_mod_revision, max_mod_revision)
    command = Scan(low, high, revision, limit, options, *filters)
    return Request(command, timeout, level, None, result)


def sort(  # noqa: PLR0913 - each is a choice of the caller's
    prefix: Text | None = None,
    first: Text = b"",
    last: Text = b"",
    *,
    by: Order = "key",
    reverse: bool = False,
    limit: int = PAGE_KEYS,
    keys_only: bool = False,
    revision: int = 0,
    min_create_revision: int = 0,
    max_create_revision: int = 0,
    min_mod_revision: int = 0,
    max_mod_revision: int = 0,
    level: str = "linearizable",
    timeout: float | None = None,
) -> Request[list[Item]]:
    """The first `limit` of a range in another order, up to 1,000 of up to 10,000 keys."""
    if by not in SORTS:
        raise ValueError(f"keys are sorted by {', '.join(SORTS)}, not by {by!r}")
    if limit > PAGE_KEYS:
        raise ValueError(f"a sort returns at most {PAGE_KEYS:,} keys: scan, and sort them yourself")
    low, high = map(Bound, range_of(prefix, first, last))
    options = SORTS[by] | REVERSE * reverse | KEYS_ONLY * keys_only
    filters = (min_create_revision, max_create_revision, min_mod_revision, max_mod_revision)
    command = Scan(low, high, revision, limit, options, *filters)
    return Request(command, timeout, level, None, lambda told: _items(told[2]))


def count_page(
    first: Text = b"",
    last: Text = b"",
    revision: int = 0,
    level: str = "linearizable",
    timeout: float | None = None,
) -> Request[Counted]:
    """How many keys there are from `first` up to `last`, up to 10,000 at a time."""
    low, high = Bound(value_of(first)), Bound(value_of(last))

    def result(told: tuple[int, bytes, int]) -> Counted:
        at, behind, count = told
        return Counted(at, count, (behind, high) if behind else None)

    return Request(Count(low, high, revision), timeout, level, None, result)


def range_of(prefix: Text | None, first: Text = b"", last: Text = b"") -> tuple[bytes, bytes]:
    """Return the bounds of the keys with this prefix; without a prefix, `first` and `last`."""
    if prefix is None:
        return value_of(first), value_of(last)
    if first or last:
        raise ValueError("a range is a prefix, or first and last, and not both")
    begin = value_of(prefix)
    kept = begin.rstrip(b"\xff")
    return begin, kept[:-1] + bytes([kept[-1] + 1]) if kept else b""


def _items(rows: tuple[tuple[Any, ...], ...]) -> list[Item]:
    return [
        Item(key, value, version, create_revision, mod_revision, lease)
        for key, create_revision, mod_revision, version, value, lease in rows
    ]
