"""Reads of a range: etcd's options, and the answer that they make of its keys."""

from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from operator import attrgetter
from typing import NamedTuple

from ....kv.client.op import Item
from ....messages.client import KEY_BYTES_LIMIT
from ....messages.codec import INTEGER_MAX
from ..calls import CallFailed, StatusCode
from ..protobuf.etcdserverpb_pb2 import RangeRequest, RangeResponse
from ..protobuf.mvccpb_pb2 import KeyValue
from ..services.errors import EMPTY_KEY, INVALID_SORT, failed

NO_END = b"\0"
"""A range_end that means: up to the last key."""

BYTES_MAX = 268_435_456
"""The most bytes of all answers that are being read: the gateway holds each as a whole."""

ITEM_OVERHEAD_BYTES = 64

_BEHIND_KEYS = b"\xff" * (KEY_BYTES_LIMIT + 1)
_ORDERS = frozenset(RangeRequest.SortOrder.values())
_FIELDS = {
    RangeRequest.KEY: attrgetter("key"),
    RangeRequest.VERSION: attrgetter("version"),
    RangeRequest.CREATE: attrgetter("create_revision"),
    RangeRequest.MOD: attrgetter("mod_revision"),
    RangeRequest.VALUE: attrgetter("value"),
}


class Span(NamedTuple):
    """The keys from first up to last, at a revision."""

    first: bytes
    last: bytes  # empty: there is no end
    revision: int  # 0: the present


def bounds(key: bytes, range_end: bytes) -> tuple[bytes, bytes]:
    """The first key, and the first one behind the range; empty: there is no end.

    Bounds that are longer than any key are cut, which leaves the same keys between them.
    """
    if not key:
        raise failed(EMPTY_KEY)
    first = key[: KEY_BYTES_LIMIT + 1]
    if not range_end:
        return first, (first + b"\0")[: KEY_BYTES_LIMIT + 1]
    if range_end == NO_END:
        return first, b""
    return first, max(first, range_end[: KEY_BYTES_LIMIT + 1])


def span_of(request: RangeRequest) -> Span:
    """What a request reads."""
    return Span(*bounds(request.key, request.range_end), max(0, request.revision))


def spans_within(whole: Span, written: Iterable[tuple[bytes, bytes]]) -> Iterator[Span]:
    """A range in the middle of the transaction that made its revision, in the order of keys.

    No transaction changes a key twice. So the ranges that it has written by then are as after it,
    and all other keys are as before it.
    """
    at, end, revision = whole.first, whole.last or _BEHIND_KEYS, whole.revision
    for first, last in sorted(written):
        low, high = max(at, first), min(end, last or _BEHIND_KEYS)
        if low < high:
            if at < low:
                yield Span(at, low, revision - 1)
            yield Span(low, high, revision)
            at = high
    if at < end:
        yield Span(at, end, revision - 1)


def check(request: RangeRequest) -> None:
    """Raise CallFailed if the request is invalid."""
    if not request.key:
        raise failed(EMPTY_KEY)
    if request.sort_order not in _ORDERS or request.sort_target not in _FIELDS:
        raise failed(INVALID_SORT)


def is_one_key(request: RangeRequest) -> bool:
    """Whether one lookup can answer the request; a key that is too long cannot exist."""
    return not (request.range_end or request.count_only) and len(request.key) <= KEY_BYTES_LIMIT


class AnswerMemory:
    """What the answers that are being read hold together."""

    def __init__(self) -> None:
        self._held_bytes = 0

    @contextmanager
    def share(self) -> Iterator[Callable[[list[Item]], None]]:
        """For one answer: a function that takes items, or fails if all answers hold too much."""
        own_bytes = 0

        def hold(items: list[Item]) -> None:
            nonlocal own_bytes
            size = sum(ITEM_OVERHEAD_BYTES + len(item.key) + len(item.value) for item in items)
            own_bytes += size
            self._held_bytes += size
            if self._held_bytes > BYTES_MAX:
                sentence = f"ranges of more than {BYTES_MAX} bytes are being read: use a limit"
                raise CallFailed(StatusCode.RESOURCE_EXHAUSTED, sentence)

        try:
            yield hold
        finally:
            self._held_bytes -= own_bytes


def answer(request: RangeRequest, items: list[Item], count: int | None = None) -> RangeResponse:
    """Filter, sort and limit the items; `count` is the whole range's, if that has more keys."""
    chosen = items
    if _is_filtered(request):
        chosen = [item for item in items if _passes(request, item)]
    if not _is_in_order(request):
        is_descending = request.sort_order == RangeRequest.DESCEND
        chosen = sorted(chosen, key=_FIELDS[request.sort_target], reverse=is_descending)
    if request.count_only:
        chosen = []
    found = chosen[: request.limit] if request.limit > 0 else chosen
    return RangeResponse(
        kvs=[key_value(item, keys_only=request.keys_only) for item in found],
        more=len(found) < len(chosen),
        count=len(items) if count is None else count,
    )


def key_value(item: Item, *, keys_only: bool = False) -> KeyValue:
    """An item as etcd has it."""
    key, value, version, create_revision, mod_revision, lease, _ = item
    return KeyValue(
        key=key,
        value=b"" if keys_only else value,
        version=version,
        create_revision=create_revision,
        mod_revision=mod_revision,
        lease=lease,
    )


def needs_values(request: RangeRequest) -> bool:
    """Whether the answer shows values, or is sorted by them."""
    is_by_value = request.sort_target == RangeRequest.VALUE
    return not request.count_only and (is_by_value or not request.keys_only)


def keys_wanted(request: RangeRequest) -> int:
    """How many of the first keys decide the answer: one more than the limit, or all."""
    if request.count_only:
        return 0
    if request.limit > 0 and _is_in_order(request) and not _is_filtered(request):
        return request.limit + 1
    return INTEGER_MAX


def _is_in_order(request: RangeRequest) -> bool:
    is_by_key = request.sort_target == RangeRequest.KEY
    return is_by_key and request.sort_order != RangeRequest.DESCEND


def _is_filtered(request: RangeRequest) -> bool:
    return bool(
        request.min_create_revision
        or request.max_create_revision
        or request.min_mod_revision
        or request.max_mod_revision
    )


def _passes(request: RangeRequest, item: Item) -> bool:
    max_create_revision = request.max_create_revision or item.create_revision
    max_mod_revision = request.max_mod_revision or item.mod_revision
    return (
        request.min_create_revision <= item.create_revision <= max_create_revision
        and request.min_mod_revision <= item.mod_revision <= max_mod_revision
    )
