"""Range reads: etcd's key ranges and options, and a reader that assembles responses from pages."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from operator import attrgetter
from typing import NamedTuple

from ....client import (
    INTEGER_MAX,
    KEY_BYTES_LIMIT,
    PAGE_KEYS,
    AsyncClerk,
    Consistency,
    Item,
    WithRevision,
    op,
)
from ..calls import CallFailed, StatusCode
from ..protobuf.etcdserverpb_pb2 import RangeRequest, RangeResponse
from ..protobuf.mvccpb_pb2 import KeyValue
from ..services.errors import EMPTY_KEY, INVALID_SORT, failed

NO_END = b"\0"
"""The value of etcd's `range_end` field that selects all keys greater than or equal to `key`."""

BYTES_MAX = 268_435_456
"""The memory budget for all range responses that are being assembled at once."""

ITEM_OVERHEAD_BYTES = 64

CACHED_COUNTS_MAX = 1_000

_AFTER_ALL_KEYS = b"\xff" * (KEY_BYTES_LIMIT + 1)
_SORT_ORDERS = frozenset(RangeRequest.SortOrder.values())
_SORT_FIELDS = {
    RangeRequest.KEY: attrgetter("key"),
    RangeRequest.VERSION: attrgetter("version"),
    RangeRequest.CREATE: attrgetter("create_revision"),
    RangeRequest.MOD: attrgetter("mod_revision"),
    RangeRequest.VALUE: attrgetter("value"),
}

Reserve = Callable[[list[Item]], None]


class Span(NamedTuple):
    """A key range `[start, end)` and the revision at which to read it."""

    start: bytes
    end: bytes  # empty for no upper bound
    revision: int  # 0 for the current state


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


def request_span(request: RangeRequest) -> Span:
    """Return the keys and the revision that a request reads."""
    return Span(*bounds(request.key, request.range_end), max(0, request.revision))


def mid_txn_spans(span: Span, written: Iterable[tuple[bytes, bytes]]) -> Iterator[Span]:
    """Yield the reads that reconstruct a key range as it was in the middle of a transaction.

    This lets the gateway fetch a transaction's large read result after the commit.

    Args:
        span: The range to read, and the revision at which the transaction committed.
        written: The key ranges that the transaction wrote before it read `span`.
    """
    # Read keys that were already written at the commit revision, and all others just before it.
    # This is exact, because an etcd transaction never writes a key twice.
    position, end, revision = span.start, span.end or _AFTER_ALL_KEYS, span.revision
    for written_start, written_end in sorted(written):
        low, high = max(position, written_start), min(end, written_end or _AFTER_ALL_KEYS)
        if low < high:
            if position < low:
                yield Span(position, low, revision - 1)
            yield Span(low, high, revision)
            position = high
    if position < end:
        yield Span(position, end, revision - 1)


def validate(request: RangeRequest) -> None:
    """Raise CallFailed if the key is empty or a sort option is unknown."""
    if not request.key:
        raise failed(EMPTY_KEY)
    if request.sort_order not in _SORT_ORDERS or request.sort_target not in _SORT_FIELDS:
        raise failed(INVALID_SORT)


def is_lookup(request: RangeRequest) -> bool:
    """Return whether a range request can be served by looking up one key instead of scanning."""
    return not (request.range_end or request.count_only) and len(request.key) <= KEY_BYTES_LIMIT


def needs_values(request: RangeRequest) -> bool:
    """Return whether values must be fetched, either to return them or to sort by them."""
    is_sorted_by_value = request.sort_target == RangeRequest.VALUE
    return not request.count_only and (is_sorted_by_value or not request.keys_only)


def build_response(
    request: RangeRequest, items: list[Item], count: int | None = None
) -> RangeResponse:
    """Build an etcd range response by applying the request's filters, sort order and limit.

    `count` is the total number of keys in the range. It defaults to `len(items)`.
    """
    matches = items
    if _has_filters(request):
        matches = [item for item in items if _passes_filters(request, item)]
    if not _is_in_key_order(request):
        is_descending = request.sort_order == RangeRequest.DESCEND
        matches = sorted(matches, key=_SORT_FIELDS[request.sort_target], reverse=is_descending)
    if request.count_only:
        matches = []
    returned = matches[: request.limit] if request.limit > 0 else matches
    return RangeResponse(
        kvs=[key_value(item, keys_only=request.keys_only) for item in returned],
        more=len(returned) < len(matches),
        count=len(items) if count is None else count,
    )


def key_value(item: Item, *, keys_only: bool = False) -> KeyValue:
    """Convert an item to etcd's KeyValue message."""
    key, value, version, create_revision, mod_revision, lease, _ = item
    return KeyValue(
        key=key,
        value=b"" if keys_only else value,
        version=version,
        create_revision=create_revision,
        mod_revision=mod_revision,
        lease=lease,
    )


