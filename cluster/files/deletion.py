"""Checks and deletes a cluster's files, for `wipe`, `recover` and `member rebuild`.

These commands may be run in the wrong place, or with the wrong config. The checks therefore rely on
what is in the directory: its locks, the identity of each node, and the names that Kvorum uses.
"""

import fcntl
import shutil
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from ...config import DAMAGED, EMBEDDED_CONFIG, LAUNCHER_RECORD, OLDER, SOCKETS, ConfigError
from ...host import members_file
from ...host.audit import audit_files
from ...host.markers import (
    DOWN,
    FAILED_ENTRY,
    FIRST_START,
    KEY_GENERATION,
    LAST_ADDRESS,
    OUTDATED,
    UNINSTALLED,
)
from ...net import keys
from ...platforms.files import exists
from ...storage.identity import MEMBER_FILE, node_directories, read_owner
from .data_directory import ATTACH_LOCK, GITIGNORE, GITIGNORE_TEXT, LOCK, SOCKET, try_lock

NODE_FILES = (
    *("log", "state", "state.new", "state.damaged", "regions", "creating", "crash.log"),
    *(FAILED_ENTRY.name, LAST_ADDRESS.name, OUTDATED.name, "member.key", MEMBER_FILE),
)
"""What a node creates in its own directory.

The file that identifies the directory is deleted last, so that a deletion can be resumed.
"""

SHARED_FILES = (
    *("launcher.log", "launcher.log.1", LAUNCHER_RECORD, SOCKET),
    *(members_file.FILE, FIRST_START.name, KEY_GENERATION.name),
    *(EMBEDDED_CONFIG, ATTACH_LOCK, SOCKETS, DOWN.name, UNINSTALLED.name, keys.FILE, LOCK),
)
"""The files that belong to the cluster or its supervisor, and not to one node."""


@contextmanager
def lock_stopped(data: Path) -> Iterator[None]:
    """Hold the locks of a data directory, or raise `ConfigError` if a process is using it."""
    refusals = {
        data / LOCK: f"the cluster in {data} is running: stop it with `kvorum down`",
        data / ATTACH_LOCK: f"an application has {data} open: stop it first",
    }
    for node in node_directories(data):
        refusals[node / MEMBER_FILE] = (
            f"{node.name} is still running in {data}: check that this is the right host and"
            " directory, and then stop that node"
        )
    with ExitStack() as stack:
        for file, refusal in refusals.items():
            if exists(file):
                lock = stack.enter_context(file.open("r+b"))
                if not try_lock(lock.fileno(), fcntl.LOCK_EX):
                    raise ConfigError(refusal)
        yield


def check_cluster(paths: Iterable[Path], cluster_id: str) -> None:
    """Raise `ConfigError` if one of the paths is a node directory of another cluster."""
    for path in paths:
        owner = read_owner(path)
        if owner and cluster_id and owner.cluster != cluster_id:
            raise ConfigError(
                f"{path} belongs to cluster {owner.cluster}, not to {cluster_id}, so nothing was"
                f" changed: check the path, the mounted volume and {keys.FILE}"
            )


def is_node_directory(path: Path) -> bool:
    """Return whether a directory has a node's identity, or else nothing but a node's files."""
    if not path.is_dir():
        return False
    return bool(read_owner(path)) or all(file.name in NODE_FILES for file in path.iterdir())


def cluster_files(data: Path, configured: Iterable[str]) -> list[Path]:
    """Return Kvorum's files in a directory, given the names of the configured nodes.

    Other programs use names such as members.json too, so the result is empty unless something shows
    that Kvorum has used the directory.
    """
    found = [path.name for path in node_directories(data) if read_owner(path)]
    if not (found or keys.read_cluster_id(data) or exists(data / LOCK)):
        return []
    names = dict.fromkeys([*configured, *found])
    nodes = [data / f"{name}{suffix}" for suffix in ("", OLDER, DAMAGED) for name in names]
    files = [data / f"{name}{suffix}" for suffix in (".log", ".log.1") for name in names]
    files += audit_files(data)
    files += [data / name for name in SHARED_FILES]
    if (data / GITIGNORE).is_file() and (data / GITIGNORE).read_bytes() == GITIGNORE_TEXT.encode():
        files.append(data / GITIGNORE)
    return [*filter(is_node_directory, nodes), *filter(Path.exists, files)]


def delete(paths: Iterable[Path]) -> None:
    """Delete entries of a data directory. Other files inside a node's directory are kept."""
    for path in paths:
        if path.is_dir() and not path.is_symlink() and path.name != SOCKETS:
            for name in NODE_FILES:
                _delete_tree(path / name)
            delete_if_empty(path)
        else:
            _delete_tree(path)


def delete_if_empty(directory: Path) -> None:
    """Delete a directory if that is possible. It may be a mount point, or hold other files."""
    with suppress(OSError):
        directory.rmdir()


def _delete_tree(path: Path) -> None:
    if path.is_dir() and not path.is_symlink():
        shutil.rmtree(path)
    else:
        path.unlink(missing_ok=True)
