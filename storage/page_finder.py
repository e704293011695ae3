"""Finds the pages that an LMDB lookup would have to read from the disk, without reading them.

LMDB reads through a memory map, so it cannot report a missing page: the thread just stops. This
module descends the same B-tree, but asks the kernel about each page before it looks at it.

The answers are only hints. Results always come from LMDB, so a wrong hint can only cost time.
"""

import struct
from bisect import bisect_right
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import NamedTuple

from ..messages.history import NotInMemory
from ..platforms import is_in_memory, read_memory
from .page_format import (
    BRANCH,
    FORMAT,
    IN_OVERFLOW,
    META,
    META_PAGES,
    NODE,
    NUMBER,
    OVERFLOW_PAGE,
    PAGE,
    TREE,
    Meta,
    Tree,
)

DEPTH_MAX = 32
"""No B-tree of LMDB is deeper."""

KNOWN_LEAVES_MAX = 4_096
"""For how many keys the leaf is remembered, because a lookup is repeated after each disk read."""

SEARCHES_BEFORE_DECODING = 16
"""Decoding all keys of a page costs as much as this many searches, and makes further ones cheap."""

_NO_TREE = Tree(0, 0, 0)


class Missing(NamedTuple):
    """The result of a search."""

    extents: list[range]  # the addresses of the pages that are not in memory
    unfinished_keys: Sequence[bytes] = ()  # those that may need further pages, below these


class _Page:
    """A branch or leaf page: an ordered array of nodes, each of which has a key."""

    def __init__(self, data: bytes) -> None:
        _, self.kind, lower, _ = PAGE.unpack_from(data)
        self._data = data
        self._offsets = memoryview(data)[PAGE.size : lower & ~1].cast("H")
        self._keys: list[bytes] = []
        self._searches = 0

    def key(self, index: int) -> bytes:
        return self._key_at(self._offsets[index])

    def find(self, key: bytes) -> int:
        """Return the index of the last node whose key is at most `key`, or else 0."""
        self._searches += 1
        if self._searches == SEARCHES_BEFORE_DECODING:
            self._keys = list(map(self._key_at, self._offsets))
        if self._keys:
            return bisect_right(self._keys, key, 1) - 1
        return bisect_right(self._offsets, key, 1, key=self._key_at) - 1

    def child(self, index: int) -> int:
        low, high, _ = NODE.unpack_from(self._data, self._offsets[index])
        return int(low | high << 32)

    def value(self, index: int) -> tuple[int, int, bytes]:
        """Return a leaf node's flags, the size of its value, and the bytes after its key."""
        offset = self._offsets[index]
        size, flags, key_bytes = NODE.unpack_from(self._data, offset)
        return flags, size, self._data[offset + NODE.size + key_bytes :]

    def _key_at(self, offset: int) -> bytes:
        _, _, key_bytes = NODE.unpack_from(self._data, offset)
        start = offset + NODE.size
        return self._data[start : start + key_bytes]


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
        self._upper_pages: dict[int, _Page] = {}  # those above the lowest level of branches
        self._leaves: dict[bytes, int] = {}  # by key

    def for_keys(self, keys: Sequence[bytes]) -> Missing:
        """Return what is missing to read these keys and their values."""
        return self._search(partial(self._for_keys, keys), keys)

    def for_range(self, start: bytes, end: bytes) -> list[range]:
        """Return what is missing to list the keys in `[start, end)`, which must be few."""

        def find(tree: Tree) -> Missing:
            return Missing(list(self._below_range(start, end, tree.root, tree.depth)))

        return self._search(find).extents

    def _search(self, find: Callable[[Tree], Missing], keys: Sequence[bytes] = ()) -> Missing:
        try:
            tree = self._tree = self._tree or self._find_tree()
            return find(tree) if 0 < tree.depth <= DEPTH_MAX else Missing([])
        except NotInMemory as error:
            return Missing(list(error.args), keys)
        except (struct.error, IndexError):
            return Missing([])  # damage is for the lookup itself to report

    def _find_tree(self) -> Tree:
        metas = [Meta(*META.unpack_from(self._read(number))) for number in range(META_PAGES)]
        meta = max(metas, key=lambda each: each.txn_id)
        if (meta.magic, meta.version) != FORMAT:
            return _NO_TREE
        number = meta.main_root
        for _ in range(DEPTH_MAX):
            page = _Page(self._read(number))
            index = page.find(self._name)
            if page.kind != BRANCH:
                _, _, value = page.value(index)
                return Tree(*TREE.unpack_from(value))
            number = page.child(index)
        return _NO_TREE

    def _for_keys(self, keys: Sequence[bytes], tree: Tree) -> Missing:
        missing: set[range] = set()
        unfinished_keys = []
        branches: dict[int, _Page] = {}
        by_leaf: dict[int, list[bytes]] = {}
        for key in keys:
            try:
                leaf = self._leaves.get(key) or self._find_leaf(key, tree, branches)
            except NotInMemory as error:
                missing.update(error.args)
                unfinished_keys.append(key)
            else:
                by_leaf.setdefault(leaf, []).append(key)
        for leaf, its_keys in by_leaf.items():
            extent = self._extent(leaf, self._page_bytes)
            if not is_in_memory(extent):
                missing.add(extent)
                if tree.overflow_pages:
                    unfinished_keys += its_keys
            elif tree.overflow_pages:
                missing.update(self._large_values(its_keys, _Page(read_memory(extent))))
        return Missing(list(missing), unfinished_keys)

    def _find_leaf(self, key: bytes, tree: Tree, branches: dict[int, _Page]) -> int:
        """Return the number of a key's leaf. `branches` keeps the pages just above the leaves."""
        number = tree.root
        for depth in range(tree.depth, 1, -1):
            known = self._upper_pages if depth > 2 else branches
            page = known.get(number)
            if page is None:
                page = known[number] = _Page(self._read(number))
            number = page.child(page.find(key))
        if len(self._leaves) >= KNOWN_LEAVES_MAX:
            self._leaves.clear()
        self._leaves[key] = number
        return number

    def _large_values(self, keys: list[bytes], leaf: _Page) -> Iterator[range]:
        for key in keys:
            index = leaf.find(key)
            flags, size, value = leaf.value(index)
            if flags & IN_OVERFLOW and leaf.key(index) == key:
                (number,) = NUMBER.unpack_from(value)
                extent = self._extent(number, OVERFLOW_PAGE.size + size)
                if not is_in_memory(extent):
                    yield extent

    def _below_range(self, start: bytes, end: bytes, number: int, depth: int) -> Iterator[range]:
        extent = self._extent(number, self._page_bytes)
        if not is_in_memory(extent):
            yield extent
        elif depth > 1:
            page = _Page(read_memory(extent))
            for index in range(page.find(start), page.find(end) + 1):
                yield from self._below_range(start, end, page.child(index), depth - 1)

    def _read(self, number: int) -> bytes:
        extent = self._extent(number, self._page_bytes)
        if not is_in_memory(extent):
            raise NotInMemory(extent)
        return read_memory(extent)

    def _extent(self, number: int, size: int) -> range:
        """Return the addresses of `size` bytes from a page on. They are always inside the map."""
        start = number * self._page_bytes
        return self._addresses[start : start + size]
