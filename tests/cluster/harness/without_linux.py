"""Removes what macOS lacks from a Python process. Tests install this file as sitecustomize.py."""

import ctypes
import importlib
import mmap
import os
import select
import selectors
import signal
import socket
import time

MISSING = {
    os: ("posix_fa", "fdatasync", "waitid", "pipe2", "pidfd_", "eventfd", "sched_getaffinity"),
    mmap: ("MADV_",),
    select: ("epoll",),
    signal: ("sigwaitinfo", "sigtimedwait", "pidfd_"),
    socket: ("TCP_INFO", "TCP_KEEPIDLE", "TCP_USER_TIMEOUT"),
    time: ("CLOCK_BOOTTIME",),
}
"""The prefixes of the names to remove from each module."""


class Library(ctypes.CDLL):
    def __getitem__(self, name):  # noqa: ANN204
        if name in {"prctl", "madvise", "mallinfo2", "mallopt", "malloc_trim"}:
            raise AttributeError(name)
        return super().__getitem__(name)


if __name__ == "sitecustomize":
    vars(ctypes)["CDLL"] = Library
    for module, prefixes in MISSING.items():
        for name in dir(module):
            if name.startswith(prefixes):
                delattr(module, name)
    importlib.reload(selectors)  # it has already chosen epoll
