"""Creates a backup of a running cluster."""

import secrets
from collections import deque
from collections.abc import Callable, Collection, Iterator
from datetime import UTC, datetime
from typing import Any, BinaryIO

from ..client import (
    Clerk,
    Compacted,
    Conflict,
    DiskFull,
    ErrorCode,
    Item,
    KvorumError,
    NoSuchSpace,
    OutcomeUnknown,
    Overloaded,
    PermissionDenied,
    Request,
    Unavailable,
    op,
)
from ..client._sync.link import perform
from ..client.admin.nodes import read_origin
from ..client.bulk import STALL_S, BulkClerk, OnWait
from ..kv.clerk.op.admin import backup_list, list_regions, record_backup, remember_backup
from ..kv.clerk.op.pagination import Paginator
from ..kv.commands.backups import RegionCut
from ..kv.commands.regions import CatalogPage
from ..kv.commands.spaces import ListedSpace, ListSpaces
from ..messages.access import USERS
from ..messages.backup_list import BackupList
from ..messages.client import LINEARIZABLE, ROLES, Status
from ..messages.codec import INTEGER_MAX
from .cut import cut_of, retain_unsharded, retaining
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
from .pages import PageReader

LEASES_PER_READ = 1_000

CUT_S = 10.0
CUT_S_MAX = 160.0
"""The first and the last timeout for noting the regions' revisions.

The request waits for the transactions in progress, which takes long in a slow or busy cluster. The
timeout therefore doubles for as long as every region responds.
"""

STATUS_TIMEOUTS_S = 1, 2, 4, 8, 16, 32
"""The timeouts of the attempts to find nodes to read from. Those that answer first are chosen."""

LIST_SPACES: Request[tuple[ListedSpace, ...]] = Request(ListSpaces(), consistency=LINEARIZABLE)
"""Lists the spaces with their names as bytes, which need not be valid UTF-8."""

_NO_CUT_MESSAGE = (
    "transactions across regions have kept their keys locked for minutes, perhaps because"
    " a region lacks a quorum. See `kvorum status`, or exclude their spaces with --without"
)

_REFUSED_CUT_MESSAGE = (
    "this user's transactions across regions have been refused for minutes, because it has too many"
    " of them, or they keep others waiting. Repeat the backup later, or as another user"
)

_FULL_STORE_ADVICE = (
    "If a disk or the storage quota is full, pause the workers and repeat the backup, because a"
    " full store keeps little history"
)

Entries = tuple[Entry, ...]

OnProgress = Callable[[int], object]
"""Called with the number of keys in each completed block."""


