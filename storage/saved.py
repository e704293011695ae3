"""The header record of a stored state machine: its Raft log position and its metadata.

The keys are stored in one of two sets of LMDB databases, called slots, and the header says which
slot is active. An incoming Raft snapshot is written to the inactive slot, and then installed by a
small transaction that makes that slot the active one.
"""

import struct
from collections.abc import Sequence
from struct import Struct
from typing import NamedTuple
from zlib import crc32

import lmdb

from ..messages.codec import CodecError, decode_membership, encode_membership
from ..messages.peer import Membership, Snapshot
from .errors import STATE, Damaged
from .lmdb_env import Disk, is_unused

Slot = dict[int, "lmdb._Database"]  # noqa: SLF001 lmdb has no public name for this type
"""A set of LMDB databases, by database number, that holds one copy of the state machine.

All databases are opened at startup, because opening one takes LMDB's write lock, and readers must
never wait for that lock.
"""

META_BYTES_MAX = 256 * 1024 * 1024
"""The size limit of the state machine's metadata, which every flush rewrites."""

_SAVED = b"saved"
_FLAGS = Struct(">BB")
_POSITION = Struct(">QQI")
_CRC = Struct(">I")


class StateHeader(NamedTuple):
    """The header of a stored state machine: its Raft log position and its metadata.

    `slot` says which of two sets of LMDB databases holds the keys. The other set receives incoming
    snapshots.
    """

    slot: int
    installed: bool  # the state came from a snapshot, so it may be ahead of the log
    snapshot: Snapshot
    meta: bytes


EMPTY = StateHeader(0, installed=False, snapshot=Snapshot(0, 0, Membership()), meta=b"")
"""The header of a new state machine, which has not applied any log entries."""


def database_name(slot: int, number: int) -> bytes:
    return b"keys%d.%d" % (slot, number)


def open_slots(disk: Disk, numbers: Sequence[int]) -> tuple[Slot, Slot]:
    """Open both sets of LMDB databases (slots), creating them for a new node.

    One slot holds the active state, and the other receives incoming snapshots.

    Raises:
        Damaged: A database or the header is missing from an existing state.
    """
    with disk.transaction() as txn:
        is_new = is_unused(txn)
        first, second = (
            {
                number: disk.environment.open_db(database_name(slot, number), txn, create=is_new)
                for number in numbers
            }
            for slot in range(2)
        )
        if is_new:
            write_header(txn, EMPTY)
        elif txn.get(_SAVED) is None:
            raise Damaged(STATE, "it has databases but no header record")
    return first, second


def read_header(txn: lmdb.Transaction[bytes]) -> StateHeader:
    """Read the header record, which holds the stored state machine's log position and metadata.

    Raises:
        Damaged: The header is missing or does not match its checksum.
    """
    raw = txn.get(_SAVED, b"")
    body = raw[: -_CRC.size]
    if len(raw) < _FLAGS.size + _CRC.size or _CRC.pack(crc32(body)) != raw[-_CRC.size :]:
        raise Damaged(STATE, "its header record is missing or does not match its checksum")
    slot, installed = _FLAGS.unpack_from(body)
    return StateHeader(slot, bool(installed), *decode_position(body[_FLAGS.size :]))


def read_slot(txn: lmdb.Transaction[bytes]) -> int:
    """Return which of the two database sets (slots) is active, without verifying the header."""
    return (txn.get(_SAVED) or b"\0")[0] & 1


def write_header(txn: lmdb.Transaction[bytes], saved: StateHeader) -> None:
    """Store the state machine's log position and metadata.

    Call this in the transaction that writes the keys, so that both change atomically.
    """
    assert len(saved.meta) < META_BYTES_MAX // 2
    body = _FLAGS.pack(saved.slot, saved.installed) + encode_position(saved.snapshot, saved.meta)
    txn.put(_SAVED, body + _CRC.pack(crc32(body)))


def encode_position(snapshot: Snapshot, meta: bytes) -> bytes:
    """Encode a state machine's log position and metadata for a snapshot stream."""
    index, term, membership = snapshot
    raw = encode_membership(membership)
    return _POSITION.pack(index, term, len(raw)) + raw + meta


def decode_position(raw: bytes) -> tuple[Snapshot, bytes]:
    """Decode a snapshot's last index, term and membership, and the state machine's metadata.

    The metadata is returned as bytes. Raises ValueError if `raw` is malformed.
    """
    try:
        index, term, length = _POSITION.unpack_from(raw)
        membership = decode_membership(raw[_POSITION.size : _POSITION.size + length])
    except (struct.error, CodecError) as error:
        raise ValueError("invalid log position") from error
    return Snapshot(index, term, membership), raw[_POSITION.size + length :]
