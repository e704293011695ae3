"""The steps that a restore and a merge share. Each of them can be repeated."""

from collections import deque
from collections.abc import Callable, Iterable
from concurrent.futures import Future
from functools import partial
from typing import Any

from ..client import Clerk, NotApplied, Request, Unavailable, op
from ..client.admin.revisions import LONG_CLOCK, fresh_unsharded_revision, to_long_clock
from ..kv.clerk.op.admin import backup_record, raise_revision, record_restore
from ..messages.access import AUTH_ENABLED, USERS
from .create import OnProgress
from .file import BackupBlock, BackupReader, Entry, SpaceSummary
from .leases import RestoredLeases

BLOCKS_IN_FLIGHT = 8

WriteBlock = Callable[[BackupBlock, RestoredLeases], Request[bool]]
"""Builds a block's transaction. If its result is False, the keys are written one by one."""


def fresh_revision(clerk: Clerk, backup: BackupReader) -> int:
    """Return a revision above any that clients have seen, here or in the backup's cluster."""
    current = clerk.call(op.with_revision(backup_record())).revision
    return fresh_unsharded_revision(backup.header.revision, backup.header.created_at_us, current)


def leases_of(clerk: Clerk, backup: BackupReader, first_id: int) -> RestoredLeases:
    blocks = backup.blocks() if backup.summary.leased else ()
    entries = (entry for block in blocks for entry in block.items)
    return RestoredLeases(clerk, entries, first_id)


def create_space(clerk: Clerk, backup: BackupReader, space: SpaceSummary) -> bool:
    """Create a space with its saved options. Return False if it already exists.

    A sharded space gets one region. It starts at a higher revision than the original space can have
    reached, so that clients never see the revision go backwards.
    """
    if not space.name:
        return False
    create = partial(
        op.create_space, space.name, history=space.history, value_bytes_max=space.value_bytes_max
    )
    if space.sharding is None:
        return clerk.call(create())
    request = create(
        sharded=True,
        shard_separator=space.sharding.separator,
        replicas=space.sharding.replicas,
        splittable=space.sharding.splittable,
    )
    command: Any = request.command
    revision = LONG_CLOCK.fresh_revision(space.sharding.revision, backup.header.created_at_us)
    return clerk.call(request._replace(command=command._replace(revision=revision)))


def write_keys(
    clerk: Clerk,
    backup: BackupReader,
    write_block: WriteBlock,
    leases: RestoredLeases,
    on_progress: OnProgress,
) -> None:
    """Write all keys, with a transaction for each block. Their spaces and leases must exist."""
    in_flight: deque[tuple[BackupBlock, Future[bool]]] = deque()

    def finish_oldest() -> None:
        block, future = in_flight.popleft()
        error = future.exception()
        # A block may exceed the limits of a transaction across regions.
        is_refused = isinstance(error, NotApplied) and not isinstance(error, Unavailable)
        if is_refused or not future.result():
            clerk.space(block.space).batch(map(leases.put, block.items))
        on_progress(len(block.items))

    for block in backup.blocks_of(key_spaces(backup)):
        if block.items:
            future = clerk.space(block.space).submit(write_block(block, leases))
            in_flight.append((block, future))
        if len(in_flight) == BLOCKS_IN_FLIGHT:
            finish_oldest()
    while in_flight:
        finish_oldest()


def key_spaces(backup: BackupReader) -> set[bytes]:
    """Return the names of the backup's spaces, except the one with users and roles."""
    return {space.name for space in backup.summary.spaces} - {USERS}


def entries_of(backup: BackupReader, space: bytes) -> Iterable[Entry]:
    return (entry for block in backup.blocks_of([space]) for entry in block.items)


def has_auth_enabled(backup: BackupReader) -> bool:
    return any(entry.key == AUTH_ENABLED for entry in entries_of(backup, USERS))


def finish(clerk: Clerk, backup: BackupReader, fingerprint: int, revision: int) -> None:
    """Record the end of the work, and enable authentication if the backup has it enabled.

    Both happen in one transaction. Enabling authentication earlier could lock out a clerk without
    cluster.key, and doing so later would let everyone read the keys.
    """
    writes: list[Request[Any]] = [
        raise_revision(revision),
        record_restore(fingerprint, to_long_clock(revision), is_finished=True),
    ]
    if has_auth_enabled(backup):
        writes.append(op.in_space(USERS, op.create(AUTH_ENABLED, b"")))
    clerk.txn(then=writes)
