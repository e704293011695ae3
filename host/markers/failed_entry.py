"""The marker file that names a log entry which a node could not apply.

Such a node stops at every start, so `kvorum status` and `kvorum doctor` cannot ask it.
"""

from contextlib import suppress
from pathlib import Path

from msgspec import DecodeError, Struct, json

from ...messages.peer import SYSTEM_REGION
from . import FAILED_ENTRY

ERROR_LENGTH_MAX = 300


class FailedEntry(Struct, frozen=True):
    """A committed entry, and the exception that applying it has raised."""

    region: int
    index: int
    error: str

    @classmethod
    def of(cls, region: int, index: int, error: Exception) -> FailedEntry:
        description = " ".join(f"{type(error).__name__}: {error}".split()).removesuffix(":")
        return cls(region, index, description[:ERROR_LENGTH_MAX])

    def __str__(self) -> str:
        return f"applying entry {self.index} of region {self.region} raised {self.error}"

    @property
    def discard_option(self) -> str:
        """The option with which `kvorum recover` discards the entry."""
        prefix = "" if self.region == SYSTEM_REGION else f"{self.region}:"
        return f"--discard-from {prefix}{self.index}"


class FailedEntryFile:
    """The marker in one node's directory. It only informs, so failing to write it is no error.

    Attributes:
        entry: What the file says, or None if there is no readable file.
    """

    def __init__(self, node: Path) -> None:
        self.entry: FailedEntry | None = None
        self._node = node
        with suppress(OSError, DecodeError):
            self.entry = json.decode(FAILED_ENTRY.read(node), type=FailedEntry)

    def save(self, entry: FailedEntry) -> None:
        if entry != self.entry:
            self.entry = entry
            with suppress(OSError):
                FAILED_ENTRY.write(self._node, json.encode(entry).decode())

    def remove(self) -> None:
        self.entry = None
        with suppress(OSError):
            FAILED_ENTRY.remove(self._node)
