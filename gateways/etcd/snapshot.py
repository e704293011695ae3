"""Writes snapshots from which `etcdctl snapshot restore` can create an etcd cluster.

A snapshot contains all keys with their revisions and leases, but no history and no users.
"""

import struct
from collections.abc import Iterable, Iterator, Mapping
from typing import BinaryIO

from .bbolt import write_store
from .protobuf.mvccpb_pb2 import KeyValue

EMPTY_BUCKETS = (
    *(b"alarm", b"auth", b"authRoles", b"authUsers"),
    *(b"cluster", b"members", b"members_removed"),
)
"""Buckets that etcd expects to exist, and fills when it restores the snapshot."""

NUMBER = struct.Struct(">Q")


def write_snapshot(
    file: BinaryIO, revision: int, items: Iterable[KeyValue], leases: Mapping[int, int]
) -> None:
    """Write a snapshot of `items` at `revision`. `leases` maps lease IDs to TTLs in seconds."""
    meta = {b"consistent_index": NUMBER.pack(1), b"finishedCompactRev": _revision_key(revision, 0)}
    buckets = {
        **dict.fromkeys(EMPTY_BUCKETS, ()),
        b"key": _key_rows(items),
        b"lease": [(NUMBER.pack(lease), _lease(lease, ttl)) for lease, ttl in leases.items()],
        b"meta": sorted(meta.items()),
    }
    write_store(file, buckets)


def _key_rows(items: Iterable[KeyValue]) -> Iterator[tuple[bytes, bytes]]:
    """Yield the rows of etcd's key bucket, which are keyed by revision and sub-revision."""
    revision = sub_revision = 0
    for item in sorted(items, key=lambda item: item.mod_revision):
        sub_revision = sub_revision + 1 if item.mod_revision == revision else 0
        revision = item.mod_revision
        yield _revision_key(revision, sub_revision), item.SerializeToString()


def _revision_key(revision: int, sub_revision: int) -> bytes:
    return NUMBER.pack(revision) + b"_" + NUMBER.pack(sub_revision)


def _lease(lease: int, ttl: int) -> bytes:
    """Encode etcd's Lease protobuf message."""
    return b"\x08" + _varint(lease) + b"\x10" + _varint(ttl)


def _varint(number: int) -> bytes:
    encoded = bytearray()
    while number > 0x7F:
        encoded.append(number & 0x7F | 0x80)
        number >>= 7
    return bytes([*encoded, number])
