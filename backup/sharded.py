"""Restores a sharded space (a keyspace spread over several Raft groups) from a backup.

Other keyspaces use the revision to track the progress of a restore. That does not work here,
because each Raft group counts its own revisions. Instead, each key is created by an idempotent
request, and a resumed restore sends it again.
"""

from collections import deque
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future
from functools import partial
from typing import Any

from ..client import (
    Clerk,
    ErrorCode,
    NotApplied,
    OutcomeUnknown,
    RegionBusy,
    Request,
    Unavailable,
    op,
)
from ..client.admin.revisions import LONG_CLOCK
from ..client.bulk import NOTICE_S
from ..kv.commands.transaction import BranchResult, Transaction
from .create import OnProgress
from .file import BackupBlock, BackupError, BackupReader, Entry, SpaceSummary
from .leases import RestoredLeases

BLOCKS_IN_FLIGHT = 16

OTHER_WRITER = (
    "another client is writing to this cluster: stop all clients, then restore into a new cluster,"
    " or use --force to overwrite their changes"
)

OnSlowSplit = Callable[[bytes], object]
"""Called with the name of a space once one of its splits has taken several seconds."""


class ShardedRestore:
    """Writes one sharded space of a backup to a cluster.

    Attributes:
        name: The name of the space.
        blocks_done: The blocks that are already restored, as indexes into `blocks()`.
    """

    def __init__(self, clerk: Clerk, backup: BackupReader, space: SpaceSummary) -> None:
        assert space.sharding is not None
        self.name = space.name
        self.blocks_done: set[int] = set()
        self._clerk = clerk.space(space.name)
        self._backup = backup
        self._space = space
        self._sharding = space.sharding

    def blocks(self) -> Iterator[BackupBlock]:
        """Yield the backup file's blocks (batches of keys) for the space being restored."""
        return (block for block in self._backup.blocks_of([self.name]) if block.items)

    def find_restored_blocks(self) -> bool:
        """Add the backup blocks whose keys are already in the cluster to `blocks_done`.

        A block is a batch of keys in the backup file. Returns False if the keyspace being restored
        has a key or value that is not from the backup.
        """
        stored = self._clerk.scan()
        item = next(stored, None)
        for index, block in enumerate(self.blocks()):
            found = 0
            for entry in block.items:  # both sides are in key order
                if item and entry.matches(item):
                    found += 1
                    item = next(stored, None)
            if found == len(block.items):
                self.blocks_done.add(index)
            if item is None:
                break
        return item is None

    def create(self) -> bool:
        """Create the sharded space to restore into. Return False if it already exists.

        It starts at a higher revision than the original space can have reached, so that clients
        never see the revision go backwards.
        """
        request = op.create_space(
            self.name,
            history=self._space.history,
            value_bytes_max=self._space.value_bytes_max,
            sharded=True,
            shard_separator=self._sharding.separator,
            replicas=self._sharding.replicas,
            splittable=self._sharding.splittable,
        )
        command: Any = request.command
        saved_at_us = self._backup.header.created_at_us
        revision = LONG_CLOCK.fresh_revision(self._sharding.revision, saved_at_us)
        return self._clerk.call(request._replace(command=command._replace(revision=revision)))

    def split(self, on_slow_split: OnSlowSplit) -> None:
        """Split the space into regions at the boundaries in the backup. Call `create` first."""
        try:
            for key in _middle_first(self._sharding.boundaries):
                self._split_at(key, on_slow_split)
        except NotApplied as error:
            # A smaller cluster may reach its limit of peers. Restore into fewer regions then.
            if error.code is not ErrorCode.TOO_MANY_PEERS:
                raise

    def run(self, leases: RestoredLeases, on_progress: OnProgress, *, force: bool) -> None:
        """Restore the backup's keys into the space. Call `create` first.

        Args:
            leases: The backup's leases, which must exist.
            on_progress: Called with the number of keys in each block of the backup, once it is
                done.
            force: Overwrite existing keys.

        Raises:
            BackupError: A key already exists with a different value, and `force` is not set.
        """
        in_flight: deque[tuple[Sequence[Entry], Future[bool]]] = deque()

        def finish_oldest() -> None:
            entries, future = in_flight.popleft()
            error = future.exception()
            # A block may exceed the limits of a transaction across regions.
            is_refused = isinstance(error, NotApplied) and not isinstance(error, Unavailable)
            if is_refused or not future.result():
                self._write_each(entries, leases, force=force)
            on_progress(len(entries))

        for index, block in enumerate(self.blocks()):
            if index in self.blocks_done:
                on_progress(len(block.items))
                continue
            future = self._clerk.submit(_fill_empty_range(block, leases, force=force))
            in_flight.append((block.items, future))
            if len(in_flight) == BLOCKS_IN_FLIGHT:
                finish_oldest()
        while in_flight:
            finish_oldest()

    def _split_at(self, key: bytes, on_slow_split: OnSlowSplit) -> None:
        keep = key not in self._sharding.automatic
        split = partial(self._clerk.admin.split_region, self.name, key, keep=keep)
        try:
            split(timeout=NOTICE_S)
        except (OutcomeUnknown, RegionBusy):
            # The clerk does not report this wait, because its polls of the split succeed.
            on_slow_split(self.name)
            split(timeout=None)  # for as long as it makes progress

    def _write_each(self, entries: Sequence[Entry], leases: RestoredLeases, *, force: bool) -> None:
        requests = (_write_key(leases.put(entry), entry.key, force=force) for entry in entries)
        results = self._clerk.batch(requests)
        for entry, result in zip(entries, results, strict=True):
            if not (force or result.succeeded or result.results == [entry.value]):
                raise BackupError(OTHER_WRITER)


def _fill_empty_range(block: BackupBlock, leases: RestoredLeases, *, force: bool) -> Request[bool]:
    """Build the request that restores a whole block, unless its range already has a key.

    Its result is whether the block is done. Without `force`, that includes a range which an
    interrupted restore has filled.
    """
    space, _, entries = block
    start = entries[0].key
    end = entries[-1].key + b"\0"
    is_empty = op.missing(start=start, end=end)
    count = op.count(start=start, end=end)
    otherwise = () if force else (count.command,)

    def parse(branch: BranchResult, _codec: object) -> bool:
        was_empty = branch.succeeded
        return was_empty or (not force and count.returns(branch.results[0]) == len(entries))

    command = Transaction((is_empty,), leases.put_commands(space, entries), otherwise)
    return Request(command, parse=parse)


def _write_key(put: Request[int], key: bytes, *, force: bool) -> Request[Any]:
    """Build the request that restores one key. With `force`, it overwrites an existing key.

    Without `force`, the request leaves an existing key unchanged and returns its value. The caller
    can then check whether an interrupted restore wrote it, or another client.
    """
    return put if force else op.txn([op.missing(key)], [put], [op.get(key)])


def _middle_first(keys: Sequence[bytes]) -> Iterator[bytes]:
    """Order sorted split points for bisection: the median first, then the median of each half, etc.

    Splitting a keyspace in this order gives evenly sized regions even if it stops early.
    """
    parts = deque([keys])
    while parts:
        if part := parts.popleft():
            middle = len(part) // 2
            yield part[middle]
            parts += part[:middle], part[middle + 1 :]
