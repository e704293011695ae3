"""The launcher's files in a data directory: which cluster it is, and whether a supervisor runs."""

import fcntl
import json
import os
import shutil
import tempfile
import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

from ..actors.host import members_file as known_members
from ..actors.net import keys as cluster_key
from ..config import DAMAGED, OLDER, ConfigError

RECORD = "launcher.json"
LOCK = "launcher.lock"
SOCKET = "launcher.ipc"

NODE_FILES = {"member", "member.key", "creating", "log", "state"}
"""What a node makes in its directory (storage/directory.py)."""

SOCKET_PATH_MAX = 100
"""A socket's path has at most 107 bytes; if this one is longer, a temporary directory has it."""

LOCK_S = 0.3
"""How long become_supervisor() retries, since has_supervisor() holds the lock for a moment."""


class LauncherRecord(NamedTuple):
    """How the cluster in this directory was last started, for verbs without these options."""

    pid: int  # of the supervisor
    orders: str  # the endpoint where it receives commands
    config: str | None  # path of the file; None means the defaults
    nodes: int | None
    base_port: int | None


def become_supervisor(data: Path) -> bool:
    """Lock this directory until this process ends; False if another supervisor has locked it.

    The kernel releases the lock with the process, however that ends. The lock is a bare descriptor,
    since Python would close a file object while it still shuts down.
    """
    lock = os.open(data / LOCK, os.O_RDWR | os.O_CREAT, 0o600)
    deadline = time.monotonic() + LOCK_S
    while not _lock(lock, fcntl.LOCK_EX):
        if time.monotonic() >= deadline:
            os.close(lock)
            return False
        time.sleep(0.01)
    return True


@contextmanager
def changing_members(data: Path) -> Iterator[None]:
    """Refuse a second change meanwhile: each would count on the node that the other one takes."""
    if not os.access(data, os.R_OK):  # the command runs apart from the nodes
        yield
        return
    lock = os.open(data, os.O_RDONLY)
    try:
        if not _lock(lock, fcntl.LOCK_EX):
            raise ConfigError("another command is changing the members: wait for it, or end it")
        yield
    finally:
        os.close(lock)


def has_supervisor(data: Path) -> bool:
    """Whether a supervisor runs for this directory."""
    return _is_locked(data / LOCK)


def has_running_node(data: Path, name: str) -> bool:
    """Whether a process has opened the data of this node."""
    return _is_locked(data / name / "member")


def _is_locked(file: Path) -> bool:
    try:
        lock = os.open(file, os.O_RDWR)
    except FileNotFoundError:
        return False
    try:
        return not _lock(lock, fcntl.LOCK_SH)
    finally:
        os.close(lock)


def write_record(data: Path, record: LauncherRecord) -> None:
    """Write it atomically."""
    new = data / f"{RECORD}.new"
    new.write_text(json.dumps(record._asdict(), indent=2) + "\n")
    new.replace(data / RECORD)


def read_record(data: Path) -> LauncherRecord | None:
    """The record, or None if there is none or it is damaged."""
    try:
        return LauncherRecord(**json.loads((data / RECORD).read_text()))
    except (OSError, ValueError, TypeError):
        return None


def socket_path(data: Path) -> Path:
    """Where to put the supervisor's socket."""
    path = data.absolute() / SOCKET
    if len(os.fsencode(path)) <= SOCKET_PATH_MAX:
        return path
    return Path(tempfile.mkdtemp(prefix="kvorum-")) / SOCKET


def remove_socket(data: Path, path: Path) -> None:
    """Remove the socket at the path that socket_path() returned."""
    path.unlink(missing_ok=True)
    if path.parent != data.absolute():
        path.parent.rmdir()


def files_of_cluster(data: Path, names: Iterable[str]) -> list[Path]:
    """The files of a cluster: its nodes' directories and logs, its key, the launcher's files."""
    names = tuple(names)
    files = [data / f"{name}{older}" for name in names for older in ("", OLDER, DAMAGED)]
    files += [data / f"{name}.log{old}" for name in (*names, "launcher") for old in ("", ".1")]
    files += [data / name for name in (RECORD, SOCKET, LOCK, known_members.FILE, cluster_key.FILE)]
    return [path for path in files if path.exists() and not _is_foreign(path)]


def _is_foreign(path: Path) -> bool:
    """Whether this is a directory with other files, which no node has taken as its own."""
    member = path / "member"
    if not path.is_dir() or (member.exists() and member.stat().st_size):
        return False
    return any(file.name not in NODE_FILES for file in path.iterdir())


def remove(data: Path, paths: Iterable[Path]) -> None:
    """Remove these, and the directory if it is empty then."""
    for path in paths:
        if path.is_dir() and not path.is_symlink():
            shutil.rmtree(path)
        else:
            path.unlink()
    if data.exists() and not any(data.iterdir()):
        data.rmdir()


def _lock(lock: int, kind: int) -> bool:
    try:
        fcntl.flock(lock, kind | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True
