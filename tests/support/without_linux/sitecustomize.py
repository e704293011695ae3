"""Removes what macOS lacks from each Python process that has this directory on its PYTHONPATH."""

import ctypes
import fcntl
import importlib
import mmap
import os
import resource
import select
import selectors
import signal
import socket
import time

MISSING = {
    fcntl: ("F_GETPIPE_SZ", "F_SETPIPE_SZ"),
    mmap: ("MADV_", "MAP_POPULATE"),
    os: (
        *("posix_fa", "fdatasync", "splice", "copy_file_range", "getxattr", "setxattr"),
        *("pidfd_", "sched_getaffinity", "sched_setaffinity", "unshare", "setns"),
        *("pipe2", "eventfd", "memfd_", "timerfd_", "getresuid", "setresuid"),
        *("O_PATH", "O_TMPFILE", "O_NOATIME"),
    ),
    resource: ("prlimit", "RUSAGE_THREAD"),
    select: ("epoll", "POLLRDHUP"),
    signal: ("sigwaitinfo", "sigtimedwait", "pidfd_", "SIGRT", "SIGPWR"),
    socket: ("TCP_INFO", "TCP_KEEPIDLE", "TCP_USER_TIMEOUT", "TCP_QUICKACK", "SO_PEERCRED"),
    time: ("CLOCK_BOOTTIME", "pthread_getcpuclockid"),
}
"""The prefixes of the names to remove from each module."""

MISSING_FUNCTIONS = {"prctl", "madvise", "mallinfo2", "mallopt", "malloc_trim", "unshare", "setns"}
"""The functions to remove from the C library."""


class Library(ctypes.CDLL):
    def __getitem__(self, name):  # noqa: ANN204
        if name in MISSING_FUNCTIONS:
            raise AttributeError(name)
        return super().__getitem__(name)


if __name__ == "sitecustomize":
    vars(ctypes)["CDLL"] = Library
    for module, prefixes in MISSING.items():
        for name in dir(module):
            if name.startswith(prefixes):
                delattr(module, name)
    vars(os)["process_cpu_count"] = os.cpu_count  # the real one calls sched_getaffinity
    importlib.reload(selectors)  # it has already chosen epoll
