"""Range reads: etcd's key ranges and options, and reading a range of any size page by page."""

import asyncio
from collections.abc import AsyncIterator, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from operator import attrgetter
from typing import Any, NamedTuple

from ....client import AsyncClerk, Consistency, Item, Page, Request, op
from ....kv.commands.scan import PAGE_BYTES, PAGE_KEYS
from ....messages.client import KEY_BYTES_LIMIT
from ....messages.codec import INTEGER_MAX
from ..composite import Part, encode_items
from ..protobuf.etcdserverpb_pb2 import RangeRequest
from ..services.errors import EMPTY_KEY, INVALID_SORT, STREAM_FILTERED, STREAM_SORTED, failed
from ..services.view import LONG_READ_TIMEOUT_S
from ..spool import MEMORY_BYTES_MAX, Spool
from .sorting import ExternalSort

NO_END = b"\0"
"""The value of etcd's `range_end` field that selects all keys greater than or equal to `key`."""

PAGES_IN_FLIGHT_MAX = 2
"""The limit on concurrent page reads, shared by all large range requests.

It keeps large requests from delaying small ones.
"""

FIRST_PAGES_MAX = MEMORY_BYTES_MAX // PAGE_BYTES
"""How many unfinished range reads keep their first page. The others read it again later."""

CACHED_COUNTS_MAX = 1_000

_SORT_ORDERS = frozenset(RangeRequest.SortOrder.values())
_SORT_FIELDS = {
    RangeRequest.KEY: attrgetter("key"),
    RangeRequest.VERSION: attrgetter("version"),
    RangeRequest.CREATE: attrgetter("create_revision"),
    RangeRequest.MOD: attrgetter("mod_revision"),
    RangeRequest.VALUE: attrgetter("value"),
}

FirstResult = int | Item | Page | None
"""The result of `first_read`: a count, one key, a range's first page, or None for a missing key."""


class Span(NamedTuple):
    """A key range `[start, end)`, and the point in the history at which it is read."""

    start: bytes
    end: bytes  # empty for no upper bound
    revision: int
    offset: int = 0  # for a read inside a transaction; see `Page`


class RangeResult(NamedTuple):
    """The contents of the response to a range request."""

    parts: list[Part]  # the serialized keys
    total: int  # the number of keys in the range, regardless of filters and the limit
    more: bool


def bounds(key: bytes, range_end: bytes) -> tuple[bytes, bytes]:
    """Convert etcd's `key` and `range_end` to `[start, end)`, where an empty `end` is unbounded.

    Raises:
        CallFailed: The key is empty.
    """
    if not key:
        raise failed(EMPTY_KEY)
    # No key is longer than KEY_BYTES_LIMIT, so truncating a longer bound selects the same keys.
    start = key[: KEY_BYTES_LIMIT + 1]
    if not range_end:
        return start, (start + b"\0")[: KEY_BYTES_LIMIT + 1]
    if range_end == NO_END:
        return start, b""
    return start, max(start, range_end[: KEY_BYTES_LIMIT + 1])


def validate(request: RangeRequest) -> None:
    """Raise CallFailed if the key is empty or a sort option is unknown."""
    if not request.key:
        raise failed(EMPTY_KEY)
    if request.sort_order not in _SORT_ORDERS or request.sort_target not in _SORT_FIELDS:
        raise failed(INVALID_SORT)


def first_read(
    request: RangeRequest,
    consistency: Consistency = "linearizable",
    keys_max: int = PAGE_KEYS,
    count_timeout_s: float | None = None,
) -> Request[Any]:
    """Build the Kvorum request that reads the first page (or the count) of an etcd range request.

    Its result is a `FirstResult` with at most `keys_max` keys. Pass it to `RangeReader.finish`,
    which reads any remaining pages at the same revision.
    """
    revision = max(0, request.revision)
    if not (request.range_end or request.count_only) and len(request.key) <= KEY_BYTES_LIMIT:
        return op.lookup(request.key, revision=revision, consistency=consistency)
    span = Span(*bounds(request.key, request.range_end), revision)
    if request.count_only:
        return _count(span, consistency, count_timeout_s)
    return _page(request, span, min(keys_max, _keys_needed(request)), consistency)


