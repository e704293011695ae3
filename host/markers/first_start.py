"""The marker file that lets `kvorum up` bootstrap a new local cluster automatically.

The marker is created along with a new cluster.key (the cluster's shared secret), and removed before
a node first takes part in a cluster. A data directory that has lost its nodes' data, or whose key
was copied from elsewhere, has no marker and so is not mistaken for a new one.
"""

from pathlib import Path

from ...platforms.files import sync_directory, write_private_file

FILE = "first-start"

_CLOSED = "closed\n"


def mark_first_start(data: Path) -> None:
    """Create the marker file that lets `kvorum up` bootstrap a new cluster in `data`.

    Call this before creating the directory's cluster.key.
    """
    (data / FILE).touch()
    sync_directory(data)


def mark_closed_start(data: Path) -> None:
    """Like `mark_first_start`, for a cluster that is closed until a backup has been restored."""
    write_private_file(data / FILE, _CLOSED)


def is_closed_start(data: Path) -> bool:
    try:
        return (data / FILE).read_text() == _CLOSED
    except FileNotFoundError:
        return False


def is_first_start(data: Path) -> bool:
    """Return whether a data directory is marked as new, so that no cluster has used it yet."""
    return (data / FILE).exists()


def end_first_start(data: Path) -> None:
    """Durably remove the file that marks `data` as a new, unused data directory.

    A node calls this before it first takes part in a cluster, so that `kvorum up` never bootstraps
    from this directory again.
    """
    if is_first_start(data):
        (data / FILE).unlink(missing_ok=True)
        sync_directory(data)
