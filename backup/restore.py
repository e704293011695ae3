"""Restores a backup into a running cluster.

The restore first raises the cluster's revision to a base value above any that clients can have seen
before (see client/admin/revisions.py), and records that value in the cluster. It then writes the
n-th batch of keys (block) at revision base + n. The revision therefore shows how far an interrupted
restore has come, and whether another client has written.

Three kinds of data would break this numbering. Keys with a TTL or a lease advance the revision when
they expire. User accounts and keys in sharded spaces (see sharded.py) do not advance it when they
are written. All three are restored in an idempotent second pass. The restore then records that it
has finished.

Until then, the cluster is closed: it serves no reads, and only the restore's writes. It stays
open during a merge, and if its nodes are too old to close it (decision 0081).
"""

import time
from collections import deque
from collections.abc import Iterable, Iterator
from concurrent.futures import Future
from contextlib import suppress
from itertools import islice, takewhile
from typing import Any, TypeVar

from ..client import Clerk, ErrorCode, NoSuchSpace, NotApplied, Request, Target, op
from ..client.admin.problems import closed_problem
from ..client.admin.revisions import (
    LONG_CLOCK,
    fresh_unsharded_revision,
    from_long_clock,
    to_long_clock,
)
from ..kv.clerk.op.admin import backup_record, close_for_restore, raise_revision, record_restore
from ..kv.commands.command import Command
from ..kv.commands.noop import Noop
from ..kv.commands.spaces import ListedSpace
from ..kv.commands.transaction import BranchResult, Transaction
from ..messages.access import AUTH_ENABLED, USERS
from ..messages.meta import ClosedBy
from .create import LIST_SPACES, OnProgress
from .file import BackupBlock, BackupError, BackupReader, Entry
from .leases import RestoredLeases
from .sharded import BLOCKS_IN_FLIGHT, OTHER_WRITER, OnSlowSplit, ShardedRestore

T = TypeVar("T")

NOT_EMPTY = (
    "the cluster is not empty: check that it is the one you mean. To get deleted keys back, use"
    " --space or --prefix. Otherwise restore into a new cluster, or use --force to merge the whole"
    " backup, which overwrites every newer value of its keys"
)
_REGION_HINT = ". To restore only a region that has lost its keys, use --region ID instead"

OPENING_S = 10.0
"""How long a finished restore waits for the followers to open too."""

STATUS_TIMEOUT_S = 1.0
STATUS_INTERVAL_S = 0.02


def restore_target(target: Target, backup: BackupReader) -> Target:
    """Return the target of a clerk that may write while the cluster is closed for this backup."""
    return target._replace(space=b"", restore_fingerprint=backup.fingerprint)


