"""Durable files and directories, and their disk space."""

import errno
import fcntl
import os
import resource
import tempfile
from collections.abc import Callable
from pathlib import Path

ZEROS_BYTES = 1_048_576
_MISSING = {errno.ENOENT, errno.ENOTDIR, errno.ELOOP}
_UNSUPPORTED = {errno.EINVAL, errno.ENOSYS, errno.ENOTSUP, errno.ENOTTY, errno.EOPNOTSUPP}
_NOT_WRITABLE = {errno.EROFS, errno.EPERM, *_UNSUPPORTED}


def exists(path: Path) -> bool:
    """Return whether a file exists, or raise `OSError` if that is unknown.

    `Path.exists` returns False after any error, so data that is merely inaccessible, or on a
    failing disk, would be treated as missing.
    """
    try:
        path.stat()
    except OSError as error:
        if error.errno not in _MISSING:
            raise
        return False
    return True


def list_directory(path: Path) -> list[Path]:
    """Return a directory's entries in order, or none if it is missing or belongs to another user.

    `Path.glob` hides all other errors too, so a directory on a failing disk would look empty.
    """
    if not exists(path):
        return []
    try:
        return sorted(path.iterdir())
    except FileNotFoundError, NotADirectoryError, PermissionError:
        return []


def sync(descriptor: int) -> None:
    """Make a file or directory durable. On macOS, fsync leaves the data in the drive's cache."""
    if hasattr(fcntl, "F_FULLFSYNC"):
        try:
            fcntl.fcntl(descriptor, fcntl.F_FULLFSYNC)
        except OSError as error:
            if error.errno not in _UNSUPPORTED:
                raise  # a second sync could succeed although the data is lost
        else:
            return
    os.fsync(descriptor)


def sync_directory(path: Path) -> None:
    """Make the creation and renaming of a directory's files durable."""
    descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
    try:
        sync(descriptor)
    finally:
        os.close(descriptor)


def make_directory(path: Path, mode: int = 0o700) -> None:
    """Durably create a directory and its missing parents, which get the default mode.

    An existing directory is made durable too, because whoever created it may not have done that.
    """
    path = path.resolve()
    if not exists(path.parent):
        make_directory(path.parent, 0o777)
    is_new = not exists(path)
    path.mkdir(mode, exist_ok=True)
    try:
        sync_directory(path.parent)
    except OSError as error:
        # The parent may be unreadable, or on a read-only file system that has a volume mounted.
        if error.errno != errno.EACCES and (is_new or error.errno not in _NOT_WRITABLE):
            raise


def allocate(descriptor: int, offset: int, size: int) -> None:
    """Allocate disk space for `size` bytes at the end of a file's data, which is at `offset`.

    Existing bytes do not change. Nothing else may write to the file during the call.
    """
    if hasattr(os, "posix_fallocate"):
        try:
            os.posix_fallocate(descriptor, offset, size)
        except OSError as error:
            if error.errno not in _UNSUPPORTED:
                raise
        else:
            return
    _extend_with_zeros(descriptor, offset + size)


def _extend_with_zeros(descriptor: int, end: int) -> None:
    position = original_size = os.fstat(descriptor).st_size
    try:
        while position < end:
            position += os.pwrite(descriptor, bytes(min(ZEROS_BYTES, end - position)), position)
    except OSError:
        os.ftruncate(descriptor, original_size)  # or the attempt would leave the disk full
        raise


def file_size_limit() -> int | None:
    """Return the size of the largest file that this process may write, or None if it has none."""
    limit, _ = resource.getrlimit(resource.RLIMIT_FSIZE)
    return None if limit == resource.RLIM_INFINITY else limit


def drop_cached_pages(descriptor: int) -> None:
    """Make the next reads of a synced file come from the disk, if the system allows that."""
    if hasattr(os, "posix_fadvise"):
        os.posix_fadvise(descriptor, 0, 0, os.POSIX_FADV_DONTNEED)


def write_private_file(
    path: Path, text: str, publish: Callable[[str, Path], None] = os.replace, mode: int = 0o600
) -> None:
    """Write a file atomically and durably. By default, only its owner can read it.

    `publish` gives a temporary file its final name. Pass `os.link` to fail if the file exists.
    """
    descriptor, temporary = tempfile.mkstemp(dir=path.parent, prefix=f"{path.name}.")
    try:
        with os.fdopen(descriptor, "w", encoding="utf-8") as file:
            file.write(text)
            file.flush()
            os.fchmod(descriptor, mode)
            sync(descriptor)
        publish(temporary, path)
    finally:
        Path(temporary).unlink(missing_ok=True)
    sync_directory(path.parent)


def partial_file(path: Path) -> Path:
    """Return `path` with ".part" appended, or a name of this user's own if another user has that.

    A command that was killed under `sudo` leaves such a file. It is not deleted, because a file
    that cannot be opened cannot be checked for the lock of a command that is still writing it.
    """
    partial = path.with_name(f"{path.name}.part")
    try:
        is_foreign = os.geteuid() not in (0, partial.lstat().st_uid)
    except OSError:  # if it is not just missing, opening it reports the error
        return partial
    return path.with_name(f"{path.name}.{os.geteuid()}.part") if is_foreign else partial
