"""Reads and writes a marker file."""

from pathlib import Path
from typing import NamedTuple

from ...platforms.files import sync_directory, write_private_file


class Marker(NamedTuple):
    """The name of a marker file. Each change to the file is atomic and durable."""

    name: str

    def exists(self, directory: Path) -> bool:
        return (directory / self.name).exists()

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
        write_private_file(directory / self.name, text)

    def remove(self, directory: Path) -> None:
        if self.exists(directory):
            (directory / self.name).unlink(missing_ok=True)
            sync_directory(directory)
