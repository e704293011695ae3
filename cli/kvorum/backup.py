"""`kvorum backup`, `restore`, `inspect` and `verify`: all keys of a cluster in one file."""

import argparse
import json
import os
import sys
import time
from collections.abc import Callable
from contextlib import redirect_stdout, suppress
from pathlib import Path
from threading import Thread
from typing import TYPE_CHECKING

from ...backup.file import BackupFailed, BackupHeader, BackupReader, BackupSummary
from ...backup.restore import Restore
from ...backup.take import Backup
from ...client.arguments import operator_of
from ...client.clerk import Clerk
from ...client.errors import KvorumError
from ...messages.codec import INTEGER_MAX
from ..clerk.output import say_table
from ..clerk.transfer import progress_bar, replaced_by
from .selection import CommandFailed, select_running

if TYPE_CHECKING:
    from rich.progress import Progress, TaskID


def run(arguments: argparse.Namespace) -> int:
    """Run one of the verbs; raises an error unless it is done."""
    verbs = {"backup": back_up, "restore": restore, "inspect": inspect, "verify": verify}
    try:
        verbs[arguments.verb](arguments)
    except BackupFailed as error:
        raise CommandFailed(str(error)) from None
    return 0


def back_up(arguments: argparse.Namespace) -> None:
    """Write all keys of a running cluster to a file, as they are now."""
    began = time.monotonic()
    with _clerk(arguments) as clerk, progress_bar() as bar:
        without = [os.fsencode(name) for name in arguments.without]
        backup = Backup(clerk, without, is_fast=arguments.fast)
        task = bar.add_task("", total=None, keys=0)

        def find_total() -> None:
            with suppress(KvorumError):  # the bar does without
                bar.update(task, total=backup.count())

        if not bar.disable:  # beside the backup, since it takes a while for a million keys
            Thread(target=find_total, daemon=True).start()
        try:
            with replaced_by(arguments.file) as output:
                summary = backup.write(output, _teller(bar, task))
        except OSError as error:  # also a closed pipe, which is no failure for other verbs
            raise BackupFailed(f"{arguments.file} is not written: {error.strerror}") from None
    with redirect_stdout(sys.stderr if _is_standard_output(arguments.file) else sys.stdout):
        _say(arguments, "backed up", backup.header, summary, time.monotonic() - began)


def restore(arguments: argparse.Namespace) -> None:
    """Put all that a backup has into a running cluster."""
    began = time.monotonic()
    with arguments.file.open("rb") as file, _clerk(arguments) as clerk, progress_bar() as bar:
        backup = BackupReader(file)
        for _ in backup.blocks():
            pass  # so that a damaged backup changes nothing
        restored = Restore(clerk, backup, force=arguments.force)
        if restored.blocks_done:
            done = f"{restored.blocks_done:,} of {backup.blocks_count:,} blocks"
            print(f"going on: {done} are restored already", file=sys.stderr)
        task = bar.add_task("", total=backup.summary.keys, keys=0)
        restored.run(_teller(bar, task))
    _say(arguments, "restored", backup.header, backup.summary, time.monotonic() - began)


def inspect(arguments: argparse.Namespace) -> None:
    """Print what a backup has, without reading all of it."""
    with arguments.file.open("rb") as file:
        backup = BackupReader(file)
    if arguments.json:
        print(json.dumps(_facts(backup.header, backup.summary)))
        return
    cluster_id, cluster, revision, made_at = backup.header
    print(f"cluster {cluster}, id {cluster_id}, revision {revision:,}, made at {made_at}")
    rows = [("space", "keys", "bytes", "history", "value_bytes_max")]
    for name, history, value_bytes_max, keys, size in backup.summary.spaces:
        kept = "all" if history == INTEGER_MAX else f"{history:,}"
        shown = name.decode(errors="replace") or "-"
        rows.append((shown, f"{keys:,}", f"{size:,}", kept, f"{value_bytes_max:,}"))
    say_table(rows)


def verify(arguments: argparse.Namespace) -> None:
    """Read all of a backup, and check it."""
    began = time.monotonic()
    with arguments.file.open("rb") as file, progress_bar() as bar:
        backup = BackupReader(file)
        tell = _teller(bar, bar.add_task("", total=backup.summary.keys, keys=0))
        for block in backup.blocks():
            tell(len(block.items))
    _say(arguments, "verified", backup.header, backup.summary, time.monotonic() - began)


def _is_standard_output(file: Path) -> bool:
    with suppress(OSError):  # there is no standard output
        return os.path.samestat(file.stat(), os.fstat(sys.stdout.fileno()))
    return False


def _clerk(arguments: argparse.Namespace) -> Clerk:
    return Clerk(operator_of(select_running(arguments).config))


def _teller(bar: "Progress", task: "TaskID") -> Callable[[int], None]:
    """Moves the bar by so many keys."""
    counted = 0

    def tell(keys: int) -> None:
        nonlocal counted
        counted += keys
        bar.update(task, completed=counted, keys=counted)

    return tell


def _say(
    arguments: argparse.Namespace,
    what: str,
    header: BackupHeader,
    summary: BackupSummary,
    seconds: float,
) -> None:
    """What was done with which backup."""
    if arguments.json:
        print(json.dumps(_facts(header, summary) | {"seconds": round(seconds, 3)}))
        return
    left_out = f"; {summary.leased:,} with a lease are left out" if summary.leased else ""
    print(
        f"{what} {summary.keys:,} keys of cluster {header.cluster}, revision"
        f" {header.revision:,}, in {seconds:,.1f} s{left_out}"
    )


def _facts(header: BackupHeader, summary: BackupSummary) -> dict[str, object]:
    names = ("history", "value_bytes_max", "keys", "bytes")
    spaces = [
        {"space": name.decode(errors="replace"), **dict(zip(names, rest, strict=True))}
        for name, *rest in summary.spaces
    ]
    totals = {"keys": summary.keys, "leased": summary.leased}
    return {"done": True, **header._asdict(), **totals, "spaces": spaces}
