"""Restores a backup into a running cluster.

The restore first raises the store's revision to a base that is unique to the backup. Block n is
then written at revision base + n, so the revision shows how far an interrupted restore has come,
and whether another client has written.

An expiring key would also advance the revision. TTLs are therefore applied in a second pass, after
all keys have been written.
"""

from collections import deque
from concurrent.futures import Future
from contextlib import suppress
from typing import Any

from ..client import Clerk, NoSuchSpace, Request, op
from .create import LIST_SPACES, OnProgress
from .file import DEFAULT_SPACE, BackupBlock, BackupError, BackupReader

BLOCKS_IN_FLIGHT = 16

REVISION_GAP = 10**9
"""How far the restored revision is above the backup's, since the old cluster may have advanced."""


class Restore:
    """Writes a backup to a cluster, resuming an earlier attempt if there was one.

    Attributes:
        blocks_done: The number of blocks that an earlier attempt has written.
    """

    def __init__(self, clerk: Clerk, backup: BackupReader, *, force: bool = False) -> None:
        """Check that the cluster is empty, or contains only a part of this backup.

        Args:
            clerk: A client that may administer the cluster.
            backup: The backup to restore.
            force: Skip the check, and overwrite existing keys.

        Raises:
            BackupError: The cluster contains other data.
        """
        self._clerk = clerk
        self._backup = backup
        self._force = force
        self._base = backup.header.revision + REVISION_GAP + backup.fingerprint
        self.blocks_done = 0 if force else self._count_restored_blocks()

    def run(self, on_progress: OnProgress) -> None:
        """Write the backup's blocks to the cluster, skipping those that an earlier attempt wrote.

        A key with a TTL gets the time that it had left when the backup was taken.

        Raises:
            BackupError: Another client wrote to the cluster during the restore.
        """
        self._clerk.call(op.raise_revision(self._base))
        in_flight: deque[tuple[int, int, Future[int]]] = deque()
        start = self.blocks_done
        for number, block in enumerate(self._backup.blocks(start), start + 1):
            if len(in_flight) == BLOCKS_IN_FLIGHT:
                self._wait(*in_flight.popleft(), on_progress)
            future = self._clerk.submit(_write_block(block, force=self._force))
            in_flight.append((number, len(block.items), future))
        while in_flight:
            self._wait(*in_flight.popleft(), on_progress)
        if self._backup.summary.expiring and not self._force:
            self._apply_ttls()

    def _wait(self, number: int, keys: int, future: Future[int], on_progress: OnProgress) -> None:
        if future.result() != self._base + number and not self._force:
            raise BackupError(
                "another client is writing to this cluster: stop all clients, then restore into a"
                " new cluster, or use --force to overwrite their changes"
            )
        on_progress(keys)

    def _apply_ttls(self) -> None:
        for revision, block in enumerate(self._backup.blocks(), self._base + 1):
            if ttls := _ttls(block):
                is_pending = op.mod_revision(ttls[0][0]) == revision
                expirations = [op.expire(key, seconds) for key, seconds in ttls]
                self._clerk.space(block.space).txn([is_pending], expirations)

    def _count_restored_blocks(self) -> int:
        page, spaces = self._clerk.call(op.page(limit=1)), self._clerk.spaces()
        if not page.items and not spaces and page.revision <= self._base:
            return 0
        done = page.revision - self._base
        with suppress(NoSuchSpace):
            if 0 < done <= self._backup.block_count:
                block = next(self._backup.blocks(done - 1))
                if self._clerk.call(_read_create_revision(block)) == page.revision:
                    return done
            elif done > 0 and self._has_pending_ttls():
                return self._backup.block_count
        raise BackupError(
            "the cluster is not empty: restore into a new cluster, or use --force to merge the"
            " backup into it, overwriting keys that exist in both"
        )

    def _has_pending_ttls(self) -> bool:
        """Return whether an interrupted restore still has to set the TTLs of some keys.

        A restore writes all keys first and sets their TTLs afterwards, in order. It is therefore
        enough to check one key of the last block that has TTLs.
        """
        last = None
        for revision, block in enumerate(self._backup.blocks(), self._base + 1):
            if ttls := _ttls(block):
                last = block.space, ttls[0][0], revision
        if last is None:
            return False
        space, key, revision = last
        item = self._clerk.space(space).lookup(key)
        return item is not None and item.mod_revision == revision


def _ttls(block: BackupBlock) -> list[tuple[bytes, float]]:
    return [(key, ttl_ms / 1000) for key, _, ttl_ms in block.items if ttl_ms]


def _write_block(block: BackupBlock, *, force: bool) -> Request[int]:
    """Build a transaction that writes one block of a backup and returns the write's revision.

    The transaction is idempotent, because an interrupted restore may already have sent the same
    block.
    """
    space, options, items = block
    read_revision = _read_create_revision(block)
    writes: list[Request[Any]]
    if options:
        when = []
        writes = [op.create_space(space, history=options[0], value_bytes_max=options[1])]
    else:
        when = [] if force else [op.missing(items[0][0])]
        ttls = dict(_ttls(block)) if force else {}  # a forced restore does not count revisions
        writes = [op.put(key, value, ttl=ttls.get(key)) for key, value, _ in items]
    txn = op.txn(when, [*writes, read_revision], [read_revision])
    request: Request[int] = Request(txn.command, parse=lambda raw, _: txn.returns(raw).results[-1])
    return op.in_space(DEFAULT_SPACE.name if options else space, request)


def _read_create_revision(block: BackupBlock) -> Request[int]:
    """Build a request that finds out at which revision a backup block was restored.

    The request returns the create revision of the block's keyspace or first key, or 0 if that does
    not exist.
    """
    if block.options:
        return LIST_SPACES._replace(
            parse=lambda rows, _: next((row[1] for row in rows if row[0] == block.space), 0)
        )
    key = block.items[0][0]
    page = op.in_space(block.space, op.page(key, key + b"\0", keys_only=True))

    def parse(raw: object, _codec: object) -> int:
        items = page.returns(raw).items
        return items[0].create_revision if items else 0

    return Request(page.command, None, page.consistency, parse)
