"""The names, statistics and keepalive options of sockets."""

import os
import shutil
import socket
import struct
import sys
import tempfile
import weakref
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from .system import PROC

SOCKET_PATH_MAX = 103
"""The longest path of a Unix socket on macOS. Linux allows 107 bytes."""

_SO_PEEK_OFF = 42
_PEEK_OFFSET_MAX = 2**31 - 1
_BYTES_RECEIVED = {
    "TCP_CONNECTION_INFO": struct.Struct("88xQ"),  # macOS: tcp_connection_info.tcpi_rxbytes
    "TCP_INFO": struct.Struct("128xQ"),  # Linux: tcp_info.tcpi_bytes_received
}


@contextmanager
def short_path(directory: Path) -> Iterator[Path]:
    """Yield a short, absolute name for a directory, so that its sockets' names fit an address.

    On Linux, the name stays with the directory if that is moved or replaced.
    """
    descriptor = os.open(directory, getattr(os, "O_PATH", os.O_RDONLY) | os.O_DIRECTORY)
    with ExitStack() as stack:
        stack.callback(os.close, descriptor)
        name = PROC / f"self/fd/{descriptor}"
        if not name.is_dir():
            name = directory.absolute()
            if len(bytes(name)) > SOCKET_PATH_MAX // 4:
                name = Path(tempfile.mkdtemp(prefix="kvorum-", dir="/tmp"), "d")  # TMPDIR is long
                # A finalizer also runs at exit, when a clerk may still be open.
                stack.callback(weakref.finalize(stack, _remove_own, name.parent, os.getpid()))
                name.symlink_to(directory.absolute())
        yield name


def _remove_own(directory: Path, owner: int) -> None:
    if os.getpid() == owner:
        shutil.rmtree(directory, ignore_errors=True)


def start_counting(descriptor: int, name: str) -> bool:
    """Make `bytes_received` count the next 2 GiB, if this is a Unix socket with that name.

    Linux keeps no statistics for Unix sockets, but it lowers a socket's offset for MSG_PEEK by
    the size of each read. This sets the offset to its maximum, so that it counts down.
    """
    with suppress(OSError), _borrow(descriptor) as connection:
        if sys.platform == "linux" and connection.getsockname() == name:
            connection.setsockopt(socket.SOL_SOCKET, _SO_PEEK_OFF, _PEEK_OFFSET_MAX)
            return True
    return False


def bytes_received(descriptor: int) -> int | None:
    """Return how many bytes a TCP socket has received, or a Unix socket since `start_counting`.

    Return None for any other descriptor, or if the system does not count the bytes.
    """
    with suppress(OSError), _borrow(descriptor) as connection:
        if sys.platform == "linux" and connection.family == socket.AF_UNIX:
            offset = connection.getsockopt(socket.SOL_SOCKET, _SO_PEEK_OFF)
            return _PEEK_OFFSET_MAX - offset if offset > 0 else None
        for name, field in _BYTES_RECEIVED.items():
            if option := getattr(socket, name, None):
                with suppress(OSError, struct.error):
                    info = connection.getsockopt(socket.IPPROTO_TCP, option, field.size)
                    return int(field.unpack(info)[0])
    return None


@contextmanager
def _borrow(descriptor: int) -> Iterator[socket.socket]:
    connection = socket.socket(fileno=descriptor)
    try:
        yield connection
    finally:
        connection.detach()


def keep_alive(connection: socket.socket, idle_s: int, interval_s: int, probes: int) -> None:
    """Make the kernel probe an idle TCP connection, and close it if its peer does not respond."""
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    options = {
        "TCP_KEEPIDLE": idle_s,
        "TCP_KEEPALIVE": idle_s,  # the same option on macOS
        "TCP_KEEPINTVL": interval_s,
        "TCP_KEEPCNT": probes,
        "TCP_USER_TIMEOUT": 1_000 * (idle_s + probes * interval_s),  # for unacknowledged data
    }
    for name, value in options.items():
        if option := getattr(socket, name, None):
            connection.setsockopt(socket.IPPROTO_TCP, option, value)
