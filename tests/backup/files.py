"""Writes small backups without a cluster."""

from pathlib import Path

from kvorum.backup.catalog import NewBackup
from kvorum.backup.file import BackupBlock, BackupHeader, BackupWriter, Entry, ShardingSummary
from kvorum.backup.location import open_location


def header(time="2020-01-01", cluster_id="aa", revision=1):
    return BackupHeader(cluster_id, "kvorum", revision, f"{time}T00:00:00.000+00:00")


def add(location, time="2020-01-01", cluster_id="aa", revision=1, **sharded: int):
    """Add a backup with one key. `sharded` has the revision of each sharded space."""
    new = NewBackup(open_location(str(location)), header(time, cluster_id, revision))
    spaces = {
        name.encode(): ShardingSummary(b"/", 3, True, revision=space_revision)
        for name, space_revision in sharded.items()
    }
    with new.add() as output:
        writer = BackupWriter(output, header(time, cluster_id, revision))
        writer.add(BackupBlock(b"", None, (Entry(b"key", b"value", 0),)))
        for name in spaces:
            writer.add(BackupBlock(name, (1, 1), ()))
        writer.finish(spaces)
    return new


def names_in(location: Path | str) -> set[str]:
    return set(open_location(str(location)).sizes())
