"""`kvorum backup`: create, schedule, restore, inspect and verify backups."""

import os
import signal
import time
from collections.abc import Callable
from contextlib import AbstractContextManager, suppress
from functools import partial
from pathlib import Path
from types import FrameType
from typing import BinaryIO

import click

from ...backup.create import Backup
from ...backup.directory import BackupDirectory
from ...backup.file import BackupError, BackupSummary
from ...client import Target
from ...client._sync.clerk import Clerk
from ...client.bulk import BulkClerk
from ...client.errors import KvorumError
from ...cluster.local.handle import OperationError, Selector
from ...config import ConfigError
from ...messages.codec import INTEGER_MAX
from ..commands import Group, describe_error
from ..durations import parse_duration
from ..files import (
    FILE,
    OUTPUT_DIRECTORY,
    STANDARD_STREAM,
    atomic_output,
    is_standard_output,
)
from ..options import ConnectionOptions, connection_options
from ..output import ExitCode, format_table, print_json, report, wait_reporter, wants_json, warn
from ..progress import KeyCounter
from ..termination import if_interrupted, on_termination
from .backup_files import backup_fields, display_name, open_backup, report_backup, verify_backup
from .connection import client_target, keep_node_running
from .restore import restore
from .selection import cluster_options

RETRY_S_MIN, RETRY_S_MAX = 5.0, 600.0
"""The delay before a failed backup is retried. It doubles after each consecutive failure."""

RUN_STOPPED = "only complete backups were kept. Repeat the command to take another"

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
    examples=["kvorum backup create monday.kvorum", "kvorum backup create - | ssh vault 'cat > b'"]
)
@click.argument("file", type=FILE)
@_fast_option
@_without_option
@cluster_options
@connection_options
@if_interrupted("the backup is incomplete, and no file was replaced. Repeat the command")
def create(
    selector: Selector,
    connection: ConnectionOptions,
    file: Path,
    without: tuple[str, ...],
    *,
    fast: bool,
) -> None:
    """Back up a running cluster to FILE.

    The backup is a consistent snapshot of all spaces, which never contains only part of a
    transaction. FILE can be - for standard output.
    """
    started = time.monotonic()
    with (
        keep_node_running(selector, connection),
        BulkClerk(client_target(selector, connection), wait_reporter()) as clerk,
    ):
        job = Backup(clerk, [os.fsencode(space) for space in without], fast=fast)
        summary = _write(job, atomic_output(file), file)
        _record(job, clerk)
    report_backup("backed up", job.header, summary, started, stderr=is_standard_output(file))
    _warn_of_limitations(job)


@backup.command(
    examples=[
        "kvorum backup run /var/backups/kvorum --keep 7              # from a timer or a CronJob",
        "kvorum backup run /var/backups/kvorum --keep 28 --every 6h",
    ],
    exit_codes={
        ExitCode.OK: "Success. With --every: stopped by SIGTERM or SIGHUP.",
        ExitCode.FAILED: "The backup failed, or an old one could not be deleted.",
    },
)
@click.argument("directory", type=OUTPUT_DIRECTORY)
@click.option(
    "--keep",
    type=click.IntRange(min=1),
    metavar="N",
    help="Delete all but the newest N backups. Default: keep all.",
)
@click.option(
    "--every",
    callback=parse_duration,
    metavar="DURATION",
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
    directory: Path,
    keep: int | None,
    every: float | None,
    without: tuple[str, ...],
    *,
    fast: bool,
) -> None:
    """Add a verified backup to DIRECTORY, and delete old ones.

    Only backups that this command made of the same cluster are deleted, and only after the new one
    has been verified.
    """
    if directory == STANDARD_STREAM:
        raise ConfigError("DIRECTORY cannot be `-`: use `kvorum backup create -` for a pipe")
    start = partial(Backup, without=[os.fsencode(space) for space in without], fast=fast)
    is_interactive = (
        connection.user
        or connection.password_stdin
        or STANDARD_STREAM in (connection.login, selector.config)
    )

    def back_up_again() -> None:
        # The members and the keys may have changed, but a password can be read only once.
        current = target if is_interactive else client_target(selector, connection)
        with keep_node_running(selector, connection):
            _add_backup(current, start, directory, keep)

    with _exit_on_termination(ExitCode.OK if every else ExitCode.FAILED):
        target = client_target(selector, connection)
        if every is None:
            with keep_node_running(selector, connection):
                _add_backup(target, start, directory, keep)
        else:
            _repeat(back_up_again, every)


backup.add_command(restore)


@backup.command(examples=["kvorum backup inspect monday.kvorum"])
@click.argument("file", type=FILE)
def inspect(file: Path) -> None:
    """Summarize a backup without reading all of it."""
    with open_backup(file) as reader:
        header, summary = reader.header, reader.summary
    cluster_id, cluster, revision, created_at = header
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
    title = f"cluster {cluster} (ID {cluster_id}) at revision {revision:,}, created {created_at}"
    report(f"{title}\n{table}", stderr=False, done=True, **backup_fields(header, summary))


@backup.command(
    examples=["kvorum backup verify monday.kvorum"],
    exit_codes={ExitCode.FAILED: "The backup is corrupt or incomplete."},
)
@click.argument("file", type=FILE)
@if_interrupted("the backup has not been verified. Repeat the command")
def verify(file: Path) -> None:
    """Read a whole backup and check its integrity."""
    started = time.monotonic()
    with open_backup(file) as reader:
        verify_backup(reader)
    report_backup("verified", reader.header, reader.summary, started)


def _write(job: Backup, output: AbstractContextManager[BinaryIO], path: Path) -> BackupSummary:
    try:
        with output as file, KeyCounter(description="Backing up") as bar:
            bar.count_in_background(job.count)
            return job.write(file, bar.advance, wait_reporter())
    except KvorumError:  # some are OSErrors too, but the file is not at fault
        raise
    except OSError as error:  # includes a closed pipe, which other commands ignore
        raise OperationError(f"cannot write {path}: {error.strerror}") from None


def _record(job: Backup, clerk: Clerk) -> None:
    try:
        job.record(clerk)
    except KvorumError as error:
        warn(f"the backup is complete, but may not be recorded in the cluster's metrics: {error}")


def _warn_of_limitations(job: Backup) -> None:
    if job.lacks_users:
        warn(
            "the backup has no users or roles, and will not enable authentication when it is"
            " restored: log in as an administrator to include them"
        )


def _add_backup(
    target: Target, start: Callable[[Clerk], Backup], path: Path, keep: int | None
) -> None:
    started = time.monotonic()
    with BulkClerk(target, wait_reporter()) as clerk:
        job = start(clerk)
        directory = BackupDirectory(path, job.header)
        with _before_termination(directory.discard):
            summary = _write(job, directory.add(verify_backup), path)
        _record(job, clerk)
    try:
        deleted, skipped = directory.prune(keep) if keep else ([], [])
    except OSError as error:
        raise OperationError(
            f"created {directory.file}, but cannot delete old backups: {describe_error(error)}"
        ) from None
    details = f"\ncreated and verified {directory.file}"
    details += "".join(f"\ndeleted {file}" for file in deleted)
    files = {"file": str(directory.file), "deleted": list(map(str, deleted))}
    report_backup("backed up", job.header, summary, started, details, files)
    _warn_of_limitations(job)
    for reason in skipped:
        warn(f"{reason}. It does not count toward --keep: delete it if you do not need it")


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
