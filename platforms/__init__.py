"""What Kvorum needs from the operating system, and what differs between Linux and macOS.

files.py        Durable files and directories.
descriptors.py  File descriptors and their limits.
sockets.py      The names, statistics and keepalive options of sockets.
processes.py    Child processes and orphans.
signals.py      The signals that stop a command.
systemd.py      Notifications and the journal.
clocks.py       Monotonic clocks.
memory.py       The heap and the address space.
pages.py        The pages of mapped files.
sodium.py       The choice of a libsodium.
preload.py      The modules that the standard library imports on first use.
preload_tracebacks.py  Those that it imports to format a traceback.
system.py       Access to the C library and /proc.

Where possible, a function tests for the feature that it needs. Only the check for Windows below,
and the counting of a Unix socket's bytes in sockets.py, test the system's name. No other file here
can be imported on Windows. The package is not called `platform`, because that would hide the
standard module when launcher.py runs from a checkout.
"""

import sys
from importlib import import_module
from importlib.util import find_spec


class UnsupportedPlatform(RuntimeError):  # noqa: N818 - a public name
    """Kvorum cannot run on this operating system, or on this build of Python."""


def check_platform() -> None:
    """Raise `UnsupportedPlatform` on Windows. Call this before importing a node's modules."""
    if sys.platform == "win32" or find_spec("fcntl") is None:
        raise UnsupportedPlatform(
            "Windows is not supported, because Kvorum needs the file locks and signals of Linux or"
            " macOS: run it in WSL 2 or in a Linux container"
        )


def check_zstd() -> None:
    """Raise `UnsupportedPlatform` if this Python cannot compress snapshots and backups."""
    try:
        import_module("compression.zstd")
    except ImportError:
        raise UnsupportedPlatform(
            f"{sys.executable} lacks the module compression.zstd, which nodes and backups need:"
            " use a Python that was built with libzstd"
        ) from None
