"""The layout of LMDB's file, which is private to LMDB. No other module knows it.

Kvorum reads the file itself for three things that LMDB's API lacks: checking page headers, finding
the log's redo area, and finding the pages that a lookup needs. All three are optional. They know
only the format of LMDB 0.9 on a 64-bit system, so ask `has_known_layout` before using them.
"""

import os
import struct
from bisect import bisect_right
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from struct import Struct
from typing import NamedTuple

import lmdb

ENGINE = 0
"""The major version of the LMDB that creates new files. py-lmdb 3 bundles both 0.9 and 1."""

META_PAGES = 2
"""Every file starts with this many meta pages, to which commits write in turn."""

PAGE_HEADER_BYTES = 16

UNWRITTEN_PAGES_MAX = 64
"""The most pages that may be missing at the end of a file before it counts as truncated.

LMDB can allocate pages and free them again without ever writing them.
"""

DEPTH_MAX = 32
"""No B-tree of LMDB is deeper."""

SEARCHES_BEFORE_DECODING = 16
"""Decoding all keys of a page costs as much as this many searches, and makes further ones cheap."""

_SIGNATURE = Struct("=II").pack(0xBEEFC0DE, 1)  # the magic number, and the version of the format
_META = Struct("=16x8s16x48s48sQQ")  # the signature, two trees, the last page, the transaction ID
_PAGE_SIZE = Struct("=40xI")  # in a meta page
_TREE = Struct("=6xH16xQ8xQ")
_PAGE = Struct("=Q2xHHH")  # the page's number, its kind, and the bounds of its free space
_OVERFLOW_PAGE = Struct("=Q2xHI")  # ends with the number of pages that the value takes
_NODE = Struct("=IHH")  # the value's size or the child page, the flags, and the key's size
_NUMBER = Struct("=Q")
_BRANCH, _LEAF, _OVERFLOW = 1, 2, 4  # the kinds of page
_IN_OVERFLOW, _IS_DATABASE = 1, 2  # the flags of a node
_NO_PAGE = 2**64 - 1

DECODE_ERRORS = (struct.error, IndexError)
"""What decoding a damaged page may raise."""


def new_file_options() -> dict[str, int]:
    """Return the arguments that make `lmdb.open` create a file with `ENGINE`, if it has a choice.

    Its default may change, and a version that is rolled back could not read another format.
    """
    try:
        lmdb.version(lib_version=ENGINE)
    except lmdb.Error:  # it was built with the system's LMDB
        return {}
    return {"lib_version": ENGINE}


def has_known_layout(file: Path) -> bool:
    """Return whether this module can read a file that LMDB has opened."""
    with file.open("rb") as stream:
        return _has_signature(stream.read(_META.size))


def keys_of_database(name: bytes) -> set[bytes]:
    """Return the keys under which the root database may list a named one. LMDB 1 adds a NUL."""
    return {name, name + b"\0"}


# Decoding


class Tree(NamedTuple):
    """The B-tree of one database."""

    depth: int  # 0 if it is empty
    overflow_pages: int  # they hold the values that do not fit into a leaf
    root: int

    @classmethod
    def decode(cls, data: bytes) -> Tree:
        return cls(*_TREE.unpack_from(data))


class Meta(NamedTuple):
    """A meta page. Of the two, the one with the higher transaction ID is current."""

    txn_id: int
    last_page: int
    free_list: Tree
    root_database: Tree

    @classmethod
    def decode(cls, data: bytes) -> Meta:
        _, free_list, root_database, last_page, txn_id = _META.unpack_from(data)
        return cls(txn_id, last_page, Tree.decode(free_list), Tree.decode(root_database))


class Value(NamedTuple):
    """What a leaf has for one key."""

    size: int
    data: bytes  # empty if the value is in overflow pages
    overflow_page: int  # the first of them, or 0
    is_database: bool  # `data` is the `Tree` of a named database