def validate_stream(request: RangeRequest) -> None:
    """Raise CallFailed if a request is invalid, or has options that RangeStream lacks."""
    validate(request)
    if _is_descending(request) or (request.sort_order and _needs_sort(request)):
        raise failed(STREAM_SORTED)
    if _has_filters(request):
        raise failed(STREAM_FILTERED)


class RangeReader:
    """Reads the rest of a range after its first page, with bounded memory.

    Every etcd response includes the number of keys in the whole range. When a client pages through
    a long list, the reader caches the count for the client's next request, so that the list is
    counted only once.

    Attributes:
        spool: Holds the keys that have been read.
        page_slots: A semaphore that limits how many follow-up pages are read concurrently.
    """

    def __init__(self, spool: Spool) -> None:
        self.spool = spool
        self.page_slots = asyncio.Semaphore(PAGES_IN_FLIGHT_MAX)
        self._counts: dict[Span, int] = {}  # oldest first
        self._scans = 0

    async def finish(
        self,
        clerk: AsyncClerk,
        request: RangeRequest,
        first: FirstResult,
        tag: bytes,
        consistency: Consistency = "linearizable",
    ) -> RangeResult:
        """Finish a range read whose first page is `first`, and return the complete result.

        The keys are serialized as entries of the repeated protobuf field with the given `tag`. A
        large result may have to wait for buffer space.
        """
        if not isinstance(first, Page) or first.rest is None:
            return select(request, first, tag)
        is_one_page = len(first.items) >= _keys_needed(request)
        with self.scanning(clerk, request, first, consistency) as scan:
            if is_one_page:
                parts: list[Part] = [data async for data in scan.encoded(tag)]
                return RangeResult(parts, scan.total, scan.more)
            async with self.spool.admission():
                return await scan.spooled(tag)

    @contextmanager
    def scanning(
        self, clerk: AsyncClerk, request: RangeRequest, first: Page, consistency: Consistency
    ) -> Iterator[RangeScan]:
        """Yield the scan of a range that continues after `first`. It consumes that page's items."""
        if self._scans >= FIRST_PAGES_MAX:
            first.items.clear()
            first = first._replace(rest=bounds(request.key, request.range_end))
        self._scans += 1
        try:
            yield RangeScan(self, clerk, request, first, consistency)
        finally:
            self._scans -= 1

    async def count(self, clerk: AsyncClerk, span: Span, consistency: Consistency) -> int:
        """Return the number of keys in a range."""
        count = self._counts.pop(span, None)
        return count or await clerk.call(_count(span, consistency, LONG_READ_TIMEOUT_S))

    def remember_count(self, span: Span, count: int) -> None:
        """Cache the number of keys in a range that a client is likely to request next."""
        if len(self._counts) >= CACHED_COUNTS_MAX:
            del self._counts[next(iter(self._counts))]
        self._counts[span] = count


@dataclass
class RangeScan:
    """Reads the keys of one range response.

    Attributes:
        total: The number of keys in the range. It is known once all have been read.
        more: Whether the limit left out matching keys. It is known once all have been read.
    """

    _reader: RangeReader
    _clerk: AsyncClerk
    _request: RangeRequest
    _first: Page
    _consistency: Consistency
    total: int = 0
    more: bool = False

    async def encoded(self, tag: bytes) -> AsyncIterator[bytes]:
        """Yield the keys in batches of about one page, as entries of the field with this `tag`."""
        request = self._request
        remaining = _limit(request)
        async for items in self._sorted() if _needs_sort(request) else self._pages():
            self.more |= len(items) > remaining
            if items and remaining:
                yield encode_items(tag, items[:remaining], keys_only=request.keys_only)
                remaining -= min(remaining, len(items))
            items.clear()  # thousands of scans may be waiting for their next page

    async def spooled(self, tag: bytes) -> RangeResult:
        """Read all keys into the spool. The caller must have been admitted to it."""
        parts: list[Part] = [self._reader.spool.store(data) async for data in self.encoded(tag)]
        return RangeResult(parts, self.total, self.more)

    async def _pages(self) -> AsyncIterator[list[Item]]:
        """Yield the keys that pass the revision filters, one page at a time.

        Reading stops once enough keys have been read to satisfy the request's limit.
        """
        request, reader, needed = self._request, self._reader, _keys_needed(self._request)
        revision, items, rest, offset = self._first
        span = Span(*bounds(request.key, request.range_end), revision, offset)
        if rest is not None and needed < INTEGER_MAX:
            # Count before reading further pages, because recent revisions are counted fastest.
            self.total = await reader.count(self._clerk, span, self._consistency)
        seen = len(items)
        last_key = items[-1].key if items else b""
        yield _filtered(request, items)
        while rest is not None and seen < needed:
            limit = min(PAGE_KEYS, needed - seen)
            read = _page(request, Span(*rest, revision, offset), limit, self._consistency)
            async with reader.page_slots:
                _, items, rest, _ = await self._clerk.call(read)
            seen += len(items)
            last_key = items[-1].key if items else last_key
            yield _filtered(request, items)
        if rest is None:
            self.total = seen
            return
        self.more = True
        if not _is_descending(request):
            reader.remember_count(span._replace(start=last_key + b"\0"), self.total - seen)

    async def _sorted(self) -> AsyncIterator[list[Item]]:
        request, limit, matches = self._request, _limit(self._request), 0
        key = _SORT_FIELDS[request.sort_target]
        sort = ExternalSort(self._reader.spool, key, reverse=_is_descending(request))
        async for items in self._pages():
            sort.add(items, limit)
            matches += len(items)
        self.more = matches > limit
        for items in _paged(sort):
            limit -= len(items)
            yield items
            if limit <= 0:
                return
            await asyncio.sleep(0)


