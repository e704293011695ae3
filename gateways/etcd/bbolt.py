"""Writes bbolt database files, the format that `etcdctl snapshot` expects.

A file has two meta pages and a freelist page, followed by the leaf and branch pages of one B+ tree
per bucket. All integers are little-endian.
"""

import struct
from collections.abc import Iterable, Mapping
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
        checksum = struct.pack("<Q", _fnv(meta))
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
        level = self._leaves(pairs, are_buckets=are_buckets)
        while len(level) > 1:
            level = self._branches(level)
        return level[0].page

    def _leaves(self, pairs: Pairs, *, are_buckets: bool) -> list[Subtree]:
        level, batch, size = [], list[tuple[bytes, bytes]](), HEAD.size
        for key, value in pairs:
            length = LEAF_ELEMENT.size + len(key) + len(value)
            if batch and size + length > PAGE_BYTES:
                level.append(self._leaf(batch, are_buckets=are_buckets))
                batch, size = [], HEAD.size
            batch.append((key, value))
            size += length
        return [*level, self._leaf(batch, are_buckets=are_buckets)]

    def _leaf(self, pairs: list[tuple[bytes, bytes]], *, are_buckets: bool) -> Subtree:
        elements, data, data_offset = [], [], len(pairs) * LEAF_ELEMENT.size
        for index, (key, value) in enumerate(pairs):
            key_offset = data_offset - index * LEAF_ELEMENT.size
            elements.append(LEAF_ELEMENT.pack(are_buckets, key_offset, len(key), len(value)))
            data.append(key + value)
            data_offset += len(data[-1])
        first_key = pairs[0][0] if pairs else b""
        return Subtree(first_key, self._write(LEAF, len(pairs), b"".join(elements + data)))

    def _branches(self, children: list[Subtree]) -> list[Subtree]:
        level, batch, size = [], list[Subtree](), HEAD.size
        for subtree in children:
            length = BRANCH_ELEMENT.size + len(subtree.first_key)
            if batch and size + length > PAGE_BYTES:
                level.append(self._branch(batch))
                batch, size = [], HEAD.size
            batch.append(subtree)
            size += length
        return [*level, self._branch(batch)]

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


def _pad(data: bytes) -> bytes:
    """Pad with zeros to a whole number of pages."""
    return data + bytes(-len(data) % PAGE_BYTES)


def _fnv(data: bytes) -> int:
    """Compute the 64-bit FNV-1a hash, which bbolt uses as the meta page checksum."""
    digest = 0xCBF29CE484222325
    for byte in data:
        digest = (digest ^ byte) * 0x100000001B3 % 2**64
    return digest
