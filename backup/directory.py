"""A directory of scheduled backups: their names, and which of them to keep.

A name has the cluster's ID, so that clusters can share a directory, and a sequence number, so that
the order of the backups does not depend on any clock.
"""

import fcntl
import os
import re
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from datetime import datetime
from pathlib import Path
from typing import BinaryIO, NamedTuple

from ..host.partial_files import partial_file
from ..platforms import drop_cached_pages, make_directory, sync, sync_directory
from .file import BackupError, BackupHeader, BackupReader


class Pruned(NamedTuple):
    """The result of deleting old backups: the deleted files, and why any others were skipped."""

    deleted: list[Path]
    skipped: list[str]  # for each file that was neither counted nor deleted, the reason


class BackupDirectory:
    """Adds and prunes one cluster's backup files in a directory.

    `header` is the header of the new backup, and identifies the cluster.

    Attributes:
        file: The path of the new backup, once `add` has completed.
    """

    def __init__(self, path: Path, header: BackupHeader) -> None:
        self._path = path
        self._header = header
        self._prefix = re.sub(r"[^\w-]", "_", f"{header.cluster}-{header.cluster_id}")
        self.file = self._partial = partial_file(path / self._prefix)
        self._output: BinaryIO | None = None

    @contextmanager
    def add(
        self, verify: Callable[[BackupReader], None] = BackupReader.verify
    ) -> Iterator[BinaryIO]:
        """Yield a temporary file to which to write a new backup.

        When the `with` block ends, the file is synced, checked with `verify` and given its name.

        Raises:
            BackupError: Another backup is in progress, or the file is corrupt when read back.
        """
        make_directory(self._path)
        flags = os.O_WRONLY | os.O_CREAT | os.O_NOFOLLOW
        with os.fdopen(os.open(self._partial, flags, 0o600), "wb") as output:
            self._output = output
            self._lock(output)
            try:
                output.truncate(0)  # a killed run may have left a partial file
                yield output
                output.flush()
                sync(output.fileno())
                with self._partial.open("rb") as written:
                    drop_cached_pages(written.fileno())
                    verify(BackupReader(written))
                sequence = max((number for number, _ in self._listing()), default=0) + 1
                name = f"{self._prefix}-{sequence:06}-{_timestamp(self._header)}.kvorum"
                self.file = self._partial.replace(self._path / name)
            except BaseException:
                self.discard()
                raise
        # Otherwise a power failure could undo the rename, but not the deletions that follow it.
        sync_directory(self._path)

    def discard(self) -> None:
        """Delete the unfinished backup file, if there is one and no other backup is writing it."""
        with suppress(OSError, BackupError), ExitStack() as stack:
            output = self._output
            if output is None or output.closed:
                output = stack.enter_context(self._partial.open("r+b"))
            self._lock(output)
            self._partial.unlink()

    def prune(self, keep: int) -> Pruned:
        """Delete all but the newest `keep` backups. Call this after `add`.

        Two kinds of file are never deleted, and do not count toward `keep`: those that are
        truncated or unreadable, and those with a higher revision than the new backup. A higher
        revision means that the cluster has lost data, which may survive only in that file.
        """
        files = [file for _, file in self._listing()]
        older = files[: files.index(self.file)] if self.file in files else []
        pruned, kept = Pruned([], []), 1
        for file in reversed(older):
            try:
                with file.open("rb") as content:
                    header = BackupReader(content).header
            except FileNotFoundError:  # a concurrent run has deleted it
                continue
            except (BackupError, OSError) as error:
                pruned.skipped.append(str(error))
                continue
            if not self._matches_name(file, header):
                continue
            if header.revision > self._header.revision:
                pruned.skipped.append(f"{file} has a higher revision than the cluster")
            elif kept < keep:
                kept += 1
            else:
                file.unlink(missing_ok=True)
                pruned.deleted.append(file)
        return pruned

    def _matches_name(self, file: Path, header: BackupHeader) -> bool:
        is_same_cluster = header.cluster_id == self._header.cluster_id
        return is_same_cluster and file.stem.endswith(_timestamp(header))

    def _listing(self) -> list[tuple[int, Path]]:
        """Return the sequence number and the path of each backup, oldest first."""
        pattern = re.compile(rf"{self._prefix}-([0-9]{{6,18}})-[0-9]{{8}}T[0-9]{{6}}Z\.kvorum")
        with os.scandir(self._path) as entries:
            return sorted(
                (int(match[1]), self._path / entry.name)
                for entry in entries
                if (match := pattern.fullmatch(entry.name)) and entry.is_file(follow_symlinks=False)
            )

    def _lock(self, output: BinaryIO) -> None:
        """Lock the partial file. Only the holder of the lock may write, rename or delete it."""
        with suppress(BlockingIOError, FileNotFoundError):
            fcntl.flock(output, fcntl.LOCK_EX | fcntl.LOCK_NB)
            if os.path.samestat(os.fstat(output.fileno()), self._partial.stat()):
                return
        raise BackupError(
            f"another backup of this cluster is being written to {self._path}: wait for it"
        )


def _timestamp(header: BackupHeader) -> str:
    return f"{datetime.fromisoformat(header.created_at):%Y%m%dT%H%M%SZ}"