class Backup:
    """A snapshot of all keys at one revision. It is read from followers, to spare the leader.

    Each region of a sharded space has its own revision, and is read from its leader. Together, the
    revisions include all or nothing of every transaction.

    Attributes:
        header: Which cluster is backed up, and when.
        is_remembered: Whether the cluster has added the backup to its list. A completely full disk
            prevents that, and later backups then do not have this one in their past. It is None
            if that write has had no result, as when the disks of all followers are full.
        lacks_users: Whether users and roles are left out, because the client cannot read them.
        excludes_users: Whether they are left out on request.
        missing_spaces: The spaces that were to be excluded, but do not exist.
    """

    def __init__(
        self, clerk: Clerk, without: Collection[bytes] = (), *, fast: bool = False
    ) -> None:
        """Pin the snapshot to the cluster's current revision, and add it to the cluster's list.

        Args:
            clerk: A client that may read all spaces. A `BulkClerk` waits through slow spells.
            without: The names of spaces to exclude.
            fast: Read ahead in unsharded spaces even while clients are writing.

        Raises:
            BackupError: A region is unavailable or cannot write, or no node reports its status.
        """
        self._unread: dict[bytes, deque[RegionCut]] = {}  # by sharded space
        self._without = set(without)
        revision, spaces, past = self._take_cut(clerk)
        created_at = datetime.now(UTC).isoformat(timespec="milliseconds")  # the TTLs count from it
        backup_id = 1 + secrets.randbelow(INTEGER_MAX)
        header = BackupHeader("", "", revision, created_at, backup_id, past)
        self.is_remembered = _remember(clerk, header)
        self.missing_spaces = sorted(self._without.difference(space.name for space in spaces))
        self.excludes_users = USERS in self._without and USERS not in self.missing_spaces
        self._sharded = {
            space.name: ShardingSummary(space.separator, space.replicas, space.splittable)
            for space in spaces
            if space.separator is not None and space.name in self._unread
        }
        self._spaces = [DEFAULT_SPACE]
        self._spaces += [
            SpaceSummary(space.name, space.history, space.value_bytes_max)
            for space in spaces
            if (space.name in self._sharded if space.is_sharded else space.name not in without)
        ]
        self._users_revision = 0  # the users space has its own revisions
        self.lacks_users = False
        try:
            self._users_revision = clerk.call(op.in_space(USERS, op.page(limit=0))).revision
        except NoSuchSpace:
            pass
        except PermissionDenied:
            self.lacks_users = True
        nodes = _serving_nodes(clerk)
        node = next(iter(nodes.values()))
        self.header = header._replace(cluster_id=node.cluster_id, cluster=node.cluster)
        followers = [address for address, status in nodes.items() if status.role == "follower"]
        self._target = clerk.target.starting_at(followers or nodes, perform(clerk, read_origin()))
        self._is_fast = fast
        self._lease_ttls_ms: dict[int, int] = {}

    def _take_cut(self, clerk: Clerk) -> tuple[int, tuple[ListedSpace, ...], BackupList]:
        """Note every region's revision and clock. Return the revision, spaces and past."""
        reads: list[Request[Any]] = [op.page(limit=1, keys_only=True), LIST_SPACES, op.clock()]
        reads = [op.in_space("", read) for read in reads]
        names: list[bytes] = []
        timeout = CUT_S
        while True:
            requests = [backup_list(), *reads, list_regions(after=INTEGER_MAX), *map(cut_of, names)]
            try:
                result = clerk.txn(then=requests, timeout=timeout if names else None)
            except NoSuchSpace:  # it has just been dropped
                names = []
                continue
            except DiskFull as error:
                if error.code is not ErrorCode.SHARE_EXCEEDED:
                    raise BackupError(_full_disk_message(names)) from error
                # The disk is not full. The user is banned or over its share, which soon ends.
                timeout = _next_timeout(timeout, _REFUSED_CUT_MESSAGE, error)
                continue
            except (Unavailable, Overloaded, Conflict) as error:
                if not names:
                    raise
                _check_regions(clerk, names)
                timeout = _next_timeout(timeout, _NO_CUT_MESSAGE, error)
                continue
            results = iter(result.results)
            past: BackupList = next(results)
            page: op.Page[bytes] = next(results)
            spaces: tuple[ListedSpace, ...] = next(results)
            self._clock_ms: int = next(results)
            catalog: CatalogPage = next(results)
            excluded = self._without | {each.name for each in catalog.spaces if each.is_dropping}
            sharded = [
                each.name for each in spaces if each.is_sharded and each.name not in excluded
            ]
            if sharded == names:
                self._unread = dict(zip(names, results, strict=True))
                retain_unsharded(clerk, page.revision)
                return page.revision, spaces, past
            names = sharded

    def count(self) -> int:
        """Estimate the number of keys in the backup.

        The estimate is the cluster's current key count, which is faster to get than the count at
        the backup's revision.
        """
        with Clerk(self._target) as clerk:
            return sum(clerk.space(space.name).count(consistency="stale") for space in self._spaces)

    def write(
        self, output: BinaryIO, on_progress: OnProgress, on_wait: OnWait = lambda _: None
    ) -> BackupSummary:
        """Write the snapshot to a file.

        Raises:
            BackupError: The snapshot's revision was compacted before the backup finished.
        """
        writer = BackupWriter(output, self.header)
        with (
            BulkClerk(self._target, on_wait, STALL_S) as clerk,
            retaining(clerk, self.header.revision, self._unread),
        ):
            for name, history, value_bytes_max, *_ in self._spaces:
                if name:
                    writer.add(BackupBlock(name, (history, value_bytes_max), ()))
                read = self._sharded_entries if name in self._sharded else self._entries
                for entries in filter(None, read(clerk, name)):  # a block for each page
                    writer.add(BackupBlock(name, None, entries))
                    on_progress(len(entries))
        return writer.finish(self._sharded, self._without)

    def record(self, clerk: Clerk) -> None:
        """Record in the cluster that this backup has succeeded. This changes no key or revision."""
        clerk.call(record_backup(self.header.time_ms))

    def _entries(self, clerk: Clerk, space: bytes) -> Iterator[Entries]:
        revision = self._users_revision if space == USERS else self.header.revision
        pages = PageReader(clerk.space(space), Paginator(revision=revision, consistency="stale"))
        while pages.request_next():
            previous_revision = pages.latest_revision or revision
            try:
                items = pages.receive()
            except Compacted:
                raise BackupError(_compacted_message(space, revision)) from None
            # While clients are writing, reading and saving take turns. The backup then keeps only
            # one core busy at a time, as a scan does.
            if self._is_fast or pages.latest_revision <= previous_revision:
                pages.request_next()
            yield self._to_entries(clerk, items, self._clock_ms)

    def _sharded_entries(self, clerk: Clerk, name: bytes) -> Iterator[Entries]:
        """Yield the pages of a sharded space, and save its layout for the backup's summary.

        The saved layout is the region boundaries and the highest revision of any region. Each
        region is read at a single revision, even if it splits or merges during the backup.
        """
        regions = self._unread[name]
        kept = {each.start for each in clerk.admin.regions(name) if each.is_start_kept}
        self._sharded[name] = self._sharded[name]._replace(
            boundaries=tuple(region.start for region in regions)[1:],
            automatic=tuple(region.start for region in regions if region.start not in kept),
            revision=max(region.revision for region in regions),
        )
        while regions:
            try:
                yield from self._region_entries(clerk.space(name), regions[0])
            except Compacted as error:
                raise BackupError(_compacted_region_message(name)) from error
            except Unavailable as error:
                raise BackupError(_unavailable_region_message(name, error)) from error
            regions.popleft()

    def _region_entries(self, space: Clerk, region: RegionCut) -> Iterator[Entries]:
        paginator = Paginator(start=region.start, end=region.end, revision=region.revision)
        paginator.pin()
        pages = PageReader(space, paginator)
        while pages.request_next():
            items = pages.receive()
            pages.request_next()  # a region keeps little history, so the backup always reads ahead
            yield self._to_entries(space, items, region.clock_ms)

    def _to_entries(self, clerk: Clerk, items: list[Item], clock_ms: int) -> Entries:
        ttls_ms = self._lease_ttls_ms
        unknown = list({item.lease for item in items if item.lease and item.lease not in ttls_ms})
        for start in range(0, len(unknown), LEASES_PER_READ):
            leases = unknown[start : start + LEASES_PER_READ]
            reads = op.txn(
                then=[op.time_to_live(lease, keys=False) for lease in leases],
                consistency="linearizable",
            )
            infos: list[op.LeaseInfo | None] = clerk.space("").call(reads).results
            for lease, info in zip(leases, infos, strict=True):
                ttls_ms[lease] = round(1000 * info.ttl) if info else 1
        # A key or lease that has expired since the backup began gets 1 ms, because 0 means no TTL.
        entries: Any = [  # plain tuples, because an `Entry` takes several times as long to build
            (key, value, ttls_ms.get(lease, deadline_ms and max(1, deadline_ms - clock_ms)), lease)
            for key, value, _, _, _, lease, deadline_ms in items
        ]
        return tuple(entries)


