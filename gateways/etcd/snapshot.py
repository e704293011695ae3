"""Writes snapshots from which `etcdctl snapshot restore` can create an etcd cluster.

A snapshot contains all keys with their revisions and leases, but no history and no users.
"""

import struct
from collections.abc import Iterable, Iterator, Mapping
from typing import BinaryIO

from ...client import Item
from .bbolt import write_store
from .composite import VARINTS, encode_item

EMPTY_BUCKETS = (
    *(b"alarm", b"auth", b"authRoles", b"authUsers"),
    *(b"cluster", b"members", b"members_removed"),
)
"""Buckets that etcd expects to exist, and fills when it restores the snapshot."""

NUMBER = struct.Struct(">Q")


def write_snapshot(
    file: BinaryIO, revision: int, items: Iterable[Item], leases: Mapping[int, int]
) -> None:
    """Write an etcd snapshot file that contains `items` at `revision`.

    The items must be sorted by their mod revision. `leases` maps lease IDs to TTLs in seconds. It
    is read only after `items` is exhausted, so `items` may be a generator that adds leases to it.
    """
    meta = {b"consistent_index": NUMBER.pack(1), b"finishedCompactRev": _revision_key(revision, 0)}
    buckets = {
        **dict.fromkeys(EMPTY_BUCKETS, ()),
        b"key": _key_rows(items),
        b"lease": _lease_rows(leases),
        b"meta": sorted(meta.items()),
    }
    write_store(file, buckets)


def _key_rows(items: Iterable[Item]) -> Iterator[tuple[bytes, bytes]]:
    """Yield the rows of etcd's key bucket, which are keyed by revision and sub-revision."""
    revision = sub_revision = 0
    for item in items:
        sub_revision = sub_revision + 1 if item.mod_revision == revision else 0
        revision = item.mod_revision
        yield _revision_key(revision, sub_revision), encode_item(item)


def _revision_key(revision: int, sub_revision: int) -> bytes:
    return NUMBER.pack(revision) + b"_" + NUMBER.pack(sub_revision)


def _lease_rows(leases: Mapping[int, int]) -> Iterator[tuple[bytes, bytes]]:
    """Yield the rows of etcd's lease bucket, whose values are Lease protobuf messages."""
    for lease, ttl in sorted(leases.items()):
        yield NUMBER.pack(lease), b"\x08" + VARINTS[lease] + b"\x10" + VARINTS[ttl]
