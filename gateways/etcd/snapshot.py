"""Writes snapshots from which `etcdutl snapshot restore` can create an etcd cluster.

A snapshot contains all keys with their revisions, and all leases, users and roles, but no history.
"""

import asyncio
import math
import struct
from collections.abc import AsyncIterator, Iterable, Iterator, Mapping
from contextlib import suppress
from itertools import count
from operator import attrgetter
from pathlib import Path
from typing import BinaryIO

from ...client import AsyncClerk, DiskFull, Item, NoSuchSpace, Page, Request, op
from ...kv.clerk.op.pagination import Paginator
from ...kv.clerk.op.requests import read_changes
from ...kv.commands.audit import RecordExport
from ...messages.access import USERS
from .bbolt import Pairs, write_store
from .composite import VARINTS, encode_item
from .kv.sorting import ExternalSort
from .snapshot_users import etcd_access
from .spool import Spool

EMPTY_BUCKETS = (
    *(b"alarm", b"auth", b"authRoles", b"authUsers"),
    *(b"cluster", b"members", b"members_removed"),
)
"""Buckets that etcd expects to exist, and fills when it restores the snapshot."""

NUMBER = struct.Struct(">Q")


async def save_snapshot(
    clerk: AsyncClerk, file: BinaryIO, directory: Path | None, version: str = ""
) -> tuple[int, list[str]]:
    """Write a cluster's current state, without the final hash. Return its revision and warnings.

    The keys are sorted in temporary files in `directory`. With a storage `version`, an older etcd
    may refuse the data.
    """
    # Repeat until the keys and the permissions are from the same moment. Otherwise, a permission
    # could expose keys that it never covered.
    while True:
        users_revision = await _users_revision(clerk)
        revision, now_ms = await clerk.call(op.with_revision(op.clock()))
        if users_revision == await _users_revision(clerk):
            break
    records: dict[bytes, bytes] = {}
    if users_revision:
        async for page in read_pages(clerk.space(USERS), users_revision):
            records |= {item.key: item.value for item in page.items}
    access, warnings = await asyncio.to_thread(etcd_access, records)
    ids = await clerk.leases()
    infos = await clerk.batch(op.time_to_live(lease, keys=False) for lease in ids)
    leases = {lease: math.ceil(info.ttl) for lease, info in zip(ids, infos, strict=True) if info}
    # A spool of its own keeps a snapshot of any size from delaying large responses.
    items = ExternalSort(Spool(directory), attrgetter("mod_revision"))
    async for page in read_pages(clerk, revision):
        items.add(page.items)
        for item in page.items:
            if item.lease:
                leases.setdefault(item.lease, 1)  # it has expired since that revision
    keys = _ttls_to_leases(items, leases, now_ms)
    await asyncio.to_thread(write_snapshot, file, revision, keys, leases, version, access)
    with suppress(DiskFull):  # a snapshot may be the way to a larger disk
        await clerk.call(Request(RecordExport(revision)))
    return revision, warnings


async def _users_revision(clerk: AsyncClerk) -> int:
    with suppress(NoSuchSpace):
        return (await clerk.space(USERS).call(read_changes())).revision
    return 0


async def read_pages(clerk: AsyncClerk, revision: int) -> AsyncIterator[Page]:
    """Yield all keys at a revision."""
    paginator = Paginator(revision=revision)
    while request := paginator.next():
        page = await clerk.call(request)
        paginator.take(page)
        yield page


def _ttls_to_leases(items: Iterable[Item], leases: dict[int, int], now_ms: int) -> Iterator[Item]:
    """Convert per-key TTLs, which etcd lacks, to leases for an etcd snapshot.

    Each key with a TTL is attached to a new lease, which is added to `leases`.
    """
    free_ids = (lease for lease in count(1) if lease not in leases)
    lease_by_ttl: dict[int, int] = {}
    for item in items:
        if not item.deadline_ms:
            yield item
            continue
        ttl = max(1, math.ceil((item.deadline_ms - now_ms) / 1000))
        if ttl not in lease_by_ttl:
            lease_by_ttl[ttl] = next(free_ids)
            leases[lease_by_ttl[ttl]] = ttl
        yield item._replace(lease=lease_by_ttl[ttl])


def write_snapshot(
    file: BinaryIO,
    revision: int,
    items: Iterable[Item],
    leases: Mapping[int, int],
    version: str = "",
    access: Mapping[bytes, Pairs] | None = None,
) -> None:
    """Write an etcd snapshot file that contains `items` at `revision`.

    The items must be sorted by their mod revision. `leases` maps lease IDs to TTLs in seconds. It
    is read only after `items` is exhausted, so `items` may be a generator that adds leases to it.
    """
    meta = {b"consistent_index": NUMBER.pack(1), b"finishedCompactRev": _revision_key(revision, 0)}
    if version:
        meta[b"storageVersion"] = version.encode()
    buckets = {
        **dict.fromkeys(EMPTY_BUCKETS, ()),
        **(access or {}),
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
