"""The Unix socket on which a node serves its owner's processes, unencrypted (decision 0078)."""

import errno
import os
import socket
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from ..config import EMBEDDED_CONFIG, SOCKETS, Config, NodeAddress
from ..platforms.files import exists, make_directory
from ..platforms.sockets import SOCKET_PATH_MAX, short_path
from .sockets import BACKLOG, PortUnavailable

DELETED_S = 1.0
"""How long a socket must be missing before it is created again.

The whole directory may be being deleted, and a new file in it would make that fail.
"""


class SocketFile:
    """Tells a listener when its file in the directory `data` was deleted, as by a /tmp cleaner."""

    def __init__(self, path: Path, data: Path) -> None:
        self.path = path
        self._data = data
        self._data_stat = data.stat()
        self._missing_since: float | None = None

    def needs_recreating(self) -> bool:
        """Return whether the file has been missing for `DELETED_S`. Call this periodically."""
        if not self._is_missing():
            self._missing_since = None
            return False
        if self._missing_since is None:
            self._missing_since = time.monotonic()
        return time.monotonic() - self._missing_since >= DELETED_S

    def _is_missing(self) -> bool:
        try:
            return not exists(self.path) and os.path.samestat(self._data.stat(), self._data_stat)
        except OSError:
            return False  # the directory itself is gone or inaccessible


def socket_path(config: Config, node: NodeAddress) -> Path:
    return config.data_directory.absolute() / SOCKETS / f"{node.name}.ipc"


def local_sockets(config: Config) -> dict[str, Path]:
    """Return the sockets that the directory's owner uses in place of these client addresses."""
    data = config.data_directory
    is_embedded = os.path.lexists(data / EMBEDDED_CONFIG)
    return {
        node.client: socket_path(config, node)
        for node in config.nodes
        if not node.client_port or (is_embedded and os.path.lexists(data / node.name))
    }


def served_socket(config: Config, node: NodeAddress) -> Path | None:
    """Return where a node listens besides its ports, or None if no client would connect there."""
    is_used = config.etcd_port(node) or node.client in local_sockets(config)
    return socket_path(config, node) if is_used else None


@contextmanager
def short_name(path: Path) -> Iterator[str]:
    """Yield a name for a node's socket that fits a socket address, even if it does not exist."""
    with short_path(path.parent.parent) as data:
        yield f"{data}/{SOCKETS}/{path.name}"


@contextmanager
def listen_locally(path: Path) -> Iterator[socket.socket]:
    """Listen on a node's socket, or raise `PortUnavailable`. The node's data must be locked."""
    with socket.socket(socket.AF_UNIX) as listener:
        try:
            make_private_directory(path.parent)
            path.unlink(missing_ok=True)  # left behind by a killed node
            with short_name(path) as name:
                listener.bind(str(path) if len(bytes(path)) <= SOCKET_PATH_MAX else name)
            listener.listen(BACKLOG)
            created = path.stat()
        except OSError as error:
            raise PortUnavailable(describe_listen_failure(path, error)) from error
        listener.settimeout(0)
        try:
            yield listener
        finally:
            with suppress(OSError):
                if os.path.samestat(path.stat(), created):  # the directory may have been replaced
                    path.unlink()


def describe_listen_failure(path: Path, error: OSError) -> str:
    """Say why a Unix socket cannot be created in the data directory."""
    problem = f"cannot listen at {path}: {error}"
    if error.errno == errno.EOPNOTSUPP:
        return f"{problem}; use a data directory on a file system that supports Unix sockets"
    return problem


def make_private_directory(path: Path) -> None:
    """Ensure that `path` is a directory that only this user can enter, or raise `OSError`."""
    with suppress(FileNotFoundError):
        if path.is_symlink() or path.stat().st_uid != os.geteuid():
            path.rmdir()
    make_directory(path)
    path.chmod(0o700)
