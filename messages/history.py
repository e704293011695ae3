"""A key's record and its past changes, as kept on disk and as sent in snapshots."""

from collections.abc import Iterable, Sequence
from struct import Struct
from typing import NamedTuple
from zlib import crc32

import msgpack


class Record(NamedTuple):
    """A key that has a value. A key that is deleted and set again begins anew."""

    create_revision: int  # the revision in which it came to be
    mod_revision: int  # that of its last change
    version: int  # in how many revisions it was changed since it was created
    value: bytes
    lease: int = 0  # the key is deleted when that lease ends; 0: it has none


_MISSING = Record(0, 0, 0, b"")

_HEAD = Struct(">IQQQQ")
_CRC_BYTES = 4

LATEST = 2**63 - 1
"""The revision to ask for where the latest state is wanted."""


class Transition(NamedTuple):
    """What one revision made of a key."""

    revision: int
    key: bytes
    record: Record | None  # None: it was deleted
    before: Record | None  # None: there was no value


What = bytes | None | tuple[bytes, int] | tuple[int, bytes]
"""The content of a change: a value for a put, None for a delete, (added bytes, new length) for an
append, or (lease, value) for a put with a lease."""

Change = tuple[int, What]
"""A revision, and what it made of a value."""


class KeyHistory(NamedTuple):
    """One key's changes between two flushes of the state, the oldest first."""

    key: bytes
    before: bytes | None  # its record before them, as it lay on disk; None: there was no key
    changes: tuple[Change, ...]  # on disk, the last change has only its revision


def bytes_of(what: What) -> bytes:
    """The bytes that a change holds."""
    if not isinstance(what, tuple):
        return what or b""
    first, second = what
    if isinstance(first, bytes):
        return first
    assert isinstance(second, bytes)
    return second


def length_of(what: What) -> int:
    """How long the value is after that change."""
    if isinstance(what, tuple):
        _, second = what
        return second if isinstance(second, int) else len(second)
    return len(what or b"")


def encode_histories(histories: Sequence[KeyHistory]) -> bytes:
    """Encode several keys' histories as one row: a row for each would take twice the time."""
    packed: bytes = msgpack.packb(histories)
    return packed


def decode_histories(data: bytes, first: bytes, last: bytes | None) -> list[KeyHistory]:
    """The histories of the keys from first up to last; the row's checksum vouches for the bytes."""
    return [
        KeyHistory(*found)
        for found in msgpack.unpackb(data, use_list=False)
        if first <= found[0] and (last is None or found[0] < last)
    ]


class ChangedKeys(NamedTuple):
    """The keys that a flush changed in the revisions above `after`, up to `through`."""

    after: int
    through: int
    changes: Sequence[tuple[int, bytes]]  # revisions and keys


def encode_changed_keys(keys: ChangedKeys) -> bytes:
    """The bytes of one row."""
    packed: bytes = msgpack.packb(keys)
    return packed


def decode_changed_keys(data: bytes) -> ChangedKeys:
    """What encode_changed_keys was given."""
    return ChangedKeys(*msgpack.unpackb(data, use_list=False))


class CorruptRecord(Exception):  # noqa: N818 - named as it is said
    """A record does not match its checksum: its disk has changed it."""


def changed(
    record: Record | None, changes: Iterable[Change], revision: int = LATEST
) -> Record | None:
    """The record after these changes, as far as they were made up to that revision.

    All changes that one transaction makes to a key count as one. What was added piece by piece is
    joined once: a thousand appends to a long value would copy it a thousand times.
    """
    create_revision, mod_revision, version, value, lease = record or _MISSING
    parts: list[bytes] = [value]
    for at, what in changes:
        if at > revision:
            break
        if what is None:
            version, lease, parts = 0, 0, []
            continue
        if not version:
            create_revision, mod_revision = at, 0
        if mod_revision != at:
            version, mod_revision = version + 1, at
        if isinstance(what, bytes):
            lease, parts = 0, [what]
            continue
        first, second = what
        if isinstance(first, bytes):
            parts.append(first)
        else:
            assert isinstance(second, bytes)
            lease, parts = first, [second]
    return (
        Record(create_revision, mod_revision, version, b"".join(parts), lease) if version else None
    )


def encode_record(key: bytes, record: Record) -> bytes:
    """As it lies on disk; the checksum covers the key too, so a misplaced page is found."""
    create_revision, mod_revision, version, value, lease = record
    body = _HEAD.pack(0, create_revision, mod_revision, version, lease)[_CRC_BYTES:] + value
    return crc32(body, crc32(key)).to_bytes(_CRC_BYTES, "big") + body


def decode_record(key: bytes, raw: bytes) -> Record:
    """The record in these bytes; RecordDamaged if they are not what was written."""
    if len(raw) < _HEAD.size:
        raise CorruptRecord(f"the record of key {key!r} is cut short")
    crc, create_revision, mod_revision, version, lease = _HEAD.unpack_from(raw)
    if crc != crc32(raw[_CRC_BYTES:], crc32(key)):
        raise CorruptRecord(f"the record of key {key!r} does not match its checksum")
    fields = (create_revision, mod_revision, version, raw[_HEAD.size :], lease)
    return tuple.__new__(Record, fields)  # half the time of calling it
