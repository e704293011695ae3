"""The list of a cluster's backups, as it is stored in the cluster and in each backup's header.

It stays encoded until it is needed, because a location may hold thousands of headers.
"""

from struct import Struct
from typing import NewType

BackupList = NewType("BackupList", bytes)
"""The ID and the Unix time in milliseconds of each backup, in the order of their addition."""

NO_BACKUPS = BackupList(b"")

LATEST_MAX = 1_000
"""A list keeps this many of the latest backups, besides the first one."""

ENTRY = Struct(">QQ")

LIST_BYTES_MAX = (1 + LATEST_MAX) * ENTRY.size


def with_backup(backups: BackupList, backup_id: int, time_ms: int) -> BackupList:
    """Return the list with one more backup. A full list forgets its second entry."""
    extended = backups + ENTRY.pack(backup_id, time_ms)
    first = extended[: ENTRY.size]
    others = extended[ENTRY.size :]
    return BackupList(first + others[-LATEST_MAX * ENTRY.size :])


def times_by_id(backups: BackupList) -> dict[int, int]:
    """Return each backup's time by its ID, in the list's order."""
    return dict(ENTRY.iter_unpack(backups))
