"""Writes small backups without a cluster."""

from collections.abc import Collection
from pathlib import Path
from typing import Any

from kvorum.backup.catalog import NewBackup
from kvorum.backup.file import BackupBlock, BackupHeader, BackupWriter, Entry
from kvorum.backup.location import Location, open_location

SPACES = {b"orders", b"cache"}


def header(time="2020-01-01", cluster_id="aa", restored="", **fields: Any):  # noqa: ANN401
    """Return a header. `restored` is the date of the backup that filled the cluster."""
    plain = BackupHeader(cluster_id, "kvorum", 1, f"{time}T00:00:00.000+00:00", lineage=1)
    restored_time_ms = header(restored).time_ms if restored else 0
    return plain._replace(restored_time_ms=restored_time_ms, **fields)


def add(location, time="2020-01-01", without=(), **fields: int | str):
    """Add a backup with one key, and with the arguments of `header`."""
    return write(open_location(str(location)), header(time, **fields), without)


def write(location: Location, header: BackupHeader, without: Collection[bytes] = ()) -> NewBackup:
    new = NewBackup(location)
    with new.add(header) as output:
        writer = BackupWriter(output, header)
        writer.add(BackupBlock(b"", None, (Entry(b"key", b"value", 0),)))
        for name in sorted(SPACES.difference(without)):
            writer.add(BackupBlock(name, (1, 1), ()))
        writer.finish(without=without)
    return new


def names_in(location: Path | str) -> set[str]:
    return set(open_location(str(location)).sizes())
