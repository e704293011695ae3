"""`kvorum backup`: create, schedule, restore, inspect and verify backups."""

import os
import signal
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager, suppress
from functools import partial
from pathlib import Path
from types import FrameType
from typing import Any, BinaryIO

import click

from ...backup.create import Backup
from ...backup.directory import BackupDirectory
from ...backup.file import BackupError, BackupHeader, BackupReader, BackupSummary, SpaceSummary
from ...backup.restore import Restore, restore_target
from ...backup.selective import KeyState, Selection, SelectiveRestore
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
    seekable_input,
)
from ..options import ConnectionOptions, connection_options
from ..output import ExitCode, format_table, print_json, report, wait_reporter, wants_json, warn
from ..progress import KeyCounter, spinner
from ..termination import if_interrupted, on_termination
from .connection import client_target, keep_node_running
from .selection import cluster_options

RETRY_S_MIN, RETRY_S_MAX = 5.0, 600.0
"""The delay before a failed backup is retried. It doubles after each consecutive failure."""

RUN_STOPPED = "only complete backups were kept. Repeat the command to take another"

RESTORE_UNFINISHED = (
    "the restore has not finished: repeat the same `kvorum backup restore` command. If it has begun"
    " to write, the cluster serves no keys until then, and `kvorum status` says how to abandon it"
)
MERGE_UNFINISHED = (
    "only some keys may have been restored: repeat the same `kvorum backup restore` command"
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
    _report("backed up", job.header, summary, started, stderr=is_standard_output(file))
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


@backup.command(
    examples=[
        "kvorum backup restore monday.kvorum --data /srv/new",
        "kvorum backup restore monday.kvorum --prefix users/ --dry-run",
        "kvorum backup restore monday.kvorum --space orders",
        "kvorum backup restore monday.kvorum --region 12   # after `region recover --empty`",
    ]
)
@click.argument("file", type=FILE)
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
@click.option("--dry-run", is_flag=True, help="Only compare the selected keys with the cluster.")
@cluster_options
@connection_options
def restore(
    selector: Selector,
    connection: ConnectionOptions,
    file: Path,
    space: str | None,
    prefix: str | None,
    region: int | None,
    *,
    force: bool,
    dry_run: bool,
) -> None:
    """Restore FILE, or some of its keys.

    The whole backup needs a running, empty cluster. With --space, --prefix or --region, the cluster
    keeps serving, and nothing is deleted. An interrupted restore resumes if you run it again. FILE
    can be - for standard input.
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
    unfinished = RESTORE_UNFINISHED if is_whole and not force else MERGE_UNFINISHED
    with (
        if_interrupted("nothing was written" if dry_run else unfinished),
        _open_backup(file) as reader,
        keep_node_running(selector, connection, any_member=True),
        BulkClerk(restore_target(target, reader) if is_whole else target, wait_reporter()) as clerk,
    ):
        _verify(reader)  # first, so that a corrupt backup changes nothing
        if region:
            selection = Selection.of_region(clerk, reader, region)
        if selection:
            _restore_selection(clerk, reader, selection, force=force, dry_run=dry_run)
        else:
            _restore_all(clerk, reader, unfinished, force=force)
            _report("restored", reader.header, reader.summary, started)


@backup.command(examples=["kvorum backup inspect monday.kvorum"])
@click.argument("file", type=FILE)
def inspect(file: Path) -> None:
    """Summarize a backup without reading all of it."""
    with _open_backup(file) as reader:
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
            table += f"\n{_name(space)} is sharded; regions, each at its own revision: {regions:,}"
    title = f"cluster {cluster} (ID {cluster_id}) at revision {revision:,}, created {created_at}"
    report(f"{title}\n{table}", stderr=False, done=True, **_fields(header, summary))


@backup.command(
    examples=["kvorum backup verify monday.kvorum"],
    exit_codes={ExitCode.FAILED: "The backup is corrupt or incomplete."},
)
@click.argument("file", type=FILE)
@if_interrupted("the backup has not been verified. Repeat the command")
def verify(file: Path) -> None:
    """Read a whole backup and check its integrity."""
    started = time.monotonic()
    with _open_backup(file) as reader:
        _verify(reader)
    _report("verified", reader.header, reader.summary, started)


def _restore_all(clerk: Clerk, reader: BackupReader, unfinished: str, *, force: bool) -> None:
    with spinner("Checking the backup and the cluster"):
        job = Restore(clerk, reader, force=force)
    if (reader.header.created_at_us or 0) > time.time() * 1e6:
        warn(
            f"the backup is dated {reader.header.created_at}, which is in the future. If this"
            " machine's clock is wrong, restart the clients that used an earlier restore"
        )
    if job.is_finished:
        warn("this backup has already been restored, so nothing is written")
    elif job.blocks_done:
        warn(f"resuming: {job.blocks_done:,} of {job.block_count:,} blocks already restored")
    if job.sharded_blocks_done and not job.is_finished:
        warn(f"resuming: {job.sharded_blocks_done:,} blocks of sharded spaces already restored")
    with KeyCounter(reader.summary.keys, "Restoring") as bar, _if_failed(unfinished):
        job.run(bar.advance, _warn_of_slow_split)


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
        label = "skipped because of a lease" if state is KeyState.LEASED else state.value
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


def _verify(reader: BackupReader) -> None:
    with KeyCounter(reader.summary.keys, "Verifying") as bar:
        reader.verify(bar.advance)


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


def _warn_of_slow_split(space: bytes) -> None:
    name = space.decode(errors="replace")
    warn(f"waiting for the cluster to split space {name}: see `kvorum region list --all`")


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
            summary = _write(job, directory.add(_verify), path)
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
    _report("backed up", job.header, summary, started, details, files)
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


@contextmanager
def _open_backup(path: Path) -> Iterator[BackupReader]:
    with seekable_input(path) as file:
        yield BackupReader(file)


def _report(
    action: str,
    header: BackupHeader,
    summary: BackupSummary,
    started: float,
    details: str = "",
    files: Mapping[str, object] | None = None,
    *,
    stderr: bool = False,
) -> None:
    elapsed = time.monotonic() - started
    message = (
        f"{action} {summary.keys:,} keys of cluster {header.cluster} at revision"
        f" {header.revision:,} in {elapsed:,.1f} s"
    )
    fields = {**_fields(header, summary), **(files or {})}
    report(message + details, done=True, stderr=stderr, seconds=round(elapsed, 3), **fields)


def _name(space: SpaceSummary) -> str:
    return space.name.decode(errors="replace")


def _space_fields(space: SpaceSummary) -> dict[str, object]:
    fields: dict[str, object] = {
        "space": _name(space),
        "history": space.history,
        "value_bytes_max": space.value_bytes_max,
        "keys": space.keys,
        "bytes": space.size,
    }
    if sharding := space.sharding:
        fields |= {
            "shard_separator": sharding.separator.decode(errors="replace"),
            "replicas": sharding.replicas,
            "splittable": sharding.splittable,
            "regions": len(sharding.boundaries) + 1,
        }
    return fields


def _fields(header: BackupHeader, summary: BackupSummary) -> dict[str, object]:
    spaces = list(map(_space_fields, summary.spaces))
    return {**header._asdict(), "keys": summary.keys, "leased": summary.leased, "spaces": spaces}