class Restore:
    """Writes a backup to a cluster, resuming an earlier attempt if there was one.

    The first pass writes one block (batch of keys) per revision, so the cluster's revision shows
    where to resume. Keys with a TTL, users, roles and sharded spaces would break that count, so
    they are written afterwards. A `force` restore cannot resume, and defers only the sharded
    spaces and enabling authentication.

    Attributes:
        block_count: The number of blocks to write in the first pass.
        blocks_done: How many of those blocks an earlier attempt has written.
        is_finished: Whether an earlier attempt has restored the whole backup.
    """

    def __init__(self, clerk: Clerk, backup: BackupReader, *, force: bool = False) -> None:
        """Check that the cluster is empty, or contains only data from this backup.

        Args:
            clerk: An administrator's client, which needs a `restore_target` unless `force` is set.
                It should be a `BulkClerk`, because a block may have to wait behind large values.
            backup: The backup to restore.
            force: Skip the check, and overwrite existing keys. A closed cluster has only keys of
                the backup, so its restore is resumed instead.

        Raises:
            BackupError: The cluster contains other data.
        """
        self._clerk = clerk
        self._backup = backup
        self._checked_revision, record = clerk.call(op.with_revision(backup_record()))
        self._was_closed = (
            record.closed_by == ClosedBy.RESTORE
            and record.restore_fingerprint == backup.fingerprint
        )
        if not self._was_closed and (other := closed_problem(record.closed_by)):
            raise BackupError(f"{other.detail}, and it began with a different file. {other.fix}")
        force = force and not self._was_closed
        self._force = force
        is_repeated = record.restore_fingerprint == backup.fingerprint and not force
        self._base = 0  # until the restore has begun
        if is_repeated:
            self._base = from_long_clock(record.restore_revision, self._checked_revision)
        self.is_finished = bool(self._base and record.is_restore_finished)
        has_users = any(space.name == USERS for space in backup.summary.spaces)
        self._sharded = {
            space.name: ShardedRestore(clerk, backup, space)
            for space in backup.summary.spaces
            if space.sharding
        }
        self._not_empty = NOT_EMPTY + (_REGION_HINT if self._sharded else "")
        is_deferred = has_users or backup.summary.expiring or self._sharded
        self._has_second_pass = bool(is_deferred) and not force
        self.block_count = backup.block_count
        if self._has_second_pass or self._sharded:
            self.block_count = sum(1 for _ in self._numbered_blocks())
        if self._was_closed:  # nobody else can have written
            self.blocks_done = sum(1 for _ in takewhile(self._is_written, self._numbered_blocks()))
        else:
            self.blocks_done = 0 if force else self._count_restored_blocks()
            self._check_sharded_spaces()

    @property
    def sharded_blocks_done(self) -> int:
        """How many batches of keys in sharded spaces an interrupted restore has already written."""
        return sum(len(space.blocks_done) for space in self._sharded.values())

    def run(self, on_progress: OnProgress, on_slow_split: OnSlowSplit = lambda _: None) -> None:
        """Write the backup to the cluster, skipping what an earlier attempt wrote.

        A key with a TTL gets the time that it had left when the backup was taken, and a lease its
        full TTL.

        Raises:
            BackupError: Another client wrote to the cluster during the restore.
        """
        if self.is_finished:  # repeating it would recreate users that have since been deleted
            return
        if not self._was_closed:
            self._begin()
        leased = self._backup.blocks() if self._backup.summary.leased else ()
        entries = (entry for block in leased for entry in block.items)
        # Lease IDs start at the base revision, so that a resumed restore chooses the same ones. A
        # forced restore uses the clock instead, because its base may be so close to that of an
        # earlier restore that their IDs would overlap.
        first_id = LONG_CLOCK.fresh_revision(0) if self._force else to_long_clock(self._base)
        leases = RestoredLeases(self._clerk, entries, first_id)
        leases.create(end_originals=self._force)
        blocks = islice(self._numbered_blocks(), self.blocks_done, None)
        writes = ((block, _write_block(block, leases, force=self._force)) for block in blocks)
        revisions = self._send(writes, on_progress)
        for expected, revision in enumerate(revisions, self._base + self.blocks_done + 1):
            if revision != expected and not (self._force or self._was_closed):
                raise BackupError(OTHER_WRITER)
        # All are created before any is split, or their revisions could be far ahead of the clock.
        created = [space for space in self._sharded.values() if space.create()]
        for space in self._sharded.values():
            if space in created or not self._force:
                space.split(on_slow_split)
            space.run(leases, on_progress, force=self._force)
        if self._has_second_pass:
            creates = ((block, _create_keys(block, leases)) for block in self._second_pass_blocks())
            for _ in self._send(creates, on_progress):
                pass
        leases.start()
        self._finish()

    def _begin(self) -> None:
        """Raise the revision, record the restore and close the cluster, in one transaction."""
        self._base = self._base or self._fresh_revision()
        writes = [raise_revision(self._base), self._record(self._base, is_finished=False)]
        closing = [] if self._force else [close_for_restore(self._checked_revision)]
        assert self._force or self._clerk.target.restore_fingerprint == self._backup.fingerprint
        try:
            self._clerk.space("").txn(then=[*writes, *closing])
        except NotApplied as error:
            if error.code is ErrorCode.NOT_EMPTY:
                raise BackupError(OTHER_WRITER) from None
            if error.code is not ErrorCode.UNSUPPORTED:
                raise
            self._clerk.space("").txn(then=writes)  # older nodes cannot close the cluster

    def _finish(self) -> None:
        """Open the cluster and enable its authentication, in one transaction."""
        # If the cluster was open, another restore may have finished and served clients meanwhile.
        revision = self._base if self._force else self._fresh_revision()
        writes = [raise_revision(revision), self._record(revision, is_finished=True)]
        self._clerk.space("").txn(then=[*writes, *self._enable_auth()])
        # A follower may lead a region, and refuses its clients until it has applied that write.
        deadline = time.monotonic() + OPENING_S
        while self._is_any_node_closed() and time.monotonic() < deadline:
            time.sleep(STATUS_INTERVAL_S)

    def _is_any_node_closed(self) -> bool:
        statuses = self._clerk.admin.statuses(timeout=STATUS_TIMEOUT_S)
        return any(status.importing for status in statuses.values() if status)

    def _fresh_revision(self) -> int:
        """Return a revision above any that clients saw before the restore."""
        header = self._backup.header
        current = self._clerk.call(op.with_revision(backup_record())).revision
        return fresh_unsharded_revision(header.revision, header.created_at_us, current)

    def _record(self, revision: int, *, is_finished: bool) -> Request[bool]:
        fingerprint = 0 if self._force else self._backup.fingerprint  # a merge cannot be resumed
        # New sharded spaces start from the recorded revision, so it must be on their clock.
        return record_restore(fingerprint, to_long_clock(revision), is_finished=is_finished)

    def _enable_auth(self) -> list[Request[Any]]:
        """Return the write that enables authentication, if the backup has it enabled.

        It comes last, because it locks out a client that has not logged in.
        """
        return [
            op.in_space(USERS, op.create(key, value))
            for block in self._backup.blocks_of([USERS])
            for key, value, *_ in block.items
            if key == AUTH_ENABLED
        ]

    def _check_sharded_spaces(self) -> None:
        """Raise `BackupError` if the cluster's sharded keyspaces conflict with the backup.

        A keyspace that exists in both must be sharded in both or in neither. Unless `force` is set,
        a sharded keyspace may hold only keys from the backup, left by an interrupted restore. Those
        keys are recorded as already restored.
        """
        saved = {space.name for space in self._backup.summary.spaces}
        for space in self._clerk.call(LIST_SPACES):
            name = space.name
            if name in saved and space.is_sharded != (name in self._sharded):
                where, other = ("cluster", "backup") if space.is_sharded else ("backup", "cluster")
                raise BackupError(
                    f"space {name.decode(errors='replace')} is sharded in the {where} but not in"
                    f" the {other}: drop it from the cluster first"
                )
            must_match = space.is_sharded and not self._force
            if must_match and not (name in saved and self._sharded[name].find_restored_blocks()):
                raise BackupError(self._not_empty)

    def _unsharded_blocks(self) -> Iterator[BackupBlock]:
        names = {space.name for space in self._backup.summary.spaces}
        return self._backup.blocks_of(names.difference(self._sharded))

    def _numbered_blocks(self) -> Iterator[BackupBlock]:
        """Yield the batches of keys that the first pass of the restore writes.

        Each batch is one transaction, so the cluster's revision shows how many have been restored.
        Unless `force` is set, users, roles and keys with a TTL are left to a second pass.
        """
        # Each block is written in one transaction, so the revision counts the restored blocks.
        for block in self._unsharded_blocks():
            items = tuple(entry for entry in block.items if self._force or not entry.ttl_ms)
            if block.space == USERS:
                items = _without_auth_setting(items)
            if (items or block.options) and (self._force or block.space != USERS):
                yield block._replace(items=items)

    def _second_pass_blocks(self) -> Iterator[BackupBlock]:
        for block in self._unsharded_blocks():
            if block.space == USERS:
                yield block._replace(items=_without_auth_setting(block.items))
            elif items := tuple(entry for entry in block.items if entry.ttl_ms):
                yield block._replace(items=items)

    def _send(
        self, writes: Iterable[tuple[BackupBlock, Request[T]]], on_progress: OnProgress
    ) -> Iterator[T]:
        """Pipeline the requests that write a backup's blocks, and yield their results in order."""
        in_flight: deque[tuple[int, Future[T]]] = deque()  # with the number of keys of each

        def finish_oldest() -> T:
            keys, future = in_flight.popleft()
            result = future.result()
            on_progress(keys)
            return result

        for block, request in writes:
            future = self._clerk.submit(request)
            in_flight.append((len(block.items), future))
            if len(in_flight) == BLOCKS_IN_FLIGHT:
                yield finish_oldest()
        while in_flight:
            yield finish_oldest()

    def _is_written(self, block: BackupBlock) -> bool:
        """Look for a block in a closed cluster. That serves no reads, so the request is a write.

        The revision cannot tell, because a block may have been rejected, and later ones accepted.
        """
        result = self._clerk.txn(then=[_read_create_revision(block), Request(Noop())])
        return bool(result.results[0])

    def _count_restored_blocks(self) -> int:
        page = self._clerk.call(op.page(limit=1))
        if page.revision == self._base:
            return self.block_count if self.is_finished else 0
        # A new cluster may have users, since authentication is enabled before the restore.
        is_empty = not page.items and all(
            space.name == USERS for space in self._clerk.call(LIST_SPACES)
        )
        if self.is_finished and self._matches_backup():
            return self.block_count
        if is_empty:
            self._base, self.is_finished = 0, False
            return 0
        if self.is_finished or not self._base:
            raise BackupError(self._not_empty)
        done = page.revision - self._base
        with suppress(NoSuchSpace):
            if 0 < done <= self.block_count:
                block = next(islice(self._numbered_blocks(), done - 1, None))
                if self._clerk.call(_read_create_revision(block)) == page.revision:
                    return done
            elif done > 0 and self._has_second_pass and self._matches_backup():
                return self.block_count
        raise BackupError(self._not_empty)

    def _matches_backup(self) -> bool:
        """Return whether the cluster's contents match the backup, except for expired keys.

        This detects writes by other clients. Checking the revision is not enough, because key
        expirations also advance the revision.
        """
        summary = self._backup.summary
        skipped = {USERS, *self._sharded}
        spaces = [space for space in summary.spaces if space.name not in skipped]
        if (
            sum(space.name not in skipped for space in self._clerk.call(LIST_SPACES))
            != len(spaces) - 1
        ):
            return False
        entries = ((block.space, entry) for block in self._backup.blocks() for entry in block.items)
        permanent = 0
        for space in spaces:
            for item in self._clerk.space(space.name).scan():
                # Both sides are in the same order, so each search continues where the last ended.
                if not any(name == space.name and each.matches(item) for name, each in entries):
                    return False
                permanent += not (item.deadline_ms or item.lease)
        expected = sum(len(block.items) for block in self._numbered_blocks())
        is_changed = self.is_finished and self._clerk.revision > self._base + summary.expiring
        return not is_changed and permanent == expected


