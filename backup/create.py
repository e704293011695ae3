"""Creates a backup of a running cluster."""

import time
from collections.abc import Callable, Collection, Iterable, Iterator
from datetime import UTC, datetime
from typing import Any, BinaryIO

from ..client import (
    Clerk,
    Compacted,
    FutureRevision,
    Item,
    NoSuchSpace,
    Page,
    PermissionDenied,
    Request,
    Unavailable,
    op,
)
from ..messages.access import USERS
from ..messages.codec import INTEGER_MAX
from .file import (
    DEFAULT_SPACE,
    BackupBlock,
    BackupError,
    BackupHeader,
    BackupSummary,
    BackupWriter,
    Entry,
    ShardingSummary,
    SpaceSummary,
)

BLOCK_KEYS, BLOCK_BYTES = 1_000, 262_144
"""The key count and the size in bytes at which a backup block is full.

Each block is restored in one transaction, during which other clients wait.
"""

CATCH_UP_S, CATCH_UP_POLL_S = 10.0, 0.05
"""How long to wait for a follower to reach the backup's revision, and the polling interval."""

THROTTLE_RATIO = 6
"""The ratio of sleep time to read time for each page of keys, while clients are writing.

An unthrottled backup would halve the write throughput of a host that has no idle core.
"""

THROTTLE_S_MAX = 120.0
"""The maximum total time that a backup sleeps for throttling.

The limit helps the backup finish before its revision is compacted.
"""

LIST_SPACES: Request[Any] = op.spaces()._replace(parse=None)
"""Lists the spaces with their names as bytes, which need not be valid UTF-8."""

OnProgress = Callable[[int], object]
"""Called with the number of keys in each completed block."""


