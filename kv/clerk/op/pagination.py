"""Reads a range page by page."""

from collections.abc import Callable
from functools import partial
from typing import Any

from ....messages.history import KeyRange
from ....messages.regions import intersection
from ...commands.scan import PAGE_KEYS, PINNED, Scan
from .requests import Request, page, range_beyond
from .results import Item, Page, ScopedPage
from .values import Text, V, key_range


class Paginator:
    """Produces the page requests of a scan, all at the revision of the first page.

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
        self._rest: tuple[bytes, bytes] | None = key_range(prefix, start, end)
        self._remaining = limit
        self._revision = revision
        self._reverse = reverse
        self._scope: KeyRange | None = None  # the range of the region that `_revision` is from
        self._page: Callable[..., Request[Page[Any]]] = partial(page, reverse=reverse, **options)

    def pin(self) -> None:
        """Declare that `revision` is from one region, which held the whole range at that time."""
        self._scope = self._rest

    def next(self) -> Request[Page[Any]] | None:
        """Return the request for the next page, or None after the last page."""
        if self._rest is None or self._remaining == 0:
            return None
        limit = PAGE_KEYS if self._remaining is None else min(self._remaining, PAGE_KEYS)
        if self._scope is None:
            return self._page(*self._rest, revision=self._revision, limit=limit)
        request = self._page(*self._pinned_range(), revision=self._revision, limit=limit)
        assert isinstance(request.command, Scan)
        options = request.command.options | PINNED
        return request._replace(command=request.command._replace(options=options))

    def _pinned_range(self) -> KeyRange:
        keys = self._rest and self._scope and intersection(self._rest, self._scope)
        assert keys
        return keys

    def take(self, response: Page[V]) -> list[Item[V]]:
        """Return the items of a received page, and move the scan on to the next page."""
        self._revision, items, rest, _ = response
        scope = response.scope if isinstance(response, ScopedPage) else None
        if self._scope is not None and self._rest is not None:
            start, end = self._rest
            if rest is None:
                rest = range_beyond(self._rest, self._pinned_range(), reverse=self._reverse)
            else:
                rest = (start, rest[1]) if self._reverse else (rest[0], end)
        self._rest, self._scope = rest, self._scope or scope
        if rest and self._scope and not intersection(rest, self._scope):
            self._revision, self._scope = 0, None  # the next region has revisions of its own
        if self._remaining is not None:
            self._remaining -= len(items)
        return items
