"""Stores backup files in a local directory."""

import fcntl
import os
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import BinaryIO

from ..platforms.files import drop_cached_pages, make_directory, partial_file, sync, sync_directory
from .file import BackupError, BackupReader, Verify


class Directory:
    """A `Location` on a file system. A lock lets one backup of a cluster be written at a time."""

    has_lock = True

    def __init__(self, path: Path) -> None:
        self._path = path
        self._partial: Path | None = None
        self._output: BinaryIO | None = None

    def __str__(self) -> str:
        return str(self._path)

    def path_of(self, name: str) -> str:
        return str(self._path / name)

    def sizes(self) -> dict[str, int]:
        sizes = {}
        with os.scandir(self._path) as entries:
            for entry in entries:
                with suppress(FileNotFoundError):  # a concurrent run has deleted it
                    if entry.is_file(follow_symlinks=False):
                        sizes[entry.name] = entry.stat().st_size
        return sizes

    def read(self, name: str, start: int, end: int) -> bytes:
        with self.open(name) as file:
            file.seek(start)
            return file.read(end - start)

    def open(self, name: str) -> BinaryIO:
        return (self._path / name).open("rb")

    def delete(self, name: str) -> None:
        (self._path / name).unlink(missing_ok=True)

    @contextmanager
    def stage(self, prefix: str) -> Iterator[BinaryIO]:
        make_directory(self._path)
        self._partial = partial_file(self._path / prefix)
        flags = os.O_WRONLY | os.O_CREAT | os.O_NOFOLLOW
        with os.fdopen(os.open(self._partial, flags, 0o600), "wb") as output:
            self._output = output
            _lock(output, self._partial)
            try:
                output.truncate(0)  # a killed run may have left a partial file
                yield output
            except BaseException:
                self.discard()
                raise

    def publish(self, staged: BinaryIO, name: str, verify: Verify) -> None:
        assert self._partial is not None
        staged.flush()
        sync(staged.fileno())
        with self._partial.open("rb") as written:
            drop_cached_pages(written.fileno())
            verify(BackupReader(written))
        self._partial.replace(self._path / name)
        # Otherwise a power failure could undo the rename, but not the deletions that follow it.
        sync_directory(self._path)

    def discard(self) -> None:
        if self._partial is None:
            return
        with suppress(OSError, BackupError), ExitStack() as stack:
            output = self._output
            if output is None or output.closed:
                output = stack.enter_context(self._partial.open("r+b"))
            _lock(output, self._partial)
            self._partial.unlink()


def _lock(output: BinaryIO, partial: Path) -> None:
    """Lock the partial file. Only the holder of the lock may write, rename or delete it."""
    with suppress(BlockingIOError, FileNotFoundError):
        fcntl.flock(output, fcntl.LOCK_EX | fcntl.LOCK_NB)
        if os.path.samestat(os.fstat(output.fileno()), partial.stat()):
            return
    raise BackupError(
        f"another backup of this cluster is being written to {partial.parent}: wait for it"
    )
