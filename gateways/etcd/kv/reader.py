"""Reads a range from the nodes, page by page, and counts the keys behind its limit."""

from collections.abc import Callable, Sequence

from ....client.async_clerk import AsyncClerk
from ....kv.client import op
from ....kv.client.op import Consistency, Item, WithRevision, count_page
from ....kv.commands.scan import PAGE_KEYS
from ..protobuf.etcdserverpb_pb2 import RangeRequest, RangeResponse
from . import ranges
from .ranges import Span

COUNTS_MAX = 1_000
"""The gateway remembers the counts of so many ranges; then it forgets the oldest one."""


class RangeReader:
    """All reads of a gateway.

    Each page of a long list tells how many keys are left. The reader remembers that number for the
    client's next page, so the nodes count a list once, and not once for each page.
    """

    def __init__(self, clerk: AsyncClerk) -> None:
        self._clerk = clerk
        self._memory = ranges.AnswerMemory()
        self._counts: dict[Span, int] = {}

    async def read(self, request: RangeRequest, level: Consistency) -> WithRevision[RangeResponse]:
        """The answer but for its header, and the revision of the store at that moment."""
        if ranges.is_one_key(request):
            lookup = op.lookup(request.key, revision=max(0, request.revision), consistency=level)
            now, item = await self._clerk.call(op.with_revision(lookup))
            response = ranges.answer(request, [item] if item else [])
        else:
            now, response = await self.read_spans(request, [ranges.span_of(request)], level)
        return WithRevision(now, response)

    async def read_spans(
        self, request: RangeRequest, spans: Sequence[Span], level: Consistency
    ) -> WithRevision[RangeResponse]:
        """Read a range whose parts have revisions of their own."""
        items: list[Item] = []
        now = count = 0
        with self._memory.share() as hold:
            for span in spans:
                now, (some, of_span) = await self._read_span(request, span, level, hold)
                items += some
                count += of_span
            return WithRevision(now, ranges.answer(request, items, count))

    async def _read_span(
        self,
        request: RangeRequest,
        span: Span,
        level: Consistency,
        hold: Callable[[list[Item]], None],
    ) -> WithRevision[tuple[list[Item], int]]:
        """The keys that the answer needs, and how many there are in all."""
        first, last, revision = span
        rest: tuple[bytes, bytes] | None = first, last
        wanted, keys_only = ranges.keys_wanted(request), not ranges.needs_values(request)
        items: list[Item] = []
        now = 0
        while rest is not None and (not now or len(items) < wanted):
            limit = min(PAGE_KEYS, wanted - len(items))
            page = op.page(
                *rest, revision=revision, limit=limit, keys_only=keys_only, consistency=level
            )
            at, (revision, some, rest) = await self._clerk.call(op.with_revision(page))
            now = now or at
            items += some
            hold(some)
        count = self._counts.pop(Span(first, last, revision), None)
        if count is None:
            count = len(items) + await self._count(rest, revision, level)
        if rest is not None and items:
            next_page = Span(items[request.limit - 1].key + b"\0", last, revision)
            self._remember(next_page, count - request.limit)
        return WithRevision(now, (items, count))

    async def _count(
        self, rest: tuple[bytes, bytes] | None, revision: int, level: Consistency
    ) -> int:
        count = 0
        while rest is not None:
            _, some, rest = await self._clerk.call(
                count_page(*rest, revision=revision, consistency=level)
            )
            count += some
        return count

    def _remember(self, span: Span, count: int) -> None:
        if len(self._counts) >= COUNTS_MAX:
            del self._counts[next(iter(self._counts))]
        self._counts[span] = count
