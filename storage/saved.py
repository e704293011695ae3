"""The state's own record: its position in the log, and which of its two slots is active.

Each space has two databases in one environment, one in each slot. A snapshot is staged in the
inactive slot; one small transaction installs it by making that slot the active one.
"""

import struct
from struct import Struct
from typing import NamedTuple
from zlib import crc32

import lmdb

from ..messages.codec import CodecError, decode_membership, encode_membership
from ..messages.meta import SPACES_MAX
from ..messages.peer import Membership, Snapshot
from .environment import REBUILD, Disk, StorageRefused

Slot = tuple["lmdb._Database", ...]  # noqa: SLF001 it has no other name
"""The databases of a state, indexed by Space.place. All are opened once: opening takes the
writer's lock, for which a reader must never wait."""

META_BYTES_MAX = 256 * 1024 * 1024
"""The bound on the state machine's metadata (messages/meta.py), which each flush rewrites."""

_SAVED = b"saved"
_MARK = Struct(">BB")
_PLACE = Struct(">QQQI")
_CRC = Struct(">I")


class StateRecord(NamedTuple):
    """Written in the transaction that writes the keys themselves (D3)."""

    slot: int
    installed: bool  # the state came as a snapshot, so it may be ahead of the log
    snapshot: Snapshot
    revision: int  # of the keys
    meta: bytes


NEW = StateRecord(0, installed=False, snapshot=Snapshot(0, 0, Membership()), revision=0, meta=b"")
"""A state that nothing was applied to."""


def open_slots(disk: Disk) -> tuple[Slot, Slot]:
    """Open the databases of both slots; StorageRefused if a saved state lacks any of them."""
    with disk.transaction() as txn:
        is_new = txn.get(_SAVED) is None
        first, second = (
            tuple(
                disk.environment.open_db(b"keys%d.%d" % (slot, place), txn, create=is_new)
                for place in range(SPACES_MAX)
            )
            for slot in range(2)
        )
        if is_new and any(txn.stat(database)["entries"] for database in first):
            raise StorageRefused(
                f"{disk.path} has keys, and does not say where it stands: {REBUILD}"
            )
    return first, second


def read_saved(txn: "lmdb.Transaction[bytes]") -> StateRecord:
    """Read the state's record; StorageRefused if it is damaged."""
    raw = txn.get(_SAVED)
    if raw is None:
        return NEW
    body = raw[: -_CRC.size]
    if len(raw) < _MARK.size + _CRC.size or _CRC.pack(crc32(body)) != raw[-_CRC.size :]:
        raise StorageRefused(f"the state's own record of where it stands is damaged: {REBUILD}")
    slot, installed = _MARK.unpack_from(body)
    return StateRecord(slot, bool(installed), *decode_place(body[_MARK.size :]))


def write_saved(txn: "lmdb.Transaction[bytes]", saved: StateRecord) -> None:
    """Write the state's record, in the transaction that writes its keys."""
    assert len(saved.meta) < META_BYTES_MAX // 2
    body = _MARK.pack(saved.slot, saved.installed) + encode_place(
        saved.snapshot, saved.revision, saved.meta
    )
    txn.put(_SAVED, body + _CRC.pack(crc32(body)))


def encode_place(snapshot: Snapshot, revision: int, meta: bytes) -> bytes:
    """Encode the part of the record that a snapshot carries: log position, revision, metadata."""
    index, term, membership = snapshot
    raw = encode_membership(membership)
    return _PLACE.pack(index, term, revision, len(raw)) + raw + meta


def decode_place(raw: bytes) -> tuple[Snapshot, int, bytes]:
    """Decode what encode_place wrote; ValueError for other bytes."""
    try:
        index, term, revision, length = _PLACE.unpack_from(raw)
        membership = decode_membership(raw[_PLACE.size : _PLACE.size + length])
    except (struct.error, CodecError) as error:
        raise ValueError("no place in a log") from error
    return Snapshot(index, term, membership), revision, raw[_PLACE.size + length :]
