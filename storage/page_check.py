"""Checks the parts of an LMDB file that reading its rows does not: page headers and free lists.

Damage there is invisible until a later write frees or reuses the wrong page, and so destroys rows.
"""

import mmap
import os
import struct
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import BinaryIO, NamedTuple

from .page_format import (
    BRANCH,
    FORMAT,
    IN_OVERFLOW,
    IS_DATABASE,
    LEAF,
    META,
    META_PAGES,
    NO_PAGE,
    NODE,
    NUMBER,
    OVERFLOW,
    OVERFLOW_PAGE,
    PAGE,
    TREE,
    Meta,
    Tree,
)


class _Row(NamedTuple):
    page: bytes
    key: bytes
    flags: int
    value_bytes: int
    value_start: int


def check_pages(file: Path, page_bytes: int) -> None:
    """Raise ValueError if an LMDB file has an invalid page header, or references a page twice.

    Nothing may write to the file during the check.
    """
    with file.open("rb") as stream:
        first, second = _read_meta_pages(stream, page_bytes)
        if (first.magic, first.version) != FORMAT:
            return  # LMDB has accepted the file, so it has a layout that this module does not know
        # LMDB uses the meta page with the higher ID, so a damaged ID could undo the last commit.
        if abs(first.txn_id - second.txn_id) != 1:
            raise ValueError(
                "LMDB's meta pages have non-consecutive transaction IDs"
                f" {first.txn_id}, {second.txn_id}"
            )
        *_, free_root, main_root, last_page, _ = max(first, second, key=lambda meta: meta.txn_id)
        walk = _Walk(stream.fileno(), page_bytes, last_page)
        try:
            walk.tree(main_root, is_free_list=False)
            walk.tree(free_root, is_free_list=True)
        except struct.error as error:
            raise ValueError("an LMDB page or row is truncated") from error


def claimed_bytes(file: Path) -> int:
    """Return the size that an LMDB file should have according to its meta pages.

    Return 0 if the meta pages cannot be read.
    """
    with suppress(OSError, struct.error), file.open("rb") as stream:
        metas = _read_meta_pages(stream, mmap.PAGESIZE)
        return max(meta.last_page + 1 for meta in metas) * mmap.PAGESIZE
    return 0


def find_large_value(file: Path, page_bytes: int, key: bytes) -> int | None:
    """Return the file offset of a value in the root database that is larger than a page.

    Return None if there is no such value, or if this module does not know the file's layout.
    """
    with file.open("rb") as stream:
        meta = max(_read_meta_pages(stream, page_bytes), key=lambda meta: meta.txn_id)
        if (meta.magic, meta.version) != FORMAT:
            return None
        walk = _Walk(stream.fileno(), page_bytes, meta.last_page)
        return walk.find_large_value(meta.main_root, key)


def _read_meta_pages(stream: BinaryIO, page_bytes: int) -> list[Meta]:
    return [Meta(*META.unpack_from(stream.read(page_bytes))) for _ in range(META_PAGES)]


class _Walk:
    """Traverses the B-trees of an LMDB file, and records which pages they reference."""

    def __init__(self, descriptor: int, page_bytes: int, last_page: int) -> None:
        self._descriptor = descriptor
        self._page_bytes = page_bytes
        self._is_claimed = bytearray([True] * META_PAGES) + bytes(last_page + 1 - META_PAGES)

    def tree(self, root: int, *, is_free_list: bool) -> None:
        for page, _, flags, size, start in self._rows(root):
            if flags & IN_OVERFLOW:
                (number,) = NUMBER.unpack_from(page, start)
                value = self._overflow(number, size, is_needed=is_free_list)
            else:
                value = page[start : start + size]
            if is_free_list:
                (count,) = NUMBER.unpack_from(value)
                for number in struct.unpack_from(f"={count}Q", value, NUMBER.size):
                    self._claim(number)
            elif flags & IS_DATABASE:
                self.tree(Tree(*TREE.unpack_from(value)).root, is_free_list=False)

    def find_large_value(self, root: int, key: bytes) -> int | None:
        for row in self._rows(root):
            if row.key == key and row.flags & IN_OVERFLOW:
                (number,) = NUMBER.unpack_from(row.page, row.value_start)
                return int(number) * self._page_bytes + OVERFLOW_PAGE.size
        return None

    def _rows(self, number: int) -> Iterator[_Row]:
        """Yield each row under a B-tree page."""
        if number == NO_PAGE:
            return
        self._claim(number)
        page = self._read(number, self._page_bytes)
        stored_number, kind, lower, upper = PAGE.unpack_from(page)
        offsets = struct.unpack_from(f"={(lower - PAGE.size) // 2}H", page, PAGE.size)
        is_packed = lower % 2 == 0 and lower <= upper == min(offsets, default=self._page_bytes)
        if stored_number != number or kind not in (BRANCH, LEAF) or not is_packed:
            raise ValueError(f"page {number} has an invalid header")
        for offset in offsets:
            size, flags, key_bytes = NODE.unpack_from(page, offset)
            if kind == BRANCH:
                yield from self._rows(size | flags << 32)
            else:
                key_start = offset + NODE.size
                value_start = key_start + key_bytes
                yield _Row(page, page[key_start:value_start], flags, size, value_start)

    def _overflow(self, number: int, size: int, *, is_needed: bool) -> bytes:
        """Check a large value's overflow pages. Return the value if `is_needed`, or else b""."""
        self._claim(number)
        stored_number, kind, pages = OVERFLOW_PAGE.unpack(self._read(number, PAGE.size))
        if (stored_number, kind) != (number, OVERFLOW) or size > pages * self._page_bytes:
            raise ValueError(f"page {number} has an invalid header")
        for following in range(number + 1, number + pages):
            self._claim(following)
        return self._read(number, PAGE.size + size)[PAGE.size :] if is_needed else b""

    def _claim(self, number: int) -> None:
        if number >= len(self._is_claimed) or self._is_claimed[number]:
            raise ValueError(f"page {number} does not exist, or is referenced twice")
        self._is_claimed[number] = True

    def _read(self, number: int, size: int) -> bytes:
        return os.pread(self._descriptor, size, number * self._page_bytes)
