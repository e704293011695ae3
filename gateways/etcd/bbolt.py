"""Writes a file as etcd's store has it, for `etcdctl snapshot`: buckets of sorted keys.

It is a B+ tree of pages, which bbolt writes: two copies of its meta page, a list of free pages, and
then leaves and branches. All numbers are little-endian.
"""

import struct
from collections.abc import Iterable, Mapping
from typing import BinaryIO, NamedTuple

PAGE_BYTES = 4_096

HEAD = struct.Struct("<QHHI")
"""A page's header: its number, its kind, the count of its elements and of its overflow pages."""

BRANCH, LEAF, META, FREE = 1, 2, 4, 16

LEAF_ELEMENT = struct.Struct("<IIII")
"""An element of a leaf: whether it is a bucket, the key's offset, the lengths of key and value."""

BRANCH_ELEMENT = struct.Struct("<IIQ")
"""An element of a branch: the key's offset, the key's length, and the child page."""

BUCKET = struct.Struct("<QQ")
"""A bucket: its root page, and a sequence number that etcd does not use."""

STORE = struct.Struct("<IIIIQQQQQ")
"""A meta page: magic number, version, page size, flags, root bucket, page of the free list,
count of pages, and the id of the transaction that wrote it."""

MARK, VERSION = 0xED0CDAED, 2
FIRST_PAGES = 3  # two meta pages and the free list

Pairs = Iterable[tuple[bytes, bytes]]


class Subtree(NamedTuple):
    """A page, and the first key in it."""

    first: bytes
    page: int


def write_store(file: BinaryIO, buckets: Mapping[bytes, Pairs]) -> None:
    """Write these buckets; the keys of each are in order."""
    pages = PageWriter(file)
    roots = [(name, BUCKET.pack(pages.tree(pairs), 0)) for name, pairs in sorted(buckets.items())]
    root = pages.tree(roots, are_buckets=True)
    file.seek(0)
    for number in range(2):
        store = STORE.pack(MARK, VERSION, PAGE_BYTES, 0, root, 0, 2, pages.count, number)
        checksum = struct.pack("<Q", _fnv(store))
        file.write(_filled(HEAD.pack(number, META, 0, 0) + store + checksum))
    file.write(_filled(HEAD.pack(2, FREE, 0, 0)))
    file.seek(0)


class PageWriter:
    """Writes one page after the other."""

    def __init__(self, file: BinaryIO) -> None:
        self._file = file
        self.count = FIRST_PAGES
        file.seek(FIRST_PAGES * PAGE_BYTES)

    def tree(self, pairs: Pairs, *, are_buckets: bool = False) -> int:
        """Write a tree with these pairs; returns the page where it begins."""
        level = self._leaves(pairs, are_buckets=are_buckets)
        while len(level) > 1:
            level = self._branches(level)
        return level[0].page

    def _leaves(self, pairs: Pairs, *, are_buckets: bool) -> list[Subtree]:
        level, taken, size = [], list[tuple[bytes, bytes]](), HEAD.size
        for key, value in pairs:
            length = LEAF_ELEMENT.size + len(key) + len(value)
            if taken and size + length > PAGE_BYTES:
                level.append(self._leaf(taken, are_buckets=are_buckets))
                taken, size = [], HEAD.size
            taken.append((key, value))
            size += length
        return [*level, self._leaf(taken, are_buckets=are_buckets)]

    def _leaf(self, pairs: list[tuple[bytes, bytes]], *, are_buckets: bool) -> Subtree:
        elements, data, behind = [], [], len(pairs) * LEAF_ELEMENT.size
        for place, (key, value) in enumerate(pairs):
            away = behind - place * LEAF_ELEMENT.size
            elements.append(LEAF_ELEMENT.pack(are_buckets, away, len(key), len(value)))
            data.append(key + value)
            behind += len(data[-1])
        first = pairs[0][0] if pairs else b""
        return Subtree(first, self._write(LEAF, len(pairs), b"".join(elements + data)))

    def _branches(self, below: list[Subtree]) -> list[Subtree]:
        level, taken, size = [], list[Subtree](), HEAD.size
        for subtree in below:
            length = BRANCH_ELEMENT.size + len(subtree.first)
            if taken and size + length > PAGE_BYTES:
                level.append(self._branch(taken))
                taken, size = [], HEAD.size
            taken.append(subtree)
            size += length
        return [*level, self._branch(taken)]

    def _branch(self, below: list[Subtree]) -> Subtree:
        elements, behind = [], len(below) * BRANCH_ELEMENT.size
        for place, (first, page) in enumerate(below):
            away = behind - place * BRANCH_ELEMENT.size
            elements.append(BRANCH_ELEMENT.pack(away, len(first), page))
            behind += len(first)
        keys = [first for first, _ in below]
        return Subtree(keys[0], self._write(BRANCH, len(below), b"".join(elements + keys)))

    def _write(self, kind: int, elements: int, body: bytes) -> int:
        number, more = self.count, (HEAD.size + len(body) - 1) // PAGE_BYTES
        self._file.write(_filled(HEAD.pack(number, kind, elements, more) + body))
        self.count += 1 + more
        return number


def _filled(data: bytes) -> bytes:
    """Pad with zeros to a whole number of pages."""
    return data + bytes(-len(data) % PAGE_BYTES)


def _fnv(data: bytes) -> int:
    """The checksum of a meta page: FNV-1a with 64 bits."""
    found = 0xCBF29CE484222325
    for byte in data:
        found = (found ^ byte) * 0x100000001B3 % 2**64
    return found
