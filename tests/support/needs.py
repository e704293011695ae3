"""Marks that skip a test on a machine that lacks something, and say what.

Each one tests for the feature, so that it also applies under
`make test-without-linux`.
"""

import resource
import shutil
import socket
import sys
from pathlib import Path

import pytest

from kvorum.net.addresses import is_local
from kvorum.platforms.memory import allocated_bytes

HAS_PROC = Path("/proc/self").exists()

needs_proc = pytest.mark.skipif(not HAS_PROC, reason="needs Linux's /proc")

needs_prlimit = pytest.mark.skipif(not hasattr(resource, "prlimit"), reason="needs Linux's prlimit")

needs_heap_size = pytest.mark.skipif(
    not allocated_bytes(), reason="the C library does not report its heap's size"
)

needs_socket_counters = pytest.mark.skipif(
    sys.platform != "linux" or not hasattr(socket, "TCP_INFO"),
    reason="needs Linux's counters for sockets",
)

needs_loopback_range = pytest.mark.skipif(
    not is_local("127.0.0.9"), reason="needs loopback addresses other than 127.0.0.1"
)


def needs_program(name: str) -> pytest.MarkDecorator:
    return pytest.mark.skipif(not shutil.which(name), reason=f"{name} is not installed")