def _next_timeout(timeout: float, failure: str, cause: KvorumError) -> float:
    """Return the timeout of the next attempt at a cut. After the last one, raise `failure`."""
    if 2 * timeout > CUT_S_MAX:
        raise BackupError(failure) from cause
    return 2 * timeout


def _remember(clerk: Clerk, header: BackupHeader) -> bool | None:
    try:
        clerk.call(remember_backup(header.id, header.time_ms))
    except DiskFull:
        return False
    except OutcomeUnknown, Overloaded, Unavailable:
        return None  # if reads fail too, the next one ends the backup
    return True


def _serving_nodes(clerk: Clerk) -> dict[str, Status]:
    for timeout in STATUS_TIMEOUTS_S:
        statuses = clerk.admin.statuses(timeout=timeout)
        nodes = {
            address: status
            for address, status in statuses.items()
            if status and status.role in ROLES
        }
        if nodes:
            return nodes
    raise BackupError("no node reported its status in time: try again")


def _compacted_region_message(space: bytes) -> str:
    name = space.decode(errors="replace")
    return (
        f"a region of space {name} discarded its history before it was read: slow its"
        f" writers down, or exclude the space with --without {name}. {_FULL_STORE_ADVICE}"
    )


def _full_disk_message(sharded: list[bytes]) -> str:
    options = " ".join(f"--without {name.decode(errors='replace')}" for name in sharded)
    return (
        "the cluster's disk is completely full, and a backup of sharded spaces must begin with a"
        f" write. Free some space, or back up the rest with `kvorum backup create FILE {options}`"
    )


def _check_regions(clerk: Clerk, spaces: list[bytes]) -> None:
    for name in spaces:
        try:
            # Sent as a read, the request does not wait for the transactions in progress.
            clerk.call(cut_of(name)._replace(consistency=LINEARIZABLE))
        except Unavailable as error:
            raise BackupError(_unavailable_region_message(name, error)) from error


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
            f" short, or it was recreated; exclude it with --without {name}. {_FULL_STORE_ADVICE}"
        )
    return (
        f"revision {revision} was compacted during the backup: use --fast, or raise"
        f" storage.history_ms and storage.history_bytes in the config. {_FULL_STORE_ADVICE}"
    )
