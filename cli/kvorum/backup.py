"""`kvorum backup`: create, restore, inspect and verify backup files."""

import os
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from threading import Thread

import click

from ...backup.create import Backup
from ...backup.file import BackupError, BackupHeader, BackupReader, BackupSummary, SpaceSummary
from ...backup.restore import Restore
from ...client.clerk import Clerk
from ...client.errors import KvorumError
from ...cluster.handle import OperationError, Selector
from ...messages.codec import INTEGER_MAX
from ..commands import Group
from ..files import FILE, atomic_output, is_standard_output, seekable_input
from ..options import ConnectionOptions, connection_options
from ..output import ExitCode, format_table, report, warn
from ..progress import KeyCounter
from .connection import client_target
from .selection import cluster_options


@click.group(cls=Group)
def backup() -> None:
    """Create, restore, inspect and verify backups."""


@backup.command(
    examples=["kvorum backup create monday.kvorum", "kvorum backup create - | ssh vault 'cat > b'"]
)
@click.argument("file", type=FILE)
@click.option("--fast", is_flag=True, help="Do not throttle the backup while clients are writing.")
@click.option("--without", multiple=True, metavar="SPACE", help="Exclude a space. Repeatable.")
@cluster_options
@connection_options
def create(
    selector: Selector,
    connection: ConnectionOptions,
    file: Path,
    without: tuple[str, ...],
    *,
    fast: bool,
) -> None:
    """Back up a running cluster to FILE.

    The backup is a consistent snapshot of all keyspaces at one revision. A sharded space is
    consistent only within each region. FILE can be - for standard output.
    """
    started = time.monotonic()
    with _as_failure(), Clerk(client_target(selector, connection)) as clerk, KeyCounter() as bar:
        job = Backup(clerk, [os.fsencode(space) for space in without], fast=fast)

        def count_keys() -> None:
            with suppress(KvorumError):  # the bar works without a total
                bar.set_total(job.count())

        if bar.is_visible:  # in the background, since counting a million keys takes a while
            Thread(target=count_keys, daemon=True).start()
        try:
            with atomic_output(file) as output:
                summary = job.write(output, bar.advance)
        except OSError as error:  # includes a closed pipe, which other commands ignore
            raise OperationError(f"cannot write {file}: {error.strerror}") from None
    _report("backed up", job.header, summary, started, stderr=is_standard_output(file))
    if sharded := [_name(space) for space in summary.spaces if space.sharding]:
        warn(
            f"there is no consistent cut across the regions of {', '.join(sharded)}: each region"
            " was read at its own revision, so only keys with the same shard key are consistent"
            " with each other, unless all writers were stopped"
        )


@backup.command(examples=["kvorum backup restore monday.kvorum --data /srv/new"])
@click.argument("file", type=FILE)
@click.option("--force", is_flag=True, help="Restore into a non-empty cluster, overwriting keys.")
@cluster_options
@connection_options
def restore(selector: Selector, connection: ConnectionOptions, file: Path, *, force: bool) -> None:
    """Restore FILE into a running, empty cluster.

    An interrupted restore resumes if you run it again. FILE can be - for standard input.
    """
    started, target = time.monotonic(), client_target(selector, connection)
    with _open_backup(file) as reader, Clerk(target) as clerk:
        for _ in reader.blocks():
            pass  # verify first, so that a corrupt backup changes nothing
        job = Restore(clerk, reader, force=force)
        if job.blocks_done:
            warn(f"resuming: {job.blocks_done:,} of {job.block_count:,} blocks already restored")
        if job.sharded_blocks_done:
            warn(f"resuming: {job.sharded_blocks_done:,} blocks of sharded spaces already restored")
        with KeyCounter(reader.summary.keys) as bar:
            job.run(bar.advance)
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
def verify(file: Path) -> None:
    """Read a whole backup and check its integrity."""
    started = time.monotonic()
    with _open_backup(file) as reader, KeyCounter(reader.summary.keys) as bar:
        for block in reader.blocks():
            bar.advance(len(block.items))
    _report("verified", reader.header, reader.summary, started)


@contextmanager
def _as_failure() -> Iterator[None]:
    try:
        yield
    except BackupError as error:
        raise OperationError(str(error)) from None


@contextmanager
def _open_backup(path: Path) -> Iterator[BackupReader]:
    with _as_failure(), seekable_input(path) as file:
        yield BackupReader(file)


def _report(
    action: str,
    header: BackupHeader,
    summary: BackupSummary,
    started: float,
    *,
    stderr: bool = False,
) -> None:
    elapsed = time.monotonic() - started
    message = (
        f"{action} {summary.keys:,} keys of cluster {header.cluster} at revision"
        f" {header.revision:,} in {elapsed:,.1f} s"
    )
    if summary.leased:
        message += f"; {summary.leased:,} keys attached to leases are not included"
    report(message, done=True, stderr=stderr, seconds=round(elapsed, 3), **_fields(header, summary))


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
