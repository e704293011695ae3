"""`kvorum backup`: create, schedule, restore, inspect and verify backups."""

import os
import signal
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from datetime import datetime
from pathlib import Path
from types import FrameType
from typing import BinaryIO

import click

from ...backup.catalog import NewBackup
from ...backup.create import Backup
from ...backup.file import BackupError, BackupSummary
from ...backup.location import Location, is_bucket_url, open_location
from ...client import Target
from ...client._sync.clerk import Clerk
from ...client.bulk import BulkClerk
from ...client.errors import KvorumError
from ...cluster.handle import OperationError, Selector
from ...config import ConfigError
from ...messages.access import USERS
from ...messages.codec import INTEGER_MAX
from ..commands import Group, describe_error
from ..durations import Period
from ..files import STANDARD_STREAM, atomic_output, is_standard_output
from ..options import ConnectionOptions, connection_options
from ..output import ExitCode, format_table, print_json, report, wait_reporter, wants_json, warn
from ..progress import KeyCounter
from ..termination import if_interrupted, on_termination
from .backup_files import backup_fields, display_name, report_backup, verify_backup
from .backup_sources import (
    PATH_OR_URL,
    backups_in,
    before_option,
    check_path_or_url,
    describe_backup,
    file_or_location_argument,
    format_backups,
    is_location,
    open_backup,
    split_url,
    verified_backup,
)
from .connection import client_target, keep_node_running
from .restore import restore
from .selection import cluster_options

RETRY_S_MIN, RETRY_S_MAX = 5.0, 600.0
"""The delay before a failed backup is retried. It doubles after each consecutive failure."""

RUN_STOPPED = "only complete backups were kept. Repeat the command to take another"

DIVERGED = (
    "the files below have this cluster's ID, but it does not remember them, so they are not"
    " deleted. Either they are from a copy with the same cluster.key or from an earlier version of"
    " Kvorum, or this cluster was emptied or set back. Find out which side has the right data, and"
    " move the other side's backups away:"
)

CANNOT_REMEMBER = (
    "the cluster's disk is completely full, so it cannot add a backup to its list. Free some space,"
    " or use `kvorum backup create FILE`, with a file outside the scheduled backups' location"
)

NO_RESULT = (
    "the write that adds a backup to the cluster's list was not confirmed, perhaps because the"
    " followers' disks are full. See `kvorum status`, or use `kvorum backup create FILE`, with a"
    " file outside the scheduled backups' location"
)

_KEEP_APART = (
    "The file can be restored, but keep it out of the scheduled backups' location: after the next"
    " backup, a restore from there could not tell which file is the newest"
)

NOT_REMEMBERED = (
    f"the cluster's disk is completely full, so it does not remember this backup. {_KEEP_APART}"
)

MAYBE_NOT_REMEMBERED = (
    "the cluster may not remember this backup, because a write was not confirmed: see `kvorum"
    f" status`. {_KEEP_APART}"
)

NO_USERS = (
    "the backup has no users or roles, and will not enable authentication when it is restored"
)

_fast_option = click.option(
    "--fast", is_flag=True, help="Read ahead even while clients are writing."
)
_without_option = click.option(
    "--without", multiple=True, metavar="SPACE", help="Exclude a space. Repeatable."
)


@click.group(cls=Group)
def backup() -> None:
    """Create, schedule, restore, inspect and verify backups."""


@backup.command(
    examples=[
        "kvorum backup create monday.kvorum",
        "kvorum backup create s3://backups/monday.kvorum",
        "kvorum backup create - | ssh vault 'cat > b'",
    ]
)
@file_or_location_argument
@_fast_option
@_without_option
@cluster_options
@connection_options
@if_interrupted("the backup is incomplete, and no file was replaced. Repeat the command")
def create(
    selector: Selector,
    connection: ConnectionOptions,
    file_or_location: str,
    without: tuple[str, ...],
    *,
    fast: bool,
) -> None:
    """Back up a running cluster to a file, a directory or a bucket.

    The backup is a consistent snapshot of all spaces, which never contains only part of a
    transaction. The file can be - for standard output. An s3://, gs:// or az:// URL names a file if
    it ends in .kvorum. In a location, the file is named as by `kvorum backup run`.
    """
    started = time.monotonic()

    def start(clerk: Clerk) -> Backup:
        job = Backup(clerk, list(map(os.fsencode, without)), fast=fast)
        if job.missing_spaces:
            raise BackupError(_describe_missing(job))
        return job

    if is_location(file_or_location):
        location = open_location(file_or_location)
        with keep_node_running(selector, connection):
            _add_backup(client_target(selector, connection), start, location)
        return
    file = file_or_location
    output = _upload(*split_url(file)) if is_bucket_url(file) else atomic_output(Path(file))
    with (
        keep_node_running(selector, connection),
        BulkClerk(client_target(selector, connection), wait_reporter()) as clerk,
    ):
        job = start(clerk)
        summary = _write(job, output, file)
        _record(job, clerk)
    report_backup("backed up", job.header, summary, started, stderr=is_standard_output(Path(file)))
    _warn_of_limitations(job)