class Page:
    """A branch or leaf page: an ordered array of nodes, each of which has a key."""

    def __init__(self, data: bytes) -> None:
        _, _, lower, _ = _PAGE.unpack_from(data)
        self._data = data
        self._offsets = memoryview(data)[PAGE_HEADER_BYTES : lower & ~1].cast("H")
        self._keys: list[bytes] = []
        self._searches = 0

    def has_valid_header(self, number: int, kind: int) -> bool:
        stored_number, stored_kind, lower, upper = _PAGE.unpack_from(self._data)
        first_node = min(self._offsets, default=len(self._data))
        is_packed = lower % 2 == 0 and lower <= upper == first_node
        return is_packed and (stored_number, stored_kind) == (number, kind)

    def children(self, first_key: bytes, last_key: bytes | None) -> list[int]:
        """Return the pages below a branch that have a range of keys. None means no upper bound."""
        first = last = self._find(first_key)
        if last_key is None:
            last = len(self._offsets) - 1
        elif last_key != first_key:
            last = self._find(last_key)
        children = []
        for offset in self._offsets[first : last + 1]:
            low, high, _ = _NODE.unpack_from(self._data, offset)
            children.append(low | high << 32)
        return children

    def get(self, key: bytes) -> Value | None:
        """Look up a key in a leaf."""
        offset = self._offsets[self._find(key)]
        return self._value_at(offset) if self._key_at(offset) == key else None

    def values(self) -> Iterator[Value]:
        """Yield all values of a leaf."""
        return map(self._value_at, self._offsets)

    def _find(self, key: bytes) -> int:
        """Return the index of the last node whose key is at most `key`, or else 0."""
        self._searches += 1
        if self._searches == SEARCHES_BEFORE_DECODING:
            self._keys = list(map(self._key_at, self._offsets))
        if self._keys:
            return bisect_right(self._keys, key, 1) - 1
        return bisect_right(self._offsets, key, 1, key=self._key_at) - 1

    def _key_at(self, offset: int) -> bytes:
        _, _, key_bytes = _NODE.unpack_from(self._data, offset)
        start = offset + _NODE.size
        return self._data[start : start + key_bytes]

    def _value_at(self, offset: int) -> Value:
        size, flags, key_bytes = _NODE.unpack_from(self._data, offset)
        start = offset + _NODE.size + key_bytes
        if flags & _IN_OVERFLOW:
            (overflow_page,) = _NUMBER.unpack_from(self._data, start)
            return Value(size, b"", overflow_page, is_database=False)
        return Value(size, self._data[start : start + size], 0, bool(flags & _IS_DATABASE))


def _has_signature(meta_page: bytes) -> bool:
    return meta_page.startswith(_SIGNATURE, PAGE_HEADER_BYTES)


# Walking a tree


def find_leaves(
    tree: Tree,
    read_branch: Callable[[int, int], Page | None],
    first_key: bytes = b"",
    last_key: bytes | None = None,
) -> list[int]:
    """Return the numbers of the leaves that have a range of keys, by default all of them.

    Args:
        tree: The database.
        read_branch: Takes a page's number and its height, which is 1 just above the leaves. If it
            returns None, everything below that page is left out.
        first_key: The start of the range.
        last_key: Its end, which is included.
    """
    if not 0 < tree.depth <= DEPTH_MAX:
        return []
    numbers = [tree.root]
    for height in range(tree.depth - 1, 0, -1):
        below: list[int] = []
        for number in numbers:
            if page := read_branch(number, height):
                below += page.children(first_key, last_key)
        numbers = below
    return numbers


def find_in_root_database(read_page: Callable[[int], bytes], key: bytes) -> Value | None:
    """Look up a key, such as the name of a database, as of the latest commit."""
    meta = max(Meta.decode(read_page(number)) for number in range(META_PAGES))
    leaves = find_leaves(meta.root_database, lambda number, _: Page(read_page(number)), key, key)
    return Page(read_page(leaves[0])).get(key) if leaves else None


def find_large_value(file: Path, page_bytes: int, key: bytes) -> int:
    """Return the file offset of a value in the root database that is larger than a page."""
    with file.open("rb") as stream:

        def read_page(number: int) -> bytes:
            return os.pread(stream.fileno(), page_bytes, number * page_bytes)

        value = find_in_root_database(read_page, key)
    if value is None or not value.overflow_page:
        raise ValueError(f"the row {key!r} is missing or too short")
    return value.overflow_page * page_bytes + PAGE_HEADER_BYTES


# Checking


def is_truncated(file: Path, last_page: int, page_bytes: int) -> bool:
    """Return whether a file lacks pages. Reading one would crash the process with SIGBUS."""
    size = file.stat().st_size
    missing_bytes = (last_page + 1) * page_bytes - size
    has_partial_page = missing_bytes > 0 and size % page_bytes > 0
    return has_partial_page or missing_bytes > UNWRITTEN_PAGES_MAX * page_bytes


