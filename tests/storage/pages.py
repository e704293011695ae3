"""Finds and damages pages of an LMDB file. An open environment sees the damage at once."""

import os
from pathlib import Path
from struct import Struct

import pytest

PAGE_BYTES = min(os.sysconf("SC_PAGE_SIZE"), 32_768)
"""The size of LMDB's pages."""

ENGINE = int(os.environ.get("STORAGE_TESTS_LMDB", "0"))
"""The major version of the LMDB that creates the files of these tests; see test_variants.py."""

needs_known_layout = pytest.mark.skipif(ENGINE != 0, reason="requires the layout of LMDB 0.9")

BRANCH, LEAF = 1, 2

_HEADER = Struct("=10xHHH")  # the flags, and the start and end of the page's free space


def pages_with(file: Path, text: bytes, kind: int = LEAF) -> list[tuple[int, bytes]]:
    """Return the offset and contents of each page of this kind that contains the text."""
    data = file.read_bytes()
    pages = [(at, data[at : at + PAGE_BYTES]) for at in range(0, len(data), PAGE_BYTES)]
    found = [
        (at, page) for at, page in pages if text in page and _HEADER.unpack_from(page)[0] == kind
    ]
    assert found, f"no page contains {text!r}"
    return found


def hide_rows(file: Path, text: bytes, keep: int | None = None) -> None:
    """Hide the last rows of each LMDB leaf page that contains `text`, by editing its header.

    Unless the number of rows to `keep` is given, this clears a single bit. If that would leave no
    rows, it hides the last one.
    """
    with file.open("r+b") as stream:
        for start, page in pages_with(file, text):
            flags, lower, upper = _HEADER.unpack_from(page)
            cleared = lower & (lower - 1)
            if cleared <= _HEADER.size:
                cleared = lower - 2
            lower = cleared if keep is None else _HEADER.size + 2 * keep
            assert lower > _HEADER.size, "LMDB would crash on a leaf without rows"
            os.pwrite(stream.fileno(), _HEADER.pack(flags, lower, upper)[10:], start + 10)
