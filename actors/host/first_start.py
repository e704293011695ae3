"""Marks a data directory whose cluster.key is new, and has never been used by a cluster.

Only in such a directory does `kvorum up` bootstrap a local cluster by itself. A directory that has
lost its nodes' data, or that holds a copy of cluster.key, has no marker.
"""

from pathlib import Path

from ..net.keys import sync_directory

FILE = "first-start"


def mark_first_start(data: Path) -> None:
    """Mark a data directory. Call this before creating its cluster.key."""
    (data / FILE).touch()
    sync_directory(data)


def is_first_start(data: Path) -> bool:
    """Return whether a data directory is marked."""
    return (data / FILE).exists()


def end_first_start(data: Path) -> None:
    """Durably remove the marker. A node calls this before it first takes part in a cluster."""
    if is_first_start(data):
        (data / FILE).unlink(missing_ok=True)
        sync_directory(data)