class Backup:
    """A snapshot of all keys at one revision. It is read from followers, to spare the leader.

    Sharded keyspaces are the exception, because each of their regions has its own revisions. Each
    region is read from its leader, as of the moment when the backup starts reading that region.

    Attributes:
        header: Which cluster is backed up, and when.
        lacks_users: Whether users and roles are left out, because the client cannot read them.
    """

    def __init__(
        self, clerk: Clerk, without: Collection[bytes] = (), *, fast: bool = False
    ) -> None:
        """Pin the snapshot to the cluster's current revision.

        Args:
            clerk: A client that may read all spaces.
            without: The names of spaces to exclude.
            fast: Do not throttle the backup while clients are writing.

        Raises:
            BackupError: An excluded space does not exist, or no node reports its status.
        """
        reads: list[Request[Any]] = [op.page(limit=1, keys_only=True), LIST_SPACES, op.clock()]
        page, spaces, self._clock_ms = clerk.call(op.txn(then=reads)).results
        if unknown := set(without).difference(name for name, *_ in spaces):
            names = ", ".join(name.decode(errors="replace") for name in sorted(unknown))
            raise BackupError(f"no such space: {names}")
        self._sharded = {
            name: ShardingSummary(*sharding) for name, _, _, _, *sharding in spaces if sharding
        }
        excluded = set(without)
        if self._sharded:
            catalog = clerk.call(op.regions(after=INTEGER_MAX))
            excluded |= {space.name for space in catalog.spaces if space.is_dropping}
        self._sharded = {name: each for name, each in self._sharded.items() if name not in excluded}
        self._spaces = [DEFAULT_SPACE]
        self._spaces += [
            SpaceSummary(name, history, value_bytes_max)
            for name, _, history, value_bytes_max, *_ in spaces
            if name not in excluded
        ]
        self._users_revision = 0  # the users space has its own revisions
        self.lacks_users = False
        try:
            self._users_revision = clerk.call(op.in_space(USERS, op.page(limit=0))).revision
        except NoSuchSpace:
            pass
        except PermissionDenied:
            self.lacks_users = True
        nodes = {address: status for address, status in clerk.admin.statuses().items() if status}
        if not nodes:
            raise BackupError("no node reported its status in time: try again")
        node = next(iter(nodes.values()))
        created_at = datetime.now(UTC).isoformat(timespec="milliseconds")
        self.header = BackupHeader(node.cluster_id, node.cluster, page.revision, created_at)
        followers = [address for address, status in nodes.items() if status.role == "follower"]
        self._target = clerk.target._replace(endpoints=followers or list(nodes))
        self._throttle_budget_s = 0.0 if fast else THROTTLE_S_MAX
        self._leased = 0

    def count(self) -> int:
        """Estimate the number of keys in the backup.

        The estimate is the cluster's current key count, which is faster to get than the count at
        the backup's revision.
        """
        with Clerk(self._target) as clerk:
            return sum(clerk.space(space.name).count(consistency="stale") for space in self._spaces)

    def write(self, output: BinaryIO, on_progress: OnProgress) -> BackupSummary:
        """Write the snapshot to a file, skipping keys that are attached to a lease.

        Raises:
            BackupError: The snapshot's revision was compacted before the backup finished.
        """
        writer = BackupWriter(output, self.header)
        with Clerk(self._target) as clerk:
            for name, history, value_bytes_max, *_ in self._spaces:
                if name:
                    writer.add(BackupBlock(name, (history, value_bytes_max), ()))
                read = self._sharded_entries if name in self._sharded else self._entries
                for entries in _split_into_blocks(read(clerk, name)):
                    writer.add(BackupBlock(name, None, entries))
                    on_progress(len(entries))
        return writer.finish(self._leased, self._sharded)

    def record(self, clerk: Clerk) -> None:
        """Record in the cluster that this backup has succeeded. This changes no key or revision."""
        clerk.call(op.record_backup((self.header.created_at_us or 0) // 1000))

    def _revision_of(self, space: bytes) -> int:
        return self._users_revision if space == USERS else self.header.revision

    def _entries(self, clerk: Clerk, space: bytes) -> Iterator[Entry]:
        pages = op.Paginator(revision=self._revision_of(space), consistency="stale")
        while (request := pages.next()) is not None:
            started, revision = time.monotonic(), clerk.revision
            for item in pages.take(self._read_page(clerk, space, request)):
                if item.lease:
                    self._leased += 1
                else:
                    yield _entry(item, self._clock_ms)
            if clerk.revision > revision:
                self._throttle(started)

    def _sharded_entries(self, clerk: Clerk, name: bytes) -> Iterator[Entry]:
        """Yield the keys of a sharded space, and save its layout for the backup's summary.

        The saved layout is the region boundaries and the highest revision of any region. Each
        region is read at a single revision, even if it splits during the backup.
        """
        space, pages = clerk.space(name), op.Paginator()
        starts: list[bytes] = []
        clock_ms = latest = highest = 0
        while (request := pages.next()) is not None:
            started, previous, command = time.monotonic(), latest, request.command
            try:
                latest, page = space.call(op.with_revision(request))
            except Compacted as error:
                raise BackupError(_compacted_region_message(name)) from error
            except Unavailable as error:
                raise BackupError(_unavailable_region_message(name, error)) from error
            if not getattr(command, "revision", 0):  # the first page of a region
                starts.append(page.scope[0] if isinstance(page, op.ScopedPage) else b"")
                highest, previous = max(highest, page.revision), latest
                clock_ms = _region_clock_ms(space, page.items[0].key) if page.items else 0
            yield from (_entry(item, clock_ms) for item in pages.take(page))
            if latest > previous:
                self._throttle(started)
        found = self._sharded[name]._replace(boundaries=tuple(starts[1:]), revision=highest)
        self._sharded[name] = found

    def _throttle(self, started: float) -> None:
        delay = min(self._throttle_budget_s, THROTTLE_RATIO * (time.monotonic() - started))
        self._throttle_budget_s -= delay
        time.sleep(delay)

    def _read_page(self, clerk: Clerk, space: bytes, request: Request[Page]) -> Page:
        deadline = time.monotonic() + CATCH_UP_S
        while True:
            try:
                return clerk.call(op.in_space(space, request))
            except Compacted:
                raise BackupError(_compacted_message(space, self._revision_of(space))) from None
            except (FutureRevision, NoSuchSpace):  # the follower is lagging
                if time.monotonic() >= deadline:
                    raise
                time.sleep(CATCH_UP_POLL_S)


def _entry(item: Item, clock_ms: int) -> Entry:
    # A key that has expired but is not deleted yet gets 1 ms, because 0 would mean no TTL.
    return item.key, item.value, item.deadline_ms and max(1, item.deadline_ms - clock_ms)


def _region_clock_ms(space: Clerk, key: bytes) -> int:
    """Read the replicated clock of the region that holds `key`.

    Each region has its own clock, and a key's TTL deadline is relative to that clock.
    """
    reads: list[Request[Any]] = [op.page(key, key + b"\0", keys_only=True), op.clock()]
    _, clock_ms = space.call(op.txn(then=reads)).results
    return int(clock_ms)


def _split_into_blocks(entries: Iterable[Entry]) -> Iterator[tuple[Entry, ...]]:
    block: list[Entry] = []
    size = 0
    for entry in entries:
        key, value, _ = entry
        length = len(key) + len(value)
        if block and (len(block) == BLOCK_KEYS or size + length > BLOCK_BYTES):
            yield tuple(block)
            block, size = [], 0
        block.append(entry)
        size += length
    if block:
        yield tuple(block)


def _compacted_region_message(space: bytes) -> str:
    name = space.decode(errors="replace")
    return (
        f"a region of space {name} discarded its history while it was being read: use --fast, lower"
        f" regions.region_bytes_max in the config, or exclude the space with --without {name}"
    )


def _unavailable_region_message(space: bytes, error: Unavailable) -> str:
    name = space.decode(errors="replace")
    return (
        f"cannot read space {name}: {error.message}. See `kvorum status`, or back up the other"
        f" spaces with --without {name}"
    )


def _compacted_message(space: bytes, revision: int) -> str:
    if space:
        name = space.decode(errors="replace")
        return (
            f"space {name} can no longer be read at revision {revision}: its history is too"
            f" short, or it was recreated; exclude it with --without {name}"
        )
    return (
        f"revision {revision} was compacted during the backup: use --fast, or raise"
        " storage.history_ms and storage.history_bytes in the config"
    )
