"""Reuses msgpack packers, because creating one costs more than packing a small message."""

from typing import Any

import msgpack

REUSED_BYTES_MAX = 262_144
"""A packer is discarded after an output larger than this, because its buffer never shrinks."""

_idle: list[Any] = []  # a packer is taken out while in use, so no two threads share one


def pack(value: object) -> bytes:
    """Serialize `value` like `msgpack.packb`, but reuse packers between calls."""
    try:
        packer = _idle.pop()
    except IndexError:
        packer = msgpack.Packer()
    data: bytes = packer.pack(value)
    if len(data) <= REUSED_BYTES_MAX:
        _idle.append(packer)
    return data