@backup.command(
    examples=[
        "kvorum backup run /var/backups/kvorum --keep 7              # from a timer or a CronJob",
        "kvorum backup run s3://backups/prod --keep 24 --keep-daily 7 --every 1h",
    ],
    exit_codes={
        ExitCode.OK: "Success. With --every: stopped by SIGTERM or SIGHUP.",
        ExitCode.FAILED: "The backup failed, or an old one could not be deleted.",
    },
)
@click.argument("path_or_url", metavar="LOCATION", type=PATH_OR_URL, callback=check_path_or_url)
@click.option(
    "--keep",
    type=click.IntRange(min=1),
    metavar="N",
    help="Delete all but the newest N backups. Default: keep all.",
)
@click.option(
    "--keep-daily",
    type=click.IntRange(min=1),
    metavar="N",
    help="Also keep the last backup of each of the latest N days (UTC) that have one."
    " If backups have diverged, keep that of each branch. Without --keep, keep only those.",
)
@click.option(
    "--every",
    type=Period(),
    help="Repeat at this interval, such as 30m, 6h or 1d, and retry failures. Default: run once.",
)
@_fast_option
@_without_option
@cluster_options
@connection_options
@if_interrupted(RUN_STOPPED)
def run(
    selector: Selector,
    connection: ConnectionOptions,
    path_or_url: str,
    keep: int | None,
    keep_daily: int | None,
    every: float | None,
    without: tuple[str, ...],
    *,
    fast: bool,
) -> None:
    """Add a verified backup to LOCATION, and delete old ones.

    LOCATION is a directory, or a bucket's URL: s3://BUCKET/PATH, gs://... or az://...

    Only backups that this command made, and from which the cluster descends, are deleted, and only
    after the new one has been verified.
    """
    if Path(path_or_url) == STANDARD_STREAM:
        raise ConfigError("LOCATION cannot be `-`: use `kvorum backup create -` for a pipe")
    is_new_directory = not is_bucket_url(path_or_url) and not Path(path_or_url).exists()
    if not (is_new_directory or is_location(path_or_url)):
        raise ConfigError(
            f"{path_or_url} is a file: name a location, or use `kvorum backup create`"
        )
    location = open_location(path_or_url)
    is_interactive = (
        connection.user
        or connection.password_stdin
        or STANDARD_STREAM in (connection.login, selector.config)
    )

    def start(clerk: Clerk) -> Backup:
        job = Backup(clerk, list(map(os.fsencode, without)), fast=fast)
        if not job.is_remembered:  # such files would pile up, and stop restores from the location
            raise BackupError(NO_RESULT if job.is_remembered is None else CANNOT_REMEMBER)
        return job

    def back_up_again() -> None:
        # The members and the keys may have changed, but a password can be read only once.
        current = target if is_interactive else client_target(selector, connection)
        with keep_node_running(selector, connection):
            _add_backup(current, start, location, keep, keep_daily)

    with _exit_on_termination(ExitCode.OK if every else ExitCode.FAILED):
        target = client_target(selector, connection)
        if every is None:
            with keep_node_running(selector, connection):
                _add_backup(target, start, location, keep, keep_daily)
        else:
            _repeat(back_up_again, every)


backup.add_command(restore)


@backup.command(
    examples=["kvorum backup inspect monday.kvorum", "kvorum backup inspect s3://backups/prod"]
)
@file_or_location_argument
@before_option
def inspect(file_or_location: str, before: datetime | None) -> None:
    """Summarize a backup, or list those in a location, without verifying them."""
    if is_location(file_or_location):
        _report_location(open_location(file_or_location), before)
        return
    with open_backup(file_or_location, before) as reader:
        header, summary = reader.header, reader.summary
    table = format_table(
        ("SPACE", "KEYS", "BYTES", "HISTORY", "MAX VALUE"),
        [
            (
                name.decode(errors="replace") or "(default)",
                keys,
                size,
                "all" if history == INTEGER_MAX else history,
                value_bytes_max,
            )
            for name, history, value_bytes_max, keys, size, _ in summary.spaces
        ],
    )
    for space in summary.spaces:
        if space.sharding:
            regions = len(space.sharding.boundaries) + 1
            name = display_name(space)
            table += f"\n{name} is sharded; regions, each at its own revision: {regions:,}"
    cluster = f"cluster {header.cluster} (ID {header.cluster_id})"
    title = f"{cluster} at revision {header.revision:,}, {describe_backup(reader)}"
    report(f"{title}\n{table}", stderr=False, done=True, **backup_fields(header, summary))


@backup.command(
    examples=["kvorum backup verify monday.kvorum", "kvorum backup verify s3://backups/prod"],
    exit_codes={ExitCode.FAILED: "The backup is corrupt or incomplete."},
)
@file_or_location_argument
@before_option
@if_interrupted("the backup has not been verified. Repeat the command")
def verify(file_or_location: str, before: datetime | None) -> None:
    """Read a whole backup and check its integrity.

    In a directory or a bucket, this checks the newest backup, as a restore would.
    """
    started = time.monotonic()
    with verified_backup(file_or_location, before) as reader:
        file = {"file": reader.name}
        report_backup("verified", reader.header, reader.summary, started, extra_fields=file)