def has_damaged_meta_page(file: Path) -> bool:
    """Return whether damage explains why LMDB cannot open a file, of whatever layout.

    A wrong signature looks like another format, and a wrong number of pages like a lack of address
    space. Only one of the two meta pages is likely to be damaged.
    """
    with suppress(OSError, struct.error), file.open("rb") as stream:
        first = stream.read(_META.size)
        (page_bytes,) = _PAGE_SIZE.unpack_from(first)
        second = os.pread(stream.fileno(), _META.size, page_bytes)
        if _has_signature(first) != _has_signature(second):
            return True
        last_page = max(Meta.decode(first).last_page, Meta.decode(second).last_page)
        return _has_signature(first) and is_truncated(file, last_page, page_bytes)
    return False


def check_pages(file: Path, page_bytes: int) -> None:
    """Raise ValueError if a file has an invalid page header, or references a page twice.

    Reading the rows does not reveal such damage, but a later write would free or reuse the wrong
    page, and so destroy rows. Nothing may write to the file during the check.
    """
    with file.open("rb") as stream:
        try:
            _PageCheck(stream.fileno(), page_bytes).run()
        except DECODE_ERRORS as error:
            raise ValueError("an LMDB page or row is truncated") from error


class _PageCheck:
    """Visits all trees of a file, and records which pages they reference."""

    def __init__(self, descriptor: int, page_bytes: int) -> None:
        self._descriptor = descriptor
        self._page_bytes = page_bytes
        metas = (Meta.decode(self._read(number, _META.size)) for number in range(META_PAGES))
        self._previous, self._meta = sorted(metas)
        self._is_claimed = bytearray(self._meta.last_page + 1)

    def run(self) -> None:
        # LMDB uses the meta page with the higher ID, so a damaged ID could undo the last commit.
        if self._meta.txn_id != self._previous.txn_id + 1:
            raise ValueError(
                "LMDB's meta pages have non-consecutive transaction IDs"
                f" {self._previous.txn_id}, {self._meta.txn_id}"
            )
        for number in range(META_PAGES):
            self._claim(number)
        self._check_database(self._meta.root_database)
        for value in self._values(self._meta.free_list):
            self._claim_free_pages(value)

    def _check_database(self, tree: Tree) -> None:
        for value in self._values(tree):
            if value.is_database:
                self._check_database(Tree.decode(value.data))

    def _claim_free_pages(self, value: Value) -> None:
        data = value.data
        if value.overflow_page:
            data = self._read(value.overflow_page, PAGE_HEADER_BYTES + value.size)
            data = data[PAGE_HEADER_BYTES:]
        (count,) = _NUMBER.unpack_from(data)
        for number in struct.unpack_from(f"={count}Q", data, _NUMBER.size):
            self._claim(number)

    def _values(self, tree: Tree) -> Iterator[Value]:
        """Check the pages of a tree, and yield its values."""
        leaves = find_leaves(tree, lambda number, _: self._checked_page(number, _BRANCH))
        if not leaves and tree.root != _NO_PAGE:
            raise ValueError(f"the tree at page {tree.root} has the invalid depth {tree.depth}")
        for leaf in leaves:
            for value in self._checked_page(leaf, _LEAF).values():
                if value.overflow_page:
                    self._check_overflow_pages(value)
                yield value

    def _checked_page(self, number: int, kind: int) -> Page:
        self._claim(number)
        page = Page(self._read(number, self._page_bytes))
        if not page.has_valid_header(number, kind):
            raise ValueError(f"page {number} has an invalid header")
        return page

    def _check_overflow_pages(self, value: Value) -> None:
        number = value.overflow_page
        self._claim(number)
        stored_number, kind, pages = _OVERFLOW_PAGE.unpack(self._read(number, PAGE_HEADER_BYTES))
        if (stored_number, kind) != (number, _OVERFLOW) or value.size > pages * self._page_bytes:
            raise ValueError(f"page {number} has an invalid header")
        for following in range(number + 1, number + pages):
            self._claim(following)

    def _claim(self, number: int) -> None:
        if number >= len(self._is_claimed) or self._is_claimed[number]:
            raise ValueError(f"page {number} does not exist, or is referenced twice")
        self._is_claimed[number] = True

    def _read(self, number: int, size: int) -> bytes:
        return os.pread(self._descriptor, size, number * self._page_bytes)
