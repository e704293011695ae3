"""Merges a whole backup into a cluster that keeps serving: `kvorum backup restore --force`."""

from ..client import Clerk, Request
from ..client.admin.problems import closed_problem
from ..client.admin.revisions import LONG_CLOCK, to_long_clock
from ..kv.clerk.op.admin import backup_record, raise_revision, record_restore
from ..kv.commands.transaction import Transaction
from . import steps
from .create import LIST_SPACES, OnProgress
from .file import BackupBlock, BackupError, BackupReader
from .leases import RestoredLeases
from .sharded import OnSlowSplit, split_space
from .users import OnUserChanges, add_missing_users


def merge_backup(
    clerk: Clerk,
    backup: BackupReader,
    on_progress: OnProgress = lambda _: None,
    on_slow_split: OnSlowSplit = lambda _: None,
    on_user_changes: OnUserChanges = lambda _: None,
) -> None:
    """Overwrite the cluster's keys with those of a backup, and add its missing users and roles.

    Nothing is deleted.

    Raises:
        BackupError: The cluster is closed, or a space is sharded in only one of the two.
    """
    clerk = clerk.space("")
    previous = clerk.call(backup_record())
    if closed := closed_problem(previous.closed_by):
        raise BackupError(f"--force needs an open cluster, but {closed.detail}. {closed.fix}")
    _check_sharding(clerk, backup)
    revision = steps.fresh_revision(clerk, backup)
    # The nodes still need the fingerprint of the last restore, to refuse its late writes.
    fingerprint = previous.restore_fingerprint
    record = record_restore(fingerprint, to_long_clock(revision), is_finished=False)
    clerk.txn(then=[raise_revision(revision), record])
    created = [each for each in backup.summary.spaces if steps.create_space(clerk, backup, each)]
    for space in created:
        split_space(clerk, space, on_slow_split)
    leases = steps.leases_of(clerk, backup, LONG_CLOCK.fresh_revision(0))
    leases.create(end_originals=True)
    steps.write_keys(clerk, backup, _overwrite, leases, on_progress)
    leases.start()
    add_missing_users(clerk, backup, on_user_changes)
    steps.finish(clerk, backup, fingerprint, revision)


def _check_sharding(clerk: Clerk, backup: BackupReader) -> None:
    was_sharded = {space.name: space.sharding is not None for space in backup.summary.spaces}
    for space in clerk.call(LIST_SPACES):
        if space.name in was_sharded and space.is_sharded != was_sharded[space.name]:
            where, other = ("cluster", "backup") if space.is_sharded else ("backup", "cluster")
            raise BackupError(
                f"space {space.name.decode(errors='replace')} is sharded in the {where} but not in"
                f" the {other}: drop it from the cluster first"
            )


def _overwrite(block: BackupBlock, leases: RestoredLeases) -> Request[bool]:
    puts = leases.put_commands(block.space, block.items)
    return Request(Transaction((), puts, ()), parse=lambda branch, _codec: branch.succeeded)
