"""`kvorum backup restore`: write a backup, or some of its keys, to a cluster."""

import os
import time
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from datetime import datetime
from typing import Any

import click

from ...backup.file import BackupReader
from ...backup.merge import merge_backup
from ...backup.restore import is_restored, restore_backup, restore_target
from ...backup.selective import KeyState, Selection, SelectiveRestore
from ...client import ErrorCode, Target
from ...client._sync.clerk import Clerk
from ...client.bulk import BulkClerk
from ...client.errors import KvorumError
from ...cluster.handle import OperationError, Selector
from ...config import ConfigError
from ...kv.clerk.op.admin import backup_record
from ...messages.access import USERS
from ...messages.meta import BackupRecord
from ..commands import Command
from ..confirmation import confirm_whole_space
from ..options import ConnectionOptions, connection_options
from ..output import report, wait_reporter, warn
from ..progress import KeyCounter, spinner
from ..termination import if_interrupted
from .backup_files import report_backup
from .backup_sources import before_option, file_or_location_argument, is_location, verified_backup
from .connection import client_target, keep_node_running
from .restored_users import UsersReport
from .selection import cluster_options

RESTORE_UNFINISHED = (
    "the restore has not finished: repeat the same `kvorum backup restore` command. If it has begun"
    " to write, the cluster serves no keys until then, and `kvorum status` says how to abandon it"
)
MERGE_UNFINISHED = (
    "only some keys may have been restored: repeat the same `kvorum backup restore` command"
)

NEEDS_CLUSTER_KEY = (
    "An unfinished restore may have enabled authentication before adding the users. If `kvorum"
    " status` shows one, resume it on a host that has cluster.key, without --endpoints or a login"
)
NO_USERS = (
    f"the backup was taken with --without {USERS.decode()}, so this restore adds no users or roles,"
    " and will not enable authentication: check `kvorum auth status`"
)

SKIPPED = {
    KeyState.LEASED: "skipped because of a lease",
    KeyState.EXPIRED: "skipped because they have expired",
}


@click.command(
    cls=Command,
    examples=[
        "kvorum backup restore monday.kvorum --data /srv/new",
        "kvorum backup restore monday.kvorum --prefix users/ --dry-run",
        "kvorum backup restore monday.kvorum --space orders",
        "kvorum backup restore monday.kvorum --region 12   # after `region recover --empty`",
    ],
)
@file_or_location_argument
@before_option
@click.option("--space", metavar="NAME", help="Only add the missing keys of this space.")
@click.option(
    "--prefix",
    metavar="PREFIX",
    help="Only add the missing keys with this prefix, in --space or else the default space.",
)
@click.option(
    "--region",
    type=click.IntRange(min=1),
    metavar="ID",
    help="Only add the keys that are missing from this region of a sharded space.",
)
@click.option(
    "--force",
    is_flag=True,
    help="Also overwrite existing keys. Without --space or --prefix, that affects every space.",
)
@click.option("--yes", is_flag=True, help="Do not ask before --force rolls back a selected space.")
@click.option("--dry-run", is_flag=True, help="Only compare the selected keys with the cluster.")
@cluster_options
@connection_options
def restore(  # noqa: PLR0913 - one for each option
    selector: Selector,
    connection: ConnectionOptions,
    file_or_location: str,
    before: datetime | None,
    space: str | None,
    prefix: str | None,
    region: int | None,
    *,
    force: bool,
    yes: bool,
    dry_run: bool,
) -> None:
    """Restore a backup, or some of its keys.

    From a directory or a bucket, this takes the newest backup.

    The whole backup needs a running, empty cluster. With --space, --prefix or --region, the cluster
    keeps serving, and nothing is deleted. An interrupted restore resumes if you run it again. The
    file can be - for standard input.
    """
    selection = None
    if space is not None or prefix is not None:
        selection = Selection.of_prefix(os.fsencode(space or ""), os.fsencode(prefix or ""))
    is_whole = not (selection or region)
    if region and force:
        raise ConfigError("--region never overwrites keys, so it cannot be combined with --force")
    if region and selection:
        raise ConfigError("--region cannot be combined with --space or --prefix")
    if dry_run and is_whole:
        raise ConfigError("--dry-run needs --space, --prefix or --region")
    started, target = time.monotonic(), client_target(selector, connection)
    closes = is_whole and not force
    unfinished = RESTORE_UNFINISHED if closes else MERGE_UNFINISHED
    with (
        if_interrupted("nothing was written" if dry_run else unfinished),
        keep_node_running(selector, connection, any_member=True),
        _backup_for(target, file_or_location, before) as reader,
        BulkClerk(restore_target(target, reader) if closes else target, wait_reporter()) as clerk,
    ):
        if region:
            selection = Selection.of_region(clerk, reader, region)
        if selection:
            if force and not (prefix or yes or dry_run):
                confirm_whole_space(clerk, selection.space, "roll back")
            _restore_selection(clerk, reader, selection, force=force, dry_run=dry_run)
        elif force:
            _merge(clerk, reader, started)
        else:
            restore_all(clerk, reader, UsersReport(), unfinished, started)


