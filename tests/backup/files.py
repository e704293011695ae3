"""Writes small backups without a cluster."""

from collections.abc import Collection
from datetime import UTC, datetime
from itertools import count
from pathlib import Path

from kvorum.backup.catalog import NewBackup
from kvorum.backup.file import BackupBlock, BackupHeader, BackupWriter, Entry
from kvorum.backup.location import Location, open_location
from kvorum.messages.backup_list import NO_BACKUPS, BackupList, with_backup

SPACES = {b"orders", b"cache"}
IDS = count(1)


class Cluster:
    """What a cluster contributes to the headers of its backups."""

    def __init__(self, cluster_id: str = "aa", remembered: BackupList = NO_BACKUPS) -> None:
        self.cluster_id = cluster_id
        self.remembered = remembered

    def copy(self) -> Cluster:
        return Cluster(self.cluster_id, self.remembered)

    def cut(self, time: str = "2020-01-01") -> BackupHeader:
        """Return the header of a new backup, and remember it."""
        created_at = datetime.fromisoformat(time).replace(tzinfo=UTC).isoformat()
        header = BackupHeader(self.cluster_id, "kvorum", 1, created_at, next(IDS), self.remembered)
        self.remembered = with_backup(self.remembered, header.id, header.time_ms)
        return header

    def add(self, location, time="2020-01-01", without=()):
        """Add a backup with one key to a location."""
        return write(open_location(str(location)), self.cut(time), without)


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
