"""This process's file descriptors, and the limits on them."""

import os
import resource
from contextlib import suppress

from .system import PROC

UNLIMITED_DESCRIPTORS = 131_072
"""The number that stands in for an infinite limit on open files."""


DESCRIPTOR_GAP_MAX = 1_024
"""A search for open descriptors ends after this many closed ones in a row."""


DESCRIPTORS_RESERVED = 256
"""The number of file descriptors reserved for peers and disk files. Clients cannot use them."""

_STDERR = 2


def descriptor_limit() -> int:
    """Return how many files this process may have open."""
    return _finite(resource.getrlimit(resource.RLIMIT_NOFILE)[0])


def hard_descriptor_limit() -> int:
    """Return the limit on open files that `raise_descriptor_limit` asks for."""
    return _finite(resource.getrlimit(resource.RLIMIT_NOFILE)[1])


def _finite(limit: int) -> int:
    return UNLIMITED_DESCRIPTORS if limit == resource.RLIM_INFINITY else limit


def raise_descriptor_limit() -> None:
    """Raise the soft limit on open files, usually 1,024 or 256, towards the hard limit."""
    _, hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = _finite(hard_limit)
    while wanted > descriptor_limit():
        with suppress(OSError, ValueError):  # macOS has a lower limit than the one it reports
            resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard_limit))
            return
        wanted //= 2


def descriptor_limit_of(pid: int) -> int | None:
    """Return how many files another process may have open, or None if that is unknown."""
    with suppress(OSError):
        for line in (PROC / f"{pid}/limits").read_text().splitlines():
            if line.startswith("Max open files"):
                return int(line.split()[3])
    return None


def open_descriptors() -> list[int]:
    """Return this process's file descriptors. Some may be closed by the time they are used."""
    with suppress(OSError):
        return list(map(int, os.listdir("/dev/fd")))  # noqa: PTH208 - twice as fast
    found, descriptor, end = [], 0, DESCRIPTOR_GAP_MAX
    while descriptor <= end:
        with suppress(OSError):
            os.get_inheritable(descriptor)  # fails if the descriptor is closed
            found.append(descriptor)
            end = descriptor + DESCRIPTOR_GAP_MAX
        descriptor += 1
    return found


def inheritable_descriptors() -> tuple[int, ...]:
    """Return the descriptors that stay open across `exec`, except the standard streams.

    Python opens none of these, so at a process's start they are the ones that it has inherited.
    """
    found = []
    for descriptor in open_descriptors():
        with suppress(OSError):
            if descriptor > _STDERR and os.get_inheritable(descriptor):
                found.append(descriptor)
    return tuple(found)


def has_descriptors_for_clients(reserved: int = DESCRIPTORS_RESERVED) -> bool:
    """Return whether this process has enough free file descriptors to accept more clients.

    More than `reserved` must be free. The kernel always assigns the lowest free descriptor, so the
    number of a newly opened one gives an estimate of how many are in use.
    """
    try:
        lowest = os.open(os.devnull, os.O_RDONLY)
    except OSError:
        return False
    os.close(lowest)
    return lowest < descriptor_limit() - reserved
