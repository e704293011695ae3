"""Reads and writes bbolt database files, the format of etcd's snapshots.

A file has two meta pages and a freelist page, followed by the leaf and branch pages of one B+ tree
per bucket. All integers are little-endian.
"""

import os
import struct
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import BinaryIO, NamedTuple

PAGE_BYTES = 4_096

HEAD = struct.Struct("<QHHI")
"""Page header: page ID, page type, element count and overflow page count."""

BRANCH, LEAF, META, FREELIST = 1, 2, 4, 16

LEAF_ELEMENT = struct.Struct("<IIII")
"""Leaf element: bucket flag, key offset, key length and value length."""

BRANCH_ELEMENT = struct.Struct("<IIQ")
"""Branch element: key offset, key length and child page ID."""

BUCKET = struct.Struct("<QQ")
"""Bucket header: root page ID and a sequence number, which etcd does not use."""

STORE = struct.Struct("<IIIIQQQQQ")
"""Meta page: magic, version, page size, flags, root bucket, freelist page, page count, txn ID."""

MAGIC, VERSION = 0xED0CDAED, 2
RESERVED_PAGES = 3  # two meta pages and the free list

CHECKSUM = struct.Struct("<Q")

Pairs = Iterable[tuple[bytes, bytes]]


class Subtree(NamedTuple):
    """The root page of a subtree and the smallest key under it."""

    first_key: bytes
    page: int


def write_store(file: BinaryIO, buckets: Mapping[bytes, Pairs]) -> None:
    """Write a database containing `buckets`, then rewind the file.

    Each bucket must be sorted by key.
    """
    pages = PageWriter(file)
    roots = [
        (name, BUCKET.pack(pages.write_tree(pairs), 0)) for name, pairs in sorted(buckets.items())
    ]
    root = pages.write_tree(roots, are_buckets=True)
    file.seek(0)
    for page_id in range(2):
        meta = STORE.pack(MAGIC, VERSION, PAGE_BYTES, 0, root, 0, 2, pages.count, page_id)
        checksum = CHECKSUM.pack(_fnv(meta))
        file.write(_pad(HEAD.pack(page_id, META, 0, 0) + meta + checksum))
    file.write(_pad(HEAD.pack(2, FREELIST, 0, 0)))
    file.seek(0)


class PageWriter:
    """Appends B+ tree pages to a file."""

    def __init__(self, file: BinaryIO) -> None:
        self._file = file
        self.count = RESERVED_PAGES
        file.seek(RESERVED_PAGES * PAGE_BYTES)

    def write_tree(self, pairs: Pairs, *, are_buckets: bool = False) -> int:
        """Write sorted key-value pairs as a B+ tree, and return its root page ID.

        With `are_buckets`, the values are marked as bbolt buckets instead of plain data.
        """
        leaves = _fill_pages(pairs, lambda pair: LEAF_ELEMENT.size + len(pair[0]) + len(pair[1]))
        level = [self._leaf(each, are_buckets=are_buckets) for each in leaves]
        while len(level) > 1:
            branches = _fill_pages(level, lambda child: BRANCH_ELEMENT.size + len(child.first_key))
            level = list(map(self._branch, branches))
        return level[0].page

    def _leaf(self, pairs: list[tuple[bytes, bytes]], *, are_buckets: bool) -> Subtree:
        elements, data, data_offset = [], [], len(pairs) * LEAF_ELEMENT.size
        for index, (key, value) in enumerate(pairs):
            key_offset = data_offset - index * LEAF_ELEMENT.size
            elements.append(LEAF_ELEMENT.pack(are_buckets, key_offset, len(key), len(value)))
            data.append(key + value)
            data_offset += len(data[-1])
        first_key = pairs[0][0] if pairs else b""
        return Subtree(first_key, self._write(LEAF, len(pairs), b"".join(elements + data)))

    def _branch(self, children: list[Subtree]) -> Subtree:
        elements, data_offset = [], len(children) * BRANCH_ELEMENT.size
        for index, (first_key, page) in enumerate(children):
            key_offset = data_offset - index * BRANCH_ELEMENT.size
            elements.append(BRANCH_ELEMENT.pack(key_offset, len(first_key), page))
            data_offset += len(first_key)
        keys = [first_key for first_key, _ in children]
        return Subtree(keys[0], self._write(BRANCH, len(children), b"".join(elements + keys)))

    def _write(self, kind: int, elements: int, body: bytes) -> int:
        page_id, overflow = self.count, (HEAD.size + len(body) - 1) // PAGE_BYTES
        self._file.write(_pad(HEAD.pack(page_id, kind, elements, overflow) + body))
        self.count += 1 + overflow
        return page_id


