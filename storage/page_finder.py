"""Finds the pages that an LMDB lookup would have to read from the disk, without reading them.

LMDB reads through a memory map, so it cannot report a missing page: the thread just stops. This
module descends the same B-tree, but asks the kernel about each page before it looks at it.

The answers are only hints. Results always come from LMDB, so a wrong hint can only cost time.
"""

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import NamedTuple

from ..messages.history import NotInMemory
from ..platforms.pages import is_in_memory, read_memory
from .lmdb_file import (
    DECODE_ERRORS,
    PAGE_HEADER_BYTES,
    Page,
    Tree,
    find_in_root_database,
    find_leaves,
)

KNOWN_LEAVES_MAX = 4_096
"""For how many keys the leaf is remembered, because a lookup is repeated after each disk read."""


class Missing(NamedTuple):
    """The result of a search."""

    extents: list[range]  # the addresses of the pages that are not in memory
    unfinished_keys: Sequence[bytes] = ()  # those that may need further pages, below these


class PageFinder:
    """Finds the missing pages of one database, and returns them as ranges of addresses.

    It cannot see below a missing page, so a search may find more once that has been read. Use it
    only during one transaction, which keeps LMDB from reusing the pages.

    Args:
        addresses: Where LMDB has mapped the file.
        page_bytes: The size of LMDB's pages.
        name: The name of the database.
    """

    def __init__(self, addresses: range, page_bytes: int, name: bytes) -> None:
        self._addresses = addresses
        self._page_bytes = page_bytes
        self._name = name
        self._tree: Tree | None = None
        self._upper_pages: dict[int, Page] = {}  # those above the lowest level of branches
        self._leaves: dict[bytes, list[int]] = {}  # by key; one, unless the database is empty

    def for_keys(self, keys: Sequence[bytes]) -> Missing:
        """Return what is missing to read these keys and their values."""
        return self._search(partial(self._for_keys, keys), keys)

    def for_range(self, start: bytes, end: bytes) -> list[range]:
        """Return what is missing to list the keys in `[start, end)`, which must be few."""
        return self._search(partial(self._for_range, start, end)).extents

    def _search(self, find: Callable[[Tree], Missing], keys: Sequence[bytes] = ()) -> Missing:
        try:
            if self._tree is None:
                value = find_in_root_database(self._read, self._name)
                if value is None:
                    return Missing([])
                self._tree = Tree.decode(value.data)
            return find(self._tree)
        except NotInMemory as error:
            return Missing(list(error.args), keys)
        except DECODE_ERRORS:
            return Missing([])  # damage is for the lookup itself to report

    def _for_keys(self, keys: Sequence[bytes], tree: Tree) -> Missing:
        missing: set[range] = set()
        unfinished_keys = []
        read_branch = partial(self._read_branch, {})
        by_leaf: dict[int, list[bytes]] = {}
        for key in keys:
            try:
                leaves = self._leaves.get(key) or find_leaves(tree, read_branch, key, key)
            except NotInMemory as error:
                missing.update(error.args)
                unfinished_keys.append(key)
            else:
                self._leaves[key] = leaves
                for leaf in leaves:
                    by_leaf.setdefault(leaf, []).append(key)
        if len(self._leaves) > KNOWN_LEAVES_MAX:
            self._leaves.clear()
        for leaf, its_keys in by_leaf.items():
            extent = self._extent(leaf, self._page_bytes)
            if not is_in_memory(extent):
                missing.add(extent)
                if tree.overflow_pages:
                    unfinished_keys += its_keys
            elif tree.overflow_pages:
                missing.update(self._large_values(its_keys, Page(read_memory(extent))))
        return Missing(list(missing), unfinished_keys)

    def _read_branch(self, lowest_branches: dict[int, Page], number: int, height: int) -> Page:
        """Return a branch page. The many just above the leaves are kept only for one search."""
        known = self._upper_pages if height > 1 else lowest_branches
        page = known.get(number)
        if page is None:
            page = known[number] = Page(self._read(number))
        return page

    def _large_values(self, keys: list[bytes], leaf: Page) -> Iterator[range]:
        for key in keys:
            value = leaf.get(key)
            if value and value.overflow_page:
                extent = self._extent(value.overflow_page, PAGE_HEADER_BYTES + value.size)
                if not is_in_memory(extent):
                    yield extent

    def _for_range(self, start: bytes, end: bytes, tree: Tree) -> Missing:
        missing: list[range] = []

        def read_if_in_memory(number: int, _height: int) -> Page | None:
            try:
                return Page(self._read(number))
            except NotInMemory as error:
                missing.extend(error.args)
                return None

        for leaf in find_leaves(tree, read_if_in_memory, start, end):
            extent = self._extent(leaf, self._page_bytes)
            if not is_in_memory(extent):
                missing.append(extent)
        return Missing(missing)

    def _read(self, number: int) -> bytes:
        extent = self._extent(number, self._page_bytes)
        if not is_in_memory(extent):
            raise NotInMemory(extent)
        return read_memory(extent)

    def _extent(self, number: int, size: int) -> range:
        """Return the addresses of `size` bytes from a page on. They are always inside the map."""
        start = number * self._page_bytes
        return self._addresses[start : start + size]
