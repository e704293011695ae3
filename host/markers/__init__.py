"""Marker files: small files that each record one fact for a later start, or for another process.

Those whose contents need logic have a module of the same name. Two other kinds are not listed here:
storage/damage.py marks a damaged database, and cluster/recovery/target.py locks its marker.
"""

from pathlib import Path
from typing import NamedTuple

from ...platforms.files import exists, sync_directory, write_private_file


class Marker(NamedTuple):
    """The name of a marker file. Each change to the file is atomic and durable."""

    name: str

    def exists(self, directory: Path) -> bool:
        return exists(directory / self.name)

    def read(self, directory: Path) -> str:
        """Return the file's text, which is empty if there is no file."""
        try:
            return (directory / self.name).read_text("utf-8", errors="replace")
        except FileNotFoundError:
            return ""

    def create(self, directory: Path) -> None:
        """Create an empty file. An existing one keeps its text."""
        if not self.exists(directory):
            (directory / self.name).touch()
            sync_directory(directory)

    def write(self, directory: Path, text: str) -> None:
        write_private_file(directory / self.name, text, mode=0o644)

    def remove(self, directory: Path) -> None:
        if self.exists(directory):
            (directory / self.name).unlink(missing_ok=True)
            sync_directory(directory)


# In the data directory

FIRST_START = Marker("first-start")
"""Lets `kvorum up` bootstrap a new local cluster automatically.

It is created just before a new cluster.key, and removed before a node first takes part in a
cluster. A directory that has lost its nodes' data, or whose key was copied from elsewhere, has no
marker and so is not mistaken for a new one.
"""

CLOSED = "closed\n"
"""The text of `FIRST_START` if the new cluster is to be closed until a backup has been restored."""

KEY_GENERATION = Marker("key-generation")
"""The newest generation of cluster.key that has been used here."""

DOWN = Marker("embedded.down")
"""Keeps attached processes from starting an embedded node again after `kvorum down`."""

UNINSTALLED = Marker("embedded.uninstalled")
"""Asks attached processes to replace a supervisor whose installation has been deleted."""

# In a node's directory

LAST_ADDRESS = Marker("address")
"""Where the node last ran."""

OUTDATED = Marker("outdated")
"""Keeps the node stopped once it is known to be an outdated copy."""

FAILED_ENTRY = Marker("failed-entry")
"""Names a log entry that the node could not apply."""
