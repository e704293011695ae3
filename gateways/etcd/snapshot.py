"""A snapshot as etcd has it: `etcdctl snapshot restore` makes a new cluster of etcd from it.

It has all keys with their revisions, and their leases; neither history nor users.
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
"""The buckets that stay empty: a new cluster fills them."""

NUMBER = struct.Struct(">Q")


def write_snapshot(
    file: BinaryIO, revision: int, items: Iterable[KeyValue], leases: Mapping[int, int]
) -> None:
    """Write these keys, as they were at that revision, and the seconds that leases are granted."""
    numbers = {b"consistent_index": NUMBER.pack(1), b"finishedCompactRev": _place(revision, 0)}
    buckets = {
        **dict.fromkeys(EMPTY_BUCKETS, ()),
        b"key": _in_order_of_change(items),
        b"lease": [(NUMBER.pack(lease), _lease(lease, ttl)) for lease, ttl in leases.items()],
        b"meta": sorted(numbers.items()),
    }
    write_store(file, buckets)


def _in_order_of_change(items: Iterable[KeyValue]) -> Iterator[tuple[bytes, bytes]]:
    """A store of etcd finds a value by the revision that set it, and its place in that."""
    revision = place = 0
    for item in sorted(items, key=lambda item: item.mod_revision):
        place = place + 1 if item.mod_revision == revision else 0
        revision = item.mod_revision
        yield _place(revision, place), item.SerializeToString()


def _place(revision: int, place: int) -> bytes:
    return NUMBER.pack(revision) + b"_" + NUMBER.pack(place)


def _lease(lease: int, ttl: int) -> bytes:
    """A lease's id and time to live, encoded as protobuf."""
    return b"\x08" + _varint(lease) + b"\x10" + _varint(ttl)


def _varint(number: int) -> bytes:
    found = bytearray()
    while number > 0x7F:
        found.append(number & 0x7F | 0x80)
        number >>= 7
    return bytes([*found, number])
