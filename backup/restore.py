"""Restores a whole backup into an empty cluster.

The cluster is closed meanwhile: it serves no reads, and only the restore's writes. Once it has
opened, it serves its clients, and refuses the restore's writes (decision 0081). A restore therefore
never meets a client's data, and resumes after an interruption by repeating all of its steps.
"""

import time
from typing import Any

from ..client import (
    BatchFailed,
    Clerk,
    ErrorCode,
    KvorumError,
    NotApplied,
    Request,
    Target,
    op,
)
from ..client.admin.revisions import to_long_clock
from ..kv.clerk.op.admin import backup_record, begin_restore, raise_revision, restore_backup_list
from ..kv.commands.transaction import BranchResult, Transaction
from ..messages.access import AUTH_ENABLED, USERS
from ..messages.meta import QUOTA_ALARM
from . import steps
from .create import LIST_SPACES, OnProgress
from .file import BackupBlock, BackupError, BackupReader
from .leases import RestoredLeases
from .sharded import OnSlowSplit, split_space
from .users import OnUserChanges, add_missing_users

NOT_EMPTY = (
    "the cluster is not empty: check that it is the one you mean. To get deleted keys back, use"
    " --space, --prefix or --region. Otherwise restore into a new cluster, or use --force to merge"
    " the whole backup, which overwrites every newer value of its keys"
)
OVER_QUOTA = (
    "the backup exceeds storage.quota_bytes or quotas.bytes_per_space: raise that setting, restart"
    " the nodes, and repeat this command. The cluster serves no keys until then"
)
OVERTAKEN = "another command has finished this restore, so this one has stopped writing"

FOLLOWERS_S = 10.0
"""How long a restore waits for the followers to catch up."""

STATUS_TIMEOUT_S = 1.0
STATUS_INTERVAL_S = 0.02


def restore_target(target: Target, backup: BackupReader) -> Target:
    """Return the target of a clerk that may write while the cluster is closed for this backup."""
    return target._replace(space=b"", restore_fingerprint=backup.fingerprint)


def restore_backup(
    clerk: Clerk,
    backup: BackupReader,
    on_progress: OnProgress = lambda _: None,
    on_slow_split: OnSlowSplit = lambda _: None,
    on_user_changes: OnUserChanges = lambda _: None,
) -> None:
    """Close the cluster, write the backup, and open the cluster.

    `clerk` is an administrator's client with a `restore_target`. It should be a `BulkClerk`,
    because a block may have to wait behind large values.

    Raises:
        BackupError: The cluster cannot be closed or is too small, or another attempt finished.
    """
    assert clerk.target.restore_fingerprint == backup.fingerprint
    _close(clerk, backup)
    try:
        _disarm_quota_alarm(clerk)
        _write(clerk, backup, on_progress, on_slow_split, on_user_changes)
        steps.finish(clerk, backup, backup.fingerprint, steps.fresh_revision(clerk, backup))
    except KvorumError as error:
        cause = _first_failure(error)
        if cause.code is ErrorCode.NOT_EMPTY:
            raise BackupError(OVERTAKEN) from None
        # The advice of these two errors is to delete keys.
        if cause.code in (ErrorCode.QUOTA_EXCEEDED, ErrorCode.SPACE_QUOTA_EXCEEDED):
            raise BackupError(OVER_QUOTA) from None
        raise
    _wait_for_followers(clerk)


def is_restored(clerk: Clerk, backup: BackupReader) -> bool:
    """Return whether this backup has been restored, and the cluster still has exactly its keys."""
    if not clerk.call(backup_record()).has_restored(backup.fingerprint):
        return False
    names = {b"", *(space.name for space in clerk.call(LIST_SPACES))} - {USERS}
    if names != steps.key_spaces(backup):
        return False
    return all(_is_unchanged(clerk, backup, name) for name in names)


def _is_unchanged(clerk: Clerk, backup: BackupReader, space: bytes) -> bool:
    stored = clerk.space(space).scan()
    item = next(stored, None)
    for entry in steps.entries_of(backup, space):  # both sides are in key order
        if item and entry.matches(item):
            item = next(stored, None)
        elif not entry.ttl_ms:  # or else it may have expired
            return False
    return item is None