class Row(NamedTuple):
    """A key and its value, which begins at the offset `start` of the file."""

    key: bytes
    value: bytes
    start: int


class _Meta(NamedTuple):
    transaction: int
    page_bytes: int
    page_count: int
    root: int


class StoreReader:
    """Reads a database, one row at a time. Every method raises ValueError if it is malformed."""

    def __init__(self, file: BinaryIO) -> None:
        self._file = file
        self.size = file.seek(0, os.SEEK_END)
        # bbolt would fall back on one valid meta page, and could lose the last transaction.
        first = self._meta(0)
        meta = max(first, self._meta(first.page_bytes))
        self._page_bytes = meta.page_bytes
        if self.size < meta.page_count * meta.page_bytes:
            raise ValueError("it is truncated")
        self._buckets = {row.key: row for row in self._tree(meta.root, meta.root * meta.page_bytes)}

    def rows(self, bucket: bytes) -> Iterator[Row]:
        """Yield the rows of a bucket in order."""
        if bucket not in self._buckets:
            raise ValueError(f"it has no bucket named {bucket.decode()}")
        start = self._buckets[bucket].start
        root, _ = BUCKET.unpack(self.read(start, BUCKET.size))
        # A small bucket has no root page. Its only leaf follows its header.
        return self._tree(root, root * self._page_bytes or start + BUCKET.size)

    def read(self, start: int, size: int) -> bytes:
        """Return a part of the file."""
        if start + size > self.size:
            raise ValueError("it is truncated")
        self._file.seek(start)
        return self._file.read(size)

    def _meta(self, start: int) -> _Meta:
        fields = self.read(start + HEAD.size, STORE.size)
        checksum = self.read(start + HEAD.size + STORE.size, CHECKSUM.size)
        magic, version, page_bytes, _, root, _, _, page_count, transaction = STORE.unpack(fields)
        if (magic, version, checksum) != (MAGIC, VERSION, CHECKSUM.pack(_fnv(fields))):
            raise ValueError("its header is invalid")
        return _Meta(transaction, page_bytes, page_count, root)

    def _tree(self, root: int, start: int) -> Iterator[Row]:
        previous = b""
        for row in self._subtree(root, start, ()):
            if row.key <= previous:
                raise ValueError("its rows are out of order")
            previous = row.key
            yield row

    def _subtree(self, page: int, start: int, ancestors: tuple[int, ...]) -> Iterator[Row]:
        page_id, kind, count, overflow = HEAD.unpack(self.read(start, HEAD.size))
        if page_id != page or kind not in (BRANCH, LEAF) or page in ancestors:
            raise ValueError(f"page {page} is invalid")
        end = start + (1 + overflow) * self._page_bytes
        element = BRANCH_ELEMENT if kind == BRANCH else LEAF_ELEMENT
        elements = element.iter_unpack(self.read(start + HEAD.size, count * element.size))
        if kind == BRANCH:
            for _, _, child in elements:
                yield from self._subtree(child, child * self._page_bytes, (*ancestors, page))
            return
        for index, (_, key_offset, key_bytes, value_bytes) in enumerate(elements):
            key_start = start + HEAD.size + index * element.size + key_offset
            value_start = key_start + key_bytes
            if value_start + value_bytes > end:
                raise ValueError(f"page {page} is invalid")
            key, value = self.read(key_start, key_bytes), self.read(value_start, value_bytes)
            yield Row(key, value, value_start)


def _fill_pages[T](elements: Iterable[T], size_of: Callable[[T], int]) -> Iterator[list[T]]:
    """Divide elements into pages. One that is larger than a page gets its own."""
    page = list[T]()
    size = HEAD.size
    for element in elements:
        if page and size + size_of(element) > PAGE_BYTES:
            yield page
            page = []
            size = HEAD.size
        page.append(element)
        size += size_of(element)
    yield page


def _pad(data: bytes) -> bytes:
    """Pad with zeros to a whole number of pages."""
    return data + bytes(-len(data) % PAGE_BYTES)


def _fnv(data: bytes) -> int:
    """Compute the 64-bit FNV-1a hash, which bbolt uses as the meta page checksum."""
    digest = 0xCBF29CE484222325
    for byte in data:
        digest = (digest ^ byte) * 0x100000001B3 % 2**64
    return digest
