"""Reads a range page by page.

In a sharded space, each region counts its own revisions, so a scan reads one region after another:

1. The paginator asks for the whole unread range, without a revision.
2. `ShardedCalls` sends that to the first region of the range, or in reverse to the last one. The
   page comes back with its *scope*: the part of the range that this region holds.
3. The following requests are *pinned*: they ask only for the rest of that scope, at the revision of
   its first page. After a split or a merge, `ShardedCalls` finds the region that has that
   revision: a new one, or its parent. If none has it any more, the scan fails with `Compacted`.
4. Once the scope has been read, the paginator forgets it and its revision, and returns to step 1.
"""

from collections.abc import Callable
from functools import partial
from typing import Any

from ....messages.history import KeyRange
from ....messages.regions import intersection
from ...commands.scan import PAGE_KEYS, PINNED, Scan
from .requests import Request, page, range_beyond
from .results import Item, Page, ScopedPage
from .values import Text, key_range


class Paginator:
    """Produces the page requests of a scan. Each region's pages have one revision.

    The arguments are those of `Clerk.scan`.
    """

    def __init__(
        self,
        prefix: Text | None = None,
        *,
        start: Text = b"",
        end: Text = b"",
        reverse: bool = False,
        limit: int | None = None,
        revision: int = 0,
        **options: Any,  # noqa: ANN401 - those of `page`
    ) -> None:
        self._unread: KeyRange | None = key_range(prefix, start, end)
        self._remaining = limit
        self._revision = revision
        self._reverse = reverse
        self._scope: KeyRange | None = None  # the range of the region that `_revision` is from
        self._page: Callable[..., Request[Page[Any]]] = partial(page, reverse=reverse, **options)

    def pin(self) -> None:
        """Start at step 3, as a backup does: one region held the whole range at `revision`."""
        self._scope = self._unread

    def next(self) -> Request[Page[Any]] | None:
        """Return the request for the next page, or None after the last page."""
        if self._unread is None or self._remaining == 0:
            return None
        limit = PAGE_KEYS if self._remaining is None else min(self._remaining, PAGE_KEYS)
        if self._scope is None:
            return self._page(*self._unread, revision=self._revision, limit=limit)
        request = self._page(*self._pinned_range(), revision=self._revision, limit=limit)
        assert isinstance(request.command, Scan)
        options = request.command.options | PINNED
        return request._replace(command=request.command._replace(options=options))

    def _pinned_range(self) -> KeyRange:
        assert self._unread is not None and self._scope is not None
        keys = intersection(self._unread, self._scope)
        assert keys
        return keys

    def take[V](self, response: Page[V]) -> list[Item[V]]:
        """Return the items of a received page, and move the scan on to the next page."""
        self._revision = response.revision
        if self._scope is not None:
            self._unread = self._unread_after_pinned(response.rest)
        else:
            self._unread = response.rest
            if isinstance(response, ScopedPage):
                self._scope = response.scope
        if self._unread and self._scope and not intersection(self._unread, self._scope):
            self._scope = None
            self._revision = 0  # the next region has revisions of its own
        if self._remaining is not None:
            self._remaining -= len(response.items)
        return response.items

    def _unread_after_pinned(self, rest_of_scope: KeyRange | None) -> KeyRange | None:
        """Return what remains of the whole range. A pinned page knows only about its scope."""
        assert self._unread is not None
        if rest_of_scope is None:
            return range_beyond(self._unread, self._pinned_range(), reverse=self._reverse)
        start, end = self._unread
        rest_start, rest_end = rest_of_scope
        return (start, rest_end) if self._reverse else (rest_start, end)