def select(request: RangeRequest, whole: FirstResult, tag: bytes) -> RangeResult:
    """Build the result of a range request from `whole`, the result of reading the entire range.

    This applies the request's filters, sort order and limit, and encodes the keys as a repeated
    protobuf field. `tag` is that field's encoded tag.
    """
    if isinstance(whole, int):
        return RangeResult([], whole, more=False)
    items = whole.items if isinstance(whole, Page) else [whole] if whole else []
    matches, limit = _filtered(request, items), _limit(request)
    if _needs_sort(request):
        key = _SORT_FIELDS[request.sort_target]
        matches = sorted(matches, key=key, reverse=_is_descending(request))
    encoded = encode_items(tag, matches[:limit], keys_only=request.keys_only)
    return RangeResult([encoded], len(items), len(matches) > limit)


def _page(request: RangeRequest, span: Span, limit: int, consistency: Consistency) -> Request[Page]:
    return op.page(
        span.start,
        span.end,
        revision=span.revision,
        offset=span.offset,
        limit=limit,
        reverse=_is_descending(request) and not _needs_sort(request),
        keys_only=request.keys_only and request.sort_target != RangeRequest.VALUE,
        consistency=consistency,
    )


def _count(span: Span, consistency: Consistency, timeout_s: float | None) -> Request[int]:
    return op.count(**span._asdict(), consistency=consistency, timeout=timeout_s)


def _paged(items: Iterable[Item]) -> Iterator[list[Item]]:
    page: list[Item] = []
    size = 0
    for item in items:
        page.append(item)
        size += len(item.key) + len(item.value)
        if len(page) == PAGE_KEYS or size >= PAGE_BYTES:
            yield page
            page, size = [], 0
    yield page


def _limit(request: RangeRequest) -> int:
    return request.limit if request.limit > 0 else INTEGER_MAX


def _keys_needed(request: RangeRequest) -> int:
    return INTEGER_MAX if _needs_sort(request) or _has_filters(request) else _limit(request)


def _needs_sort(request: RangeRequest) -> bool:
    return request.sort_target != RangeRequest.KEY


def _is_descending(request: RangeRequest) -> bool:
    return request.sort_order == RangeRequest.DESCEND


def _has_filters(request: RangeRequest) -> bool:
    return bool(
        request.min_create_revision
        or request.max_create_revision
        or request.min_mod_revision
        or request.max_mod_revision
    )


def _filtered(request: RangeRequest, items: list[Item]) -> list[Item]:
    if not _has_filters(request):
        return items
    min_created, min_modified = request.min_create_revision, request.min_mod_revision
    max_created = request.max_create_revision or INTEGER_MAX
    max_modified = request.max_mod_revision or INTEGER_MAX
    return [
        item
        for item in items
        if min_created <= item.create_revision <= max_created
        and min_modified <= item.mod_revision <= max_modified
    ]
