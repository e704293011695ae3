"""A key's record and its change history, as stored on disk and sent in snapshots."""

from collections.abc import Iterable, Sequence
from struct import Struct
from typing import NamedTuple
from zlib import crc32

import msgpack

LATEST = 2**63 - 1
"""Passed as a revision, selects the current state."""

_HEADER = Struct(">IQQQq")
_CRC_BYTES = 4


class Record(NamedTuple):
    """The value and metadata of a key. Deleting a key and writing it again starts a new record."""

    create_revision: int
    mod_revision: int
    version: int  # the number of revisions that wrote the key since it was created
    value: bytes
    expiry: int = 0  # a lease ID if positive; a negated deadline if negative; 0 for neither

    @property
    def lease(self) -> int:
        """The ID of the lease that the key is attached to, or 0."""
        return max(0, self.expiry)

    @property
    def deadline_ms(self) -> int:
        """The time on the replicated clock after which the key expires, or 0 if it has no TTL."""
        return max(0, -self.expiry)


_MISSING = Record(0, 0, 0, b"")


class Transition(NamedTuple):
    """The effect of one revision on one key."""

    revision: int
    key: bytes
    record: Record | None  # None if the key was deleted
    before: Record | None  # None if the key did not exist


Mutation = bytes | None | tuple[bytes, int] | tuple[int, bytes]
"""A put is its value, or (expiry, value) if it has an expiry. A delete is None. An append is
(appended bytes, new length)."""

Change = tuple[int, Mutation]
"""A mutation and its revision."""


class KeyHistory(NamedTuple):
    """One key's changes between two memtable flushes, oldest first."""

    key: bytes
    before: bytes | None  # the encoded record before these changes; None if there was none
    changes: tuple[Change, ...]  # on disk, the last change has only its revision


class ChangedKeys(NamedTuple):
    """An ordered list of the keys that changed in the revision range `(after, through]`."""

    after: int
    through: int
    changes: Sequence[tuple[int, bytes]]  # (revision, key)


class CorruptRecord(Exception):  # noqa: N818 - names the condition
    """Stored data fails its checksum or is out of order."""


def mutation_bytes(mutation: Mutation) -> bytes:
    """Return the bytes that a mutation writes or appends."""
    if not isinstance(mutation, tuple):
        return mutation or b""
    first, second = mutation
    if isinstance(first, bytes):
        return first
    assert isinstance(second, bytes)
    return second


def length_after(mutation: Mutation) -> int:
    """Return the length of the value after a mutation."""
    if isinstance(mutation, tuple):
        _, second = mutation
        return second if isinstance(second, int) else len(second)
    return len(mutation or b"")


def replay(
    record: Record | None, changes: Iterable[Change], revision: int = LATEST
) -> Record | None:
    """Apply the changes up to `revision` to a record, and return the result.

    Several changes in one revision increment the version once. Appended pieces are joined only at
    the end, so that a thousand appends do not copy the value a thousand times.
    """
    create_revision, mod_revision, version, value, expiry = record or _MISSING
    parts: list[bytes] = [value]
    for at, mutation in changes:
        if at > revision:
            break
        if mutation is None:
            version, expiry, parts = 0, 0, []
            continue
        if not version:
            create_revision, mod_revision = at, 0
        if mod_revision != at:
            version, mod_revision = version + 1, at
        if isinstance(mutation, bytes):
            expiry, parts = 0, [mutation]
            continue
        first, second = mutation
        if isinstance(first, bytes):
            parts.append(first)
        else:
            assert isinstance(second, bytes)
            expiry, parts = first, [second]
    if not version:
        return None
    return Record(create_revision, mod_revision, version, b"".join(parts), expiry)


def encode_record(key: bytes, record: Record) -> bytes:
    """Encode a record for storage, with a checksum.

    The checksum also covers the key, to detect a record that is stored under the wrong key.
    """
    create_revision, mod_revision, version, value, expiry = record
    body = _HEADER.pack(0, create_revision, mod_revision, version, expiry)[_CRC_BYTES:] + value
    return crc32(body, crc32(key)).to_bytes(_CRC_BYTES, "big") + body


def decode_record(key: bytes, raw: bytes) -> Record:
    """Decode a stored record, or raise CorruptRecord if it fails its checksum."""
    if len(raw) < _HEADER.size:
        raise CorruptRecord(f"the record of key {key!r} is truncated")
    crc, create_revision, mod_revision, version, expiry = _HEADER.unpack_from(raw)
    if crc != crc32(raw[_CRC_BYTES:], crc32(key)):
        raise CorruptRecord(f"the record of key {key!r} does not match its checksum")
    fields = (create_revision, mod_revision, version, raw[_HEADER.size :], expiry)
    return tuple.__new__(Record, fields)  # twice as fast as calling the class


def encode_histories(histories: Sequence[KeyHistory]) -> bytes:
    """Encode several keys' histories as one row. A row per key would double the flush time."""
    packed: bytes = msgpack.packb(histories)
    return packed


def decode_histories(data: bytes, start: bytes, end: bytes | None) -> list[KeyHistory]:
    """Decode a stored row of key histories, and return those for the keys in `[start, end)`.

    The caller must have verified the row's checksum.
    """
    return [
        KeyHistory(*fields)
        for fields in msgpack.unpackb(data, use_list=False)
        if start <= fields[0] and (end is None or fields[0] < end)
    ]


def encode_changed_keys(keys: ChangedKeys) -> bytes:
    """Encode one row of the index that maps revisions to the keys they changed."""
    packed: bytes = msgpack.packb(keys)
    return packed


def decode_changed_keys(data: bytes) -> ChangedKeys:
    """Decode one row of the index that maps revisions to the keys they changed."""
    return ChangedKeys(*msgpack.unpackb(data, use_list=False))
