"""Keeps a second copy of the latest log writes, so that a small write needs one sync, not two.

An LMDB commit syncs twice: first its data pages, then the meta page that points to them. Without
the second sync, a power failure may undo the last commit, although it never damages the file.

The log therefore has a *redo area*: one large value, which LMDB stores contiguously and never
moves, because no transaction changes it. Before a commit, the log copies the write straight into
that part of the file. The commit's first sync covers the whole file, including this *redo record*.

Writes are numbered, and each transaction stores the number of its write. At startup, a record with
a higher number belongs to a commit that was undone or never finished, and the log repeats it.

Records alternate between two slots. Write N + 2 may overwrite record N, because the sync of write
N + 1 has made the meta page of write N durable.
"""

import os
import weakref
from contextlib import suppress
from pathlib import Path
from struct import Struct
from typing import NamedTuple
from zlib import crc32

from .lmdb_file import PAGE_HEADER_BYTES

SLOTS = 2
SLOT_BYTES = 65_536

PADDING_BYTES = 4_096 - PAGE_HEADER_BYTES
"""Unused bytes after LMDB's page header, so that a slot shares no disk sector with other data."""

AREA_BYTES = PADDING_BYTES + SLOTS * SLOT_BYTES

_CRC = Struct(">I")  # of the header and the data, which follow it
_HEADER = Struct(">QI")  # the write's number, and the size of its data
_DATA_START = _CRC.size + _HEADER.size

DATA_BYTES_MAX = SLOT_BYTES - _DATA_START
"""The most data that a record holds. A larger write syncs twice, instead of being written twice."""


class Record(NamedTuple):
    """An encoded log write."""

    number: int
    data: bytes


class RedoArea:
    """Writes records to the redo area that starts at `offset` in an LMDB file."""

    def __init__(self, file: Path, offset: int) -> None:
        self._offset = offset
        self._descriptor = os.open(file, os.O_WRONLY)
        weakref.finalize(self, os.close, self._descriptor)

    def put(self, record: Record) -> None:
        """Write a record, which becomes durable with the next sync of the file."""
        assert len(record.data) <= DATA_BYTES_MAX
        body = _HEADER.pack(record.number, len(record.data)) + record.data
        self._write_slot(record.number, _CRC.pack(crc32(body)) + body)

    def erase(self, number: int) -> None:
        """Erase the record of a write that did not fit, or a restart would need space for it."""
        with suppress(OSError):  # it is safe to repeat the write, which was never acknowledged
            self._write_slot(number, bytes(_DATA_START))

    def _write_slot(self, number: int, data: bytes) -> None:
        start = self._offset + _slot_start(number % SLOTS)
        written = 0
        while written < len(data):
            written += os.pwrite(self._descriptor, data[written:], start + written)


def records_after(area: bytes, last_number: int) -> list[Record]:
    """Return the records of the writes that follow write `last_number`, in order.

    Raises:
        ValueError: The area is damaged.
    """
    if len(area) != AREA_BYTES:
        raise ValueError(f"the redo area has {len(area)} bytes instead of {AREA_BYTES}")
    slots = [_read_slot(area, slot) for slot in range(SLOTS)]
    records = sorted(record for record in slots if record and record.number > last_number)
    for expected, record in enumerate(records, last_number + 1):
        if record.number != expected:
            raise ValueError(f"the redo area has write {record.number}, but {expected} is missing")
    return records


def _read_slot(area: bytes, slot: int) -> Record | None:
    """Return a slot's record, or None if the slot is empty or was only partly written."""
    start = _slot_start(slot)
    (crc,) = _CRC.unpack_from(area, start)
    number, size = _HEADER.unpack_from(area, start + _CRC.size)
    body = area[start + _CRC.size : start + _DATA_START + size]
    return Record(number, body[_HEADER.size :]) if crc32(body) == crc else None


def _slot_start(slot: int) -> int:
    return PADDING_BYTES + slot * SLOT_BYTES
