"""Back up all keys of a running cluster."""

import time
from collections.abc import Callable, Collection, Iterable, Iterator
from datetime import UTC, datetime
from typing import Any, BinaryIO, TypeVar

from ..client.clerk import Clerk
from ..client.errors import Compacted, FutureRevision, NoSuchSpace
from ..kv.client.op import Paginator, Request, in_space, page, spaces
from ..kv.client.op import txn as transaction
from ..messages.meta import DEFAULT_SPACE
from .file import BackupBlock, BackupFailed, BackupHeader, BackupSummary, BackupWriter, SavedSpace

BLOCK_KEYS, BLOCK_BYTES = 1_000, 262_144
"""A block is full with so many keys, or before the one that would pass so many bytes: it is
restored by one transaction, and other clients wait for that."""

BEHIND_S, BEHIND_CHECK_S = 10.0, 0.05
"""A follower may be so far behind when the backup begins; how often to ask it again."""

PAUSE_RATIO = 6
"""While clients write, a backup pauses after each page for so many times as long as the page took:
at full speed it would halve the writes of a host that has no idle core."""

PAUSES_S_MAX = 120.0
"""All pauses together: the history must last until the end."""

SPACES: Request[Any] = spaces()._replace(parse=None)
"""All spaces, their names as bytes."""

T = TypeVar("T")
Pair = tuple[bytes, bytes]
Tell = Callable[[int], object]
"""Is told of each block how many keys it has."""


class Backup:
    """All keys as they are when this is made; followers are asked for them, as the leader is busy.

    The store must keep its history until the backup is complete.
    """

    def __init__(
        self, clerk: Clerk, without: Collection[bytes] = (), *, is_fast: bool = False
    ) -> None:
        """`without` names spaces to leave out; a fast backup makes no pauses for clients."""
        now, rows = clerk.call(transaction(then=[page(limit=1, keys_only=True), SPACES])).results
        if missing_spaces := set(without).difference(row[0] for row in rows):
            names = ", ".join(name.decode(errors="replace") for name in sorted(missing_spaces))
            raise BackupFailed(f"there is no space {names}")
        self._spaces = [
            SavedSpace(DEFAULT_SPACE.name, DEFAULT_SPACE.history, DEFAULT_SPACE.value_bytes_max)
        ]
        self._spaces += [SavedSpace(name, *rest) for name, _, *rest in rows if name not in without]
        told = {at: status for at, status in clerk.admin.statuses().items() if status}
        if not told:
            raise BackupFailed("no node tells its status in time: try again")
        any_node = next(iter(told.values()))
        made_at = datetime.now(UTC).isoformat(timespec="milliseconds")
        self.header = BackupHeader(any_node.cluster_id, any_node.cluster, now.revision, made_at)
        followers = [at for at, status in told.items() if status.role == "follower"]
        self._target = clerk.target._replace(endpoints=followers or list(told))
        self._pauses_s = 0.0 if is_fast else PAUSES_S_MAX  # that are left
        self._leased = 0

    def count(self) -> int:
        """About how many keys there are: those of now, as the past takes longer to read."""
        with Clerk(self._target) as clerk:
            clerks = [clerk, *(clerk.space(space.name) for space in self._spaces[1:])]
            return sum(each.count(consistency="stale") for each in clerks)

    def write(self, output: BinaryIO, tell: Tell) -> BackupSummary:
        """Write all of it."""
        writer = BackupWriter(output, self.header)
        with Clerk(self._target) as clerk:
            for name, history, value_bytes_max, *_ in self._spaces:
                if name:
                    writer.add(BackupBlock(name, (history, value_bytes_max), ()))
                for items in _grouped(self._items(clerk, name)):
                    writer.add(BackupBlock(name, None, items))
                    tell(len(items))
        return writer.end(self._leased)

    def _items(self, clerk: Clerk, space: bytes) -> Iterator[tuple[bytes, bytes]]:
        """The keys of a space that no lease ends, one page in memory."""
        pages = Paginator(revision=self.header.revision, consistency="stale")
        while (request := pages.next()) is not None:
            began, revision = time.monotonic(), clerk.revision
            for item in pages.take(self._read(clerk, space, request)):
                if item.lease:
                    self._leased += 1
                else:
                    yield item.key, item.value
            if clerk.revision > revision:
                pause_s = min(self._pauses_s, PAUSE_RATIO * (time.monotonic() - began))
                self._pauses_s -= pause_s
                time.sleep(pause_s)

    def _read(self, clerk: Clerk, space: bytes, request: Request[T]) -> T:
        """Ask a follower, and wait if it has not come to that revision."""
        deadline = time.monotonic() + BEHIND_S
        while True:
            try:
                return clerk.call(in_space(space, request))
            except Compacted:
                raise BackupFailed(_why_compacted(space, self.header.revision)) from None
            except (FutureRevision, NoSuchSpace):
                if time.monotonic() >= deadline:
                    raise
                time.sleep(BEHIND_CHECK_S)


def _grouped(items: Iterable[Pair]) -> Iterator[tuple[Pair, ...]]:
    """As many as make a block."""
    group: list[Pair] = []
    size = 0
    for key, value in items:
        length = len(key) + len(value)
        if group and (len(group) == BLOCK_KEYS or size + length > BLOCK_BYTES):
            yield tuple(group)
            group, size = [], 0
        group.append((key, value))
        size += length
    if group:
        yield tuple(group)


def _why_compacted(space: bytes, revision: int) -> str:
    if space:
        name = space.decode(errors="replace")
        return (
            f"space {name} cannot be read at revision {revision} any more: its history is too"
            f" short, or it was created again; --without {name} leaves it out"
        )
    return (
        f"revision {revision} is forgotten, as clients have written too much since: use --fast, or"
        " raise history_ms and history_bytes in the config"
    )