def _close(clerk: Clerk, backup: BackupReader) -> None:
    try:
        clerk.call(_closing_request(clerk, backup))
    except NotApplied as error:
        if error.code is ErrorCode.NOT_EMPTY:
            raise BackupError(NOT_EMPTY) from None
        if error.code is ErrorCode.IMPORTING:
            raise BackupError(f"the cluster is closed for a different file: {error}") from None
        raise


def _closing_request(clerk: Clerk, backup: BackupReader) -> Request[Any]:
    """Build the request that closes the cluster and, if possible, enables authentication.

    Until that is enabled, anyone can read the fingerprint and pose as the restore. Only cluster.key
    is certain to remain a valid login while the users are missing.
    """
    begin = begin_restore(backup.fingerprint, to_long_clock(steps.fresh_revision(clerk, backup)))
    login = clerk.target.credentials
    has_cluster_key = login is not None and bool(login.secret) and not login.user
    if not (has_cluster_key and steps.has_auth_enabled(backup)):
        return begin
    (users,) = (space for space in backup.summary.spaces if space.name == USERS)
    create = op.create_space(USERS, history=users.history, value_bytes_max=users.value_bytes_max)
    return op.txn(then=[begin, create, op.in_space(USERS, op.put(AUTH_ENABLED, b""))])


def _first_failure(error: KvorumError) -> KvorumError:
    results = error.results if isinstance(error, BatchFailed) else []
    return next((each for each in results if isinstance(each, KvorumError)), error)


def _disarm_quota_alarm(clerk: Clerk) -> None:
    """End the alarm that an earlier attempt raised. It returns if the quota is still too low."""
    if QUOTA_ALARM in clerk.admin.alarms():
        clerk.admin.set_alarm(*QUOTA_ALARM, active=False)
        _wait_for_followers(clerk)


def _write(
    clerk: Clerk,
    backup: BackupReader,
    on_progress: OnProgress,
    on_slow_split: OnSlowSplit,
    on_user_changes: OnUserChanges,
) -> None:
    clerk.call(raise_revision(steps.fresh_revision(clerk, backup)))
    clerk.call(restore_backup_list(backup.header.restored_list))
    # All are created before any is split, or their revisions could be far ahead of the clock.
    for space in backup.summary.spaces:
        steps.create_space(clerk, backup, space)
    for space in backup.summary.spaces:
        split_space(clerk, space, on_slow_split)
    # Every attempt numbers the leases from the revision that the first one recorded.
    leases = steps.leases_of(clerk, backup, clerk.call(backup_record()).restore_revision)
    leases.start()  # they do not expire while the cluster is closed
    steps.write_keys(clerk, backup, _fill_empty_range, leases, on_progress)
    add_missing_users(clerk, backup, on_user_changes)
    leases.start()  # again, for their full TTL


def _fill_empty_range(block: BackupBlock, leases: RestoredLeases) -> Request[bool]:
    """Build the request that writes a block, unless an earlier attempt has written to its range.

    Its result is whether the range now has all of the block's keys.
    """
    space, _, entries = block
    start = entries[0].key
    end = entries[-1].key + b"\0"
    is_empty = op.missing(start=start, end=end)
    count = op.count(start=start, end=end)

    def parse(branch: BranchResult, _codec: object) -> bool:
        was_empty = branch.succeeded
        return was_empty or count.returns(branch.results[0]) == len(entries)

    command = Transaction((is_empty,), leases.put_commands(space, entries), (count.command,))
    return Request(command, parse=parse)


def _wait_for_followers(clerk: Clerk) -> None:
    """Wait until the nodes have applied the last write, because each may lead a region."""

    def applied_indexes() -> list[int]:
        statuses = clerk.admin.statuses(timeout=STATUS_TIMEOUT_S)
        return [status.applied_index for status in statuses.values() if status]

    deadline = time.monotonic() + FOLLOWERS_S
    last = max(applied_indexes(), default=0)
    while min(applied_indexes(), default=last) < last and time.monotonic() < deadline:
        time.sleep(STATUS_INTERVAL_S)
