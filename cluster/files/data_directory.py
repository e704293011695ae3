"""The files that the supervisor (`kvorum up`) keeps in a data directory.

They are a lock file, a control socket and a record of the options that it was started with.
"""

import errno
import fcntl
import json
import os
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from ...config import LAUNCHER_RECORD, ConfigError, NodeAddress
from ...platforms.clocks import POLL_INTERVAL_S, wait_until
from ...storage.identity import (
    FORMAT,
    MEMBER_FILE,
    describe_other_format,
    node_directories,
    read_owner,
)
from ...storage.lmdb_env import RESERVE, free_bytes

LOCK = "launcher.lock"
SOCKET = "launcher.ipc"

ATTACH_LOCK = "embedded.lock"
"""Each process that has opened an embedded node holds a shared lock on this file."""

RECOVERY_MARKER = "recovery.incomplete"
"""Exists from the start of `kvorum recover` until the new cluster's data is complete."""

GITIGNORE, GITIGNORE_TEXT = ".gitignore", "# This directory holds the cluster's secret key.\n*\n"

LOCK_RETRY_S = 0.3
"""How long a starting supervisor keeps trying to lock the data directory.

Retrying is necessary because `has_supervisor` takes the same lock briefly to test it.
"""


class LauncherRecord(NamedTuple):
    """The saved options of the last `kvorum up`, so that later commands need not repeat them."""

    pid: int  # the supervisor's process ID
    namespace: str = ""  # the PID namespace in which `pid` is valid
    config: str | None = None  # the config file; None for the defaults
    nodes: int | None = None
    base_port: int | None = None
    etcd_port: int | None = None
    client_endpoints: Sequence[str] = ()  # of the current members, for a `Clerk()`
    variables: Mapping[str, str] | None = None  # the KVORUM_* variables that overrode settings
    is_daemon: bool = False  # started by `kvorum.open`, and not by `kvorum up`


def acquire_supervisor_lock(data: Path) -> bool:
    """Lock the directory until this process exits. Return False if another supervisor holds it."""
    # Use a raw descriptor: Python would close a file object during shutdown, which would release
    # the lock before the process is gone.
    lock = os.open(data / LOCK, os.O_RDWR | os.O_CREAT, 0o600)
    if not wait_until(lambda: try_lock(lock, fcntl.LOCK_EX), LOCK_RETRY_S):
        os.close(lock)
        return False
    return True


def make_private(data: Path) -> None:
    """Keep other users and Git out of a directory that is about to get a cluster.key."""
    with suppress(PermissionError):  # a volume may belong to root; the files are private as well
        data.chmod(0o700)
    if not (data / GITIGNORE).exists():
        (data / GITIGNORE).write_text(GITIGNORE_TEXT)


def check_recovery_finished(data: Path) -> None:
    """Raise `ConfigError` if the directory is the result of a failed or interrupted recovery."""
    if os.path.lexists(data / RECOVERY_MARKER):
        raise ConfigError(
            f"the recovery into {data} did not finish, so it holds no usable data: repeat `kvorum"
            " recover` on the old data directory"
        )


def check_format(data: Path) -> None:
    """Raise `ConfigError` if a node's data has another format. Call this before writing to it."""
    for node in node_directories(data):
        owner = read_owner(node) if os.access(node / MEMBER_FILE, os.R_OK) else None
        if owner and owner.format != FORMAT:
            raise ConfigError(describe_other_format(data, owner.format, FORMAT))


def has_supervisor(data: Path) -> bool:
    """Whether a supervisor is running for this directory."""
    return _is_locked(data / LOCK)


def has_running_node(data: Path, name: str) -> bool:
    """Whether a process has this node's data open."""
    return _is_locked(data / name / MEMBER_FILE)


def is_attached(data: Path) -> bool:
    """Whether an application has this directory's embedded node open."""
    # An exclusive lock is the supervisor's.
    return _is_locked(data / ATTACH_LOCK, fcntl.LOCK_EX) and not _is_locked(data / ATTACH_LOCK)


def is_detached(data: Path) -> bool:
    """Whether no application is attached. A process that tests the lock briefly looks like one."""
    return wait_until(lambda: not is_attached(data), POLL_INTERVAL_S)


def is_same_file(path: Path, opened: os.stat_result) -> bool:
    """Whether a file that was opened earlier is still accessible at `path`."""
    try:
        return os.path.samestat(path.stat(), opened)
    except FileNotFoundError, NotADirectoryError, PermissionError:
        return False


def _is_locked(file: Path, kind: int = fcntl.LOCK_SH) -> bool:
    try:
        lock = os.open(file, os.O_RDWR)
    except FileNotFoundError:
        return False
    try:
        return not try_lock(lock, kind)
    finally:
        fcntl.flock(lock, fcntl.LOCK_UN)  # another thread may have forked a copy of the descriptor
        os.close(lock)


def write_record(data: Path, record: LauncherRecord) -> None:
    """Save the options of this `kvorum up`, atomically unless the disk has no room for that."""
    # On a full disk, give up the nodes' reserved space to make room for the record. The nodes must
    # be able to start, because nobody can delete keys while they are down.
    if not free_bytes(data):
        for reserve in data.glob(f"*/log/{RESERVE}"):
            os.truncate(reserve, 0)
    text = json.dumps(record._asdict(), indent=2) + "\n"
    path = data / LAUNCHER_RECORD
    temporary = data / f"{LAUNCHER_RECORD}.new"
    try:
        temporary.write_text(text)
    except OSError as error:
        if error.errno != errno.ENOSPC or not path.exists():
            raise
        # Another program has taken the reserves' space too, so reuse that of the last record.
        temporary.unlink(missing_ok=True)
        with path.open("r+") as file:
            file.write(text)
            file.truncate()
    else:
        temporary.replace(path)


def client_endpoints(nodes: Iterable[NodeAddress]) -> list[str]:
    """Return the `client_endpoints` of a record. A private embedded node has none."""
    return [node.client for node in nodes if node.client_port]


def record_members(data: Path, nodes: Iterable[NodeAddress]) -> None:
    """Update the addresses in the record, if there is one, after a change of membership."""
    if record := read_record(data):
        write_record(data, record._replace(client_endpoints=client_endpoints(nodes)))


def read_record(data: Path) -> LauncherRecord | None:
    """Return the saved options of the last `kvorum up`, or None if missing or corrupt.

    Another version may have written them, so unknown fields are ignored, and missing ones have
    defaults. Otherwise a command would look for that version's nodes on the wrong ports.
    """
    try:
        saved = json.loads((data / LAUNCHER_RECORD).read_text())
        return LauncherRecord(**{key: saved[key] for key in LauncherRecord._fields if key in saved})
    except OSError, ValueError, TypeError:
        return None


def try_lock(lock: int, kind: int) -> bool:
    """Take a shared or exclusive `flock` without waiting, and return whether that succeeded."""
    try:
        fcntl.flock(lock, kind | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True