class MemoryBudget:
    """Limits the total size of the responses that are being assembled."""

    def __init__(self) -> None:
        self._used_bytes = 0

    @contextmanager
    def reservation(self) -> Iterator[Reserve]:
        """Yield a function that charges the size of fetched items to the memory budget.

        The memory is released when the block ends. The function raises CallFailed if the total for
        all requests exceeds BYTES_MAX.
        """
        reserved_bytes = 0

        def reserve(items: list[Item]) -> None:
            nonlocal reserved_bytes
            size = sum(ITEM_OVERHEAD_BYTES + len(item.key) + len(item.value) for item in items)
            reserved_bytes += size
            self._used_bytes += size
            if self._used_bytes > BYTES_MAX:
                message = f"range responses in progress exceed {BYTES_MAX} bytes; set a limit"
                raise CallFailed(StatusCode.RESOURCE_EXHAUSTED, message)

        try:
            yield reserve
        finally:
            self._used_bytes -= reserved_bytes


class RangeReader:
    """Serves range requests by reading pages from the cluster.

    Every etcd response includes the number of keys in the whole range. When a client pages through
    a long list, the reader caches the count for the client's next request, so that the list is
    counted only once.
    """

    def __init__(self) -> None:
        self._memory = MemoryBudget()
        self._counts: dict[Span, int] = {}  # oldest first

    async def read(
        self, clerk: AsyncClerk, request: RangeRequest, consistency: Consistency
    ) -> WithRevision[RangeResponse]:
        """Serve a range request. Return the store's revision and the response, without a header."""
        if not is_lookup(request):
            return await self.read_spans(clerk, request, [request_span(request)], consistency)
        lookup = op.lookup(request.key, revision=max(0, request.revision), consistency=consistency)
        revision, item = await clerk.call(op.with_revision(lookup))
        return WithRevision(revision, build_response(request, [item] if item else []))

    async def read_spans(
        self,
        clerk: AsyncClerk,
        request: RangeRequest,
        spans: Sequence[Span],
        consistency: Consistency,
    ) -> WithRevision[RangeResponse]:
        """Build a range response from several key ranges, each read at its own revision."""
        items: list[Item] = []
        revision = count = 0
        with self._memory.reservation() as reserve:
            for span in spans:
                revision, span_items, span_count = await self._read_span(
                    clerk, request, span, consistency, reserve
                )
                items += span_items
                count += span_count
            return WithRevision(revision, build_response(request, items, count))

    async def _read_span(
        self,
        clerk: AsyncClerk,
        request: RangeRequest,
        span: Span,
        consistency: Consistency,
        reserve: Reserve,
    ) -> tuple[int, list[Item], int]:
        """Read one key range page by page.

        Returns the store's revision, the items needed for the response, and the number of keys in
        the range.
        """
        start, end, revision = span
        rest: tuple[bytes, bytes] | None = start, end
        needed, keys_only = _keys_needed(request), not needs_values(request)
        items: list[Item] = []
        store_revision = 0
        while rest is not None and (not store_revision or len(items) < needed):
            limit = min(PAGE_KEYS, needed - len(items))
            page = op.page(
                *rest, revision=revision, limit=limit, keys_only=keys_only, consistency=consistency
            )
            latest, (revision, page_items, rest, _) = await clerk.call(op.with_revision(page))
            store_revision = store_revision or latest
            items += page_items
            reserve(page_items)
        count = self._counts.pop(Span(start, end, revision), None)
        if count is None:
            count = len(items)
            if rest is not None:
                count += await clerk.count(
                    start=rest[0], end=end, revision=revision, consistency=consistency
                )
        if rest is not None and items:
            if len(self._counts) >= CACHED_COUNTS_MAX:
                del self._counts[next(iter(self._counts))]
            next_start = items[request.limit - 1].key + b"\0"
            self._counts[Span(next_start, end, revision)] = count - request.limit
        return store_revision, items, count


def _keys_needed(request: RangeRequest) -> int:
    """Return how many keys to fetch for a range request.

    One more key than the request's limit is fetched, to find out whether the range has more keys.
    """
    if request.count_only:
        return 0
    if request.limit > 0 and _is_in_key_order(request) and not _has_filters(request):
        return request.limit + 1
    return INTEGER_MAX


def _is_in_key_order(request: RangeRequest) -> bool:
    return request.sort_target == RangeRequest.KEY and request.sort_order != RangeRequest.DESCEND


def _has_filters(request: RangeRequest) -> bool:
    return bool(
        request.min_create_revision
        or request.max_create_revision
        or request.min_mod_revision
        or request.max_mod_revision
    )


def _passes_filters(request: RangeRequest, item: Item) -> bool:
    max_create_revision = request.max_create_revision or item.create_revision
    max_mod_revision = request.max_mod_revision or item.mod_revision
    return (
        request.min_create_revision <= item.create_revision <= max_create_revision
        and request.min_mod_revision <= item.mod_revision <= max_mod_revision
    )
