"""Restore a backup into a running cluster.

The transaction that restores the n-th block makes the n-th revision after the one that the store
was raised to. So the store itself tells how far a restore has come, and a new one can go on there.
"""

from collections import deque
from concurrent.futures import Future
from contextlib import suppress
from typing import Any

from ..client.clerk import Clerk
from ..client.errors import NoSuchSpace
from ..kv.client import op
from ..kv.client.op import Request, create_space, in_space, missing, page, raise_revision
from ..kv.client.op import txn as transaction
from ..kv.commands.transaction import Compare
from ..messages.meta import DEFAULT_SPACE
from .file import BackupBlock, BackupFailed, BackupReader
from .take import SPACES, Tell

BLOCKS_IN_FLIGHT = 16
"""A restore has so many blocks on their way to the cluster."""

REVISIONS_SKIPPED = 10**9
"""A restored cluster begins so far above the backup: the old one may have gone on after it. The
backup's own number is added, so that the restore of another backup is never taken for this one."""


class Restore:
    """Puts a backup into a cluster; after an interruption, a new one goes on where it ended."""

    def __init__(self, clerk: Clerk, backup: BackupReader, *, force: bool = False) -> None:
        """BackupFailed if the cluster has other keys; with `force` they may be overwritten."""
        self._clerk = clerk
        self._backup = backup
        self._is_forced = force
        self._begin = backup.header.revision + REVISIONS_SKIPPED + backup.number
        self.blocks_done = 0 if force else self._find_done()

    def run(self, tell: Tell) -> None:
        """Restore all blocks that are missing."""
        self._clerk.call(raise_revision(self._begin))
        in_flight: deque[tuple[int, int, Future[int]]] = deque()
        first = self.blocks_done
        for number, block in enumerate(self._backup.blocks(first), first + 1):
            if len(in_flight) == BLOCKS_IN_FLIGHT:
                self._finish(*in_flight.popleft(), tell)
            done = self._clerk.submit(_restored(block, is_forced=self._is_forced))
            in_flight.append((number, len(block.items), done))
        while in_flight:
            self._finish(*in_flight.popleft(), tell)

    def _finish(self, number: int, keys: int, done: Future[int], tell: Tell) -> None:
        if done.result() != self._begin + number and not self._is_forced:
            raise BackupFailed(
                "another client writes to this cluster: stop all clients, then restore into a new"
                " cluster, or use --force to overwrite what they have written"
            )
        tell(keys)

    def _find_done(self) -> int:
        """How many blocks of this backup are all that the cluster has."""
        found, spaces = self._clerk.call(op.page(limit=1)), self._clerk.spaces()
        if not found.items and not spaces and found.revision <= self._begin:
            return 0
        done = found.revision - self._begin
        if 0 < done <= self._backup.blocks_count:
            block = next(self._backup.blocks(done - 1))
            with suppress(NoSuchSpace):
                if self._clerk.call(in_space(_place_of(block), _created(block))) == found.revision:
                    return done
        raise BackupFailed(
            "the cluster has keys or spaces already: restore into a new cluster, or use --force"
            " to add the backup to them; it overwrites keys that are in both"
        )


def _restored(block: BackupBlock, *, is_forced: bool) -> Request[int]:
    """Restore a block, if that was not done; returns the revision in which it was.

    A restore that was killed may have sent the same block a moment ago.
    """
    space, options, items = block
    create_revision = _created(block)
    when: list[Compare] = []
    writes: list[Request[Any]] = []
    if options:
        writes = [create_space(space, history=options[0], value_bytes_max=options[1])]
    else:
        when = [] if is_forced else [missing(items[0][0])]
        writes = [op.put(key, value) for key, value in items]
    request = transaction(when, [*writes, create_revision], [create_revision])

    def result(told: Any, _: object) -> int:  # noqa: ANN401 - as transaction() gets it
        revision: int = request.returns(told).results[-1]
        return revision

    return in_space(_place_of(block), Request(request.command, parse=result))


def _created(block: BackupBlock) -> Request[int]:
    """The revision that created the block's space or its first key; 0: it is not there."""
    if block.options:
        return SPACES._replace(
            parse=lambda rows, _: next((row[1] for row in rows if row[0] == block.space), 0)
        )
    first, _ = block.items[0]
    request = page(first, first + b"\0", keys_only=True)

    def result(told: Any, _: object) -> int:  # noqa: ANN401 - as page() gets it
        items = request.returns(told).items
        return items[0].create_revision if items else 0

    return Request(request.command, None, request.consistency, result)


def _place_of(block: BackupBlock) -> bytes:
    """The space in which to look at it: one that is to be created cannot be entered."""
    return DEFAULT_SPACE.name if block.options else block.space