def _backup_for(
    target: Target, source: str, before: datetime | None
) -> AbstractContextManager[BackupReader]:
    if not is_location(source):
        return verified_backup(source, before)
    with BulkClerk(target, wait_reporter()) as clerk:
        record = _read_record(clerk)
    return verified_backup(source, before, record)


def _read_record(clerk: Clerk) -> BackupRecord:
    try:
        return clerk.call(backup_record())
    except KvorumError as error:
        # This read needs only a login. A closed cluster refuses an unknown user's with IMPORTING.
        if error.code in (ErrorCode.UNAUTHENTICATED, ErrorCode.IMPORTING):
            raise OperationError(f"cannot log in: {error}. {NEEDS_CLUSTER_KEY}") from None
        raise


def restore_all(
    clerk: Clerk, reader: BackupReader, users: UsersReport, unfinished: str, started: float
) -> None:
    """Run `restore_backup`, and report on it. `unfinished` is the advice after a failure."""
    with spinner("Checking the cluster"):
        record = _read_record(clerk)
        is_done = is_restored(clerk, reader)
    is_resumed = record.is_restoring and record.restore_fingerprint == reader.fingerprint
    if is_done:
        warn("this backup has already been restored, so nothing is written")
    else:
        if is_resumed:
            warn("resuming: the keys that are already restored are skipped")
        _warn_about_backup(reader)
        with KeyCounter(reader.summary.keys, "Restoring") as bar, _if_failed(unfinished):
            restore_backup(clerk, reader, bar.advance, _warn_of_slow_split, users.announce)
    report_backup("restored", reader.header, reader.summary, started, extra_fields=users.fields())
    users.warn_of_old_logins(is_resumed=is_resumed)


def _merge(clerk: Clerk, reader: BackupReader, started: float) -> None:
    users = UsersReport(names_additions=True)
    _warn_about_backup(reader)
    with KeyCounter(reader.summary.keys, "Restoring") as bar, _if_failed(MERGE_UNFINISHED):
        merge_backup(clerk, reader, bar.advance, _warn_of_slow_split, users.announce)
    report_backup("restored", reader.header, reader.summary, started, extra_fields=users.fields())
    users.warn_of_old_logins()


def _warn_about_backup(reader: BackupReader) -> None:
    if USERS in reader.summary.without:
        warn(NO_USERS)
    if (reader.header.created_at_us or 0) > time.time() * 1e6:
        warn(
            f"the backup is dated {reader.header.created_at}, which is in the future. If this"
            " machine's clock is wrong, restart the clients that used an earlier restore"
        )


def _restore_selection(
    clerk: Clerk, reader: BackupReader, selection: Selection, *, force: bool, dry_run: bool
) -> None:
    with spinner("Selecting the keys"):
        job = SelectiveRestore(clerk, reader, selection)
    if dry_run:
        with KeyCounter(job.key_count, "Comparing") as bar:
            job.compare(bar.advance)
    else:
        with KeyCounter(job.key_count, "Restoring") as bar, _if_failed(MERGE_UNFINISHED):
            job.run(bar.advance, _warn_of_slow_split, force=force)
    _report_selection(job, selection, force=force, dry_run=dry_run)


def _report_selection(
    job: SelectiveRestore, selection: Selection, *, force: bool, dry_run: bool
) -> None:
    verb, restored = ("would restore", job.found) if dry_run else ("restored", job.written)
    amount = f"{restored[KeyState.MISSING]:,} missing"
    if force:
        amount += f" and {restored[KeyState.DIFFERENT]:,} different"
    lines = [f"{verb} {amount} keys of {selection.description}"]
    if job.is_space_missing:
        lines.append(f"{verb} the space itself, with its options")
    fields: dict[str, Any] = {"space_missing": job.is_space_missing, "examples": {}}
    for state in KeyState:
        examples = [key.decode(errors="backslashreplace") for key in job.examples[state]]
        label = SKIPPED.get(state, state.value)
        line = f"  {job.found[state]:,} {label}"
        if dry_run and examples:
            line += f", such as {', '.join(map(repr, examples))}"
        lines.append(line)
        fields[state.value] = job.found[state]
        fields["examples"][state.value] = examples
    report("\n".join(lines), keys=job.written.total(), **fields)


@contextmanager
def _if_failed(advice: str) -> Iterator[None]:
    try:
        yield
    except KvorumError as error:
        raise OperationError(f"{error}; {advice}") from None


def _warn_of_slow_split(space: bytes) -> None:
    name = space.decode(errors="replace")
    warn(f"waiting for the cluster to split space {name}: see `kvorum region list --all`")
