"""Calls that take several requests: each is a generator, which a clerk of any kind can answer.

It yields a request, is sent its result, and returns what the caller gets.
"""

from collections.abc import Generator
from functools import partial
from typing import Any, TypeVar

from ..commands.scan import PAGE_KEYS
from .op import Item, Page, Request, Text, count_page, page, range_of

T = TypeVar("T")

Dialogue = Generator[Request[Any], Any, T]
"""Ends with a T."""


def count(
    prefix: Text | None = None,
    first: Text = b"",
    last: Text = b"",
    revision: int = 0,
    level: str = "linearizable",
    timeout: float | None = None,
) -> Dialogue[int]:
    """How many keys there are with a prefix, or from `first` up to `last`; by default: at all."""
    total = 0
    rest: tuple[bytes, bytes] | None = range_of(prefix, first, last)
    while rest is not None:
        found = yield count_page(*rest, revision, level, timeout)
        revision, rest = found.revision, found.rest
        total += found.found
    return total


class Pages:
    """The pages of a scan, all at the revision of the first."""

    def __init__(  # noqa: PLR0913 - each is a choice of the caller's
        self,
        prefix: Text | None = None,
        first: Text = b"",
        last: Text = b"",
        *,
        reverse: bool = False,
        limit: int | None = None,
        keys_only: bool = False,
        revision: int = 0,
        min_create_revision: int = 0,
        max_create_revision: int = 0,
        min_mod_revision: int = 0,
        max_mod_revision: int = 0,
        level: str = "linearizable",
        timeout: float | None = None,
    ) -> None:
        """The keys with a prefix, or those from `first` up to `last`; by default: all.

        At most `limit` of them, as they were at a revision, or are now. Those that were created, or
        last modified, in a revision between two others, both included; 0 is no bound.
        """
        self._rest: tuple[bytes, bytes] | None = range_of(prefix, first, last)
        self._left = limit
        self._revision = revision
        self._page = partial(
            page,
            reverse=reverse,
            keys_only=keys_only,
            min_create_revision=min_create_revision,
            max_create_revision=max_create_revision,
            min_mod_revision=min_mod_revision,
            max_mod_revision=max_mod_revision,
            level=level,
            timeout=timeout,
        )

    def next(self) -> Request[Page] | None:
        """What asks for the next page; None behind the last."""
        if self._rest is None or self._left == 0:
            return None
        limit = PAGE_KEYS if self._left is None else min(self._left, PAGE_KEYS)
        return self._page(*self._rest, self._revision, limit)

    def take(self, found: Page) -> list[Item]:
        """That page has come."""
        self._revision, items, self._rest = found
        if self._left is not None:
            self._left -= len(items)
        return items