def _without_auth_setting(entries: Iterable[Entry]) -> tuple[Entry, ...]:
    return tuple(entry for entry in entries if entry.key != AUTH_ENABLED)


def _create_keys(block: BackupBlock, leases: RestoredLeases) -> Request[Any]:
    """Build a transaction that creates a block's missing keys, and leaves the others unchanged."""
    if block.options:
        return _write_block(block, leases, force=False)
    return op.in_space(block.space, op.txn(then=map(leases.put_if_missing, block.items)))


def _write_block(block: BackupBlock, leases: RestoredLeases, *, force: bool) -> Request[int]:
    """Build a transaction that restores one block (a batch of keys, or a keyspace) of a backup.

    Its result is the create revision of the keyspace or of the first key. Unless `force` is set,
    the keys are written only if the first one is missing, because an interrupted restore may
    already have written the block.
    """
    space, options, items = block
    read_revision = _read_create_revision(block)
    writes: tuple[Command, ...]
    when: tuple[op.Compare, ...] = ()
    if options:
        history, value_bytes_max = options
        writes = (op.create_space(space, history=history, value_bytes_max=value_bytes_max).command,)
    else:
        writes = leases.put_commands(space, items)
        if not force:
            when = (op.in_space(space, op.missing(items[0].key)),)

    def parse(branch: BranchResult, _codec: object) -> int:
        revision: int = read_revision.returns(branch.results[-1])
        return revision

    read = read_revision.command
    return Request(Transaction(when, (*writes, read), (read,)), parse=parse)


def _read_create_revision(block: BackupBlock) -> Request[int]:
    """Build a request that returns the revision at which a backup block was restored.

    The result is the create revision of the keyspace that the block defines, or of the block's
    first key. The result is 0 if that keyspace or key does not exist.
    """

    def find_space(spaces: tuple[ListedSpace, ...], _codec: object) -> int:
        return next((each.create_revision for each in spaces if each.name == block.space), 0)

    if block.options:
        return Request(LIST_SPACES.command, None, LIST_SPACES.consistency, find_space)
    key = block.items[0].key
    page = op.in_space(block.space, op.page(key, key + b"\0", keys_only=True))

    def parse(raw: object, _codec: object) -> int:
        items = page.returns(raw).items
        return items[0].create_revision if items else 0

    return Request(page.command, None, page.consistency, parse)