def _report_location(location: Location, before: datetime | None) -> None:
    backups = backups_in(location, before)
    rows = []
    for each in backups:
        row: dict[str, object] = {"file": location.path_of(each.name)}
        if each.problem:
            row["problem"] = each.problem
            warn(each.problem)
        else:
            row |= backup_fields(each.header, each.summary)
        rows.append(row)
    report(format_backups(location, backups), backups=rows)


@contextmanager
def _upload(bucket: Location, name: str) -> Iterator[BinaryIO]:
    with bucket.stage(name) as output:
        yield output
        bucket.publish(output, name, verify_backup)


def _write(job: Backup, output: AbstractContextManager[BinaryIO], path: str) -> BackupSummary:
    try:
        with output as file, KeyCounter(description="Backing up") as bar:
            bar.count_in_background(job.count)
            return job.write(file, bar.advance, wait_reporter())
    except KvorumError:  # some are OSErrors too, but the file is not at fault
        raise
    except OSError as error:  # includes a closed pipe, which other commands ignore
        raise OperationError(f"cannot write {path}: {error.strerror}") from None


def _record(job: Backup, clerk: Clerk) -> None:
    if job.is_remembered is None:  # this write would time out too
        return
    try:
        job.record(clerk)
    except KvorumError as error:
        warn(f"the backup is complete, but may not be recorded in the cluster's metrics: {error}")


def _describe_missing(job: Backup) -> str:
    names = ", ".join(name.decode(errors="replace") for name in job.missing_spaces)
    return f"no such space: {names}"


def _warn_of_limitations(job: Backup) -> None:
    # An error would stop the scheduled backups of a cluster that was restored from one of them.
    if job.missing_spaces:
        warn(f"{_describe_missing(job)}. Check the names after --without")
    if not job.is_remembered:
        warn(MAYBE_NOT_REMEMBERED if job.is_remembered is None else NOT_REMEMBERED)
    if job.lacks_users:
        warn(f"{NO_USERS}: log in as an administrator to include them")
    if job.excludes_users:
        warn(f"{NO_USERS}: omit --without {USERS.decode()} to include them")


def _add_backup(
    target: Target,
    start: Callable[[Clerk], Backup],
    location: Location,
    keep: int | None = None,
    keep_daily: int | None = None,
) -> None:
    started = time.monotonic()
    new = NewBackup(location)
    with BulkClerk(target, wait_reporter()) as clerk:
        job = start(clerk)
        with _before_termination(location.discard):
            summary = _write(job, new.add(job.header, verify_backup), str(location))
        _record(job, clerk)
    created = location.path_of(new.name)
    try:
        pruned = new.prune(keep or 0, keep_daily or 0)
    except OSError as error:
        raise OperationError(
            f"created {created}, but cannot read or delete old backups: {describe_error(error)}"
        ) from None
    details = f"\ncreated and verified {created}"
    details += "".join(f"\ndeleted {file}" for file in pruned.deleted)
    files = {"file": created, "deleted": pruned.deleted}
    report_backup("backed up", job.header, summary, started, details, files)
    _warn_of_limitations(job)
    for problem in pruned.damaged:
        warn(f"{problem}. It does not count toward --keep: delete it if you do not need it")
    if pruned.diverged:
        warn("\n".join([DIVERGED, *pruned.diverged]))


def _repeat(back_up: Callable[[], None], interval_s: float) -> None:
    """Back up now and at every interval. The schedule does not depend on the wall clock."""
    retry_s = RETRY_S_MIN
    while True:
        started = time.monotonic()
        try:
            back_up()
        except (OperationError, BackupError, KvorumError, ConfigError, OSError) as error:
            delay_s, retry_s = min(retry_s, interval_s), min(2 * retry_s, RETRY_S_MAX)
            if wants_json():
                print_json({"done": False, "message": describe_error(error)})
            warn(f"backup failed, retrying in {delay_s:g} s: {describe_error(error)}")
        else:
            delay_s, retry_s = max(0, started + interval_s - time.monotonic()), RETRY_S_MIN
        time.sleep(delay_s)


def _exit_on_termination(code: ExitCode) -> AbstractContextManager[None]:
    """Make SIGTERM and SIGHUP end the process at once, even if it is PID 1 in a container.

    The handler calls `os._exit` instead of raising an exception, because Python would ignore the
    exception if the signal arrived during a `__del__` method.
    """

    def stop(number: int, _frame: FrameType | None) -> None:
        message = f"kvorum: stopped by {signal.Signals(number).name}: {RUN_STOPPED}\n"
        with suppress(OSError):
            os.write(2, message.encode())
        os._exit(code)

    return on_termination(stop)


def _before_termination(clean_up: Callable[[], None]) -> AbstractContextManager[None]:
    """Within the block, make those signals call `clean_up` and then the existing handler."""
    stop = signal.getsignal(signal.SIGTERM)
    assert callable(stop)

    def handle(number: int, frame: FrameType | None) -> None:
        clean_up()
        stop(number, frame)

    return on_termination(handle)
