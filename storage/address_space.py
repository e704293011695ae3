"""Divides the process's address space among a node's LMDB files.

LMDB maps a whole file, and the size of the map limits the size of the file. Maps never grow, so
each is as large as possible. On most systems that is far more than a file needs, but `ulimit -v`
and some ARM kernels allow much less. The sizes depend only on that limit, so whatever a node has
created also fits after a restart.
"""

import sys
from functools import cache
from typing import NamedTuple

from ..platforms.memory import address_space_bytes
from .errors import StorageUnusable

MIB = 1 << 20

PROCESS_BYTES = 1_536 * MIB
"""The address space that is left for everything but the maps: code, stacks and heaps."""

MAP_BYTES_MAX = 1 << 40
REGION_MAP_BYTES_MAX = 1 << 38
REGION_MAP_BYTES_MIN = 128 * MIB

REGIONS_WANTED = 32
"""The maps of regions shrink, down to their minimum, until this many fit."""

ADDRESS_SPACE_BYTES_MIN = PROCESS_BYTES + 1_024 * MIB

RAISE_LIMIT_HINT = "raise the limit (`ulimit -v`, or LimitAS in a systemd unit)"


class MapSizes(NamedTuple):
    """How large a node's files may become, and how many it may have."""

    map_bytes: int  # for the log, and again for the system region's state
    region_map_bytes: int  # for each replica of a region in a sharded space
    regions_max: int


@cache
def map_sizes() -> MapSizes:
    """Return the sizes for this process, or raise `StorageUnusable` if no node can run in it."""
    if sys.maxsize < 2**32:
        raise StorageUnusable(
            "a node needs a 64-bit system and a 64-bit Python, because it maps its files into"
            " memory; this Python has 32 bits"
        )
    return divide(address_space_bytes())


def divide(total_bytes: int) -> MapSizes:
    """Give the log and the system region up to a quarter each, and the other regions the rest."""
    if total_bytes < ADDRESS_SPACE_BYTES_MIN:
        raise StorageUnusable(
            f"a node needs {ADDRESS_SPACE_BYTES_MIN // MIB:,} MiB of address space, but this"
            f" process is limited to {total_bytes // MIB:,} MiB: {RAISE_LIMIT_HINT}"
        )
    available_bytes = total_bytes - PROCESS_BYTES
    map_bytes = min(MAP_BYTES_MAX, _whole_mebibytes(available_bytes // 4))
    regions_bytes = available_bytes - 2 * map_bytes
    share_bytes = _whole_mebibytes(regions_bytes // REGIONS_WANTED)
    region_map_bytes = min(REGION_MAP_BYTES_MAX, max(REGION_MAP_BYTES_MIN, share_bytes))
    return MapSizes(map_bytes, region_map_bytes, regions_bytes // region_map_bytes)


def _whole_mebibytes(size: int) -> int:
    return size - size % MIB
