"""Writes the keys that a load reads, and removes a load's keys."""

from collections.abc import Iterator
from itertools import batched

from ..client import Clerk, op
from .plan import Load

READING_OPS = ("get", "mixed", "txn")

SLICE_KEYS, SLICE_BYTES = 1_000, 1_000_000
"""How much is written or deleted at once. Other clients wait while one large range is deleted."""


def keys_to_write(clerk: Clerk, load: Load) -> list[bytes]:
    """Return the keys that a load will read, unless an earlier run has kept all of them."""
    if load.op not in READING_OPS:
        return []
    existing = clerk.count(start=load.prefix + b"0", end=b"%s%09d" % (load.prefix, load.keys))
    if existing == load.keys:
        return []
    return sorted(
        key for plan in load.plans() for key in plan.shuffled_keys()[: plan.total or None]
    )


def write_keys(clerk: Clerk, keys: list[bytes], value_bytes: int) -> Iterator[int]:
    """Write keys in slices, and yield the number of keys in each once it is written."""
    value = b"v" * value_bytes
    size = max(1, min(SLICE_KEYS, SLICE_BYTES // max(1, value_bytes)))
    for part in batched(keys, size, strict=False):
        with clerk.pipeline() as pipeline:
            for key in part:
                pipeline.submit(op.put(key, value))
        yield len(part)


def remove_keys(clerk: Clerk, prefix: bytes) -> Iterator[int]:
    """Delete a prefix in slices, and yield the number of keys in each once it is deleted."""
    start, end = prefix, prefix + b"\xff"  # a load's keys are ASCII
    while items := list(clerk.scan(start=start, end=end, keys_only=True, limit=SLICE_KEYS)):
        after_slice = items[-1].key + b"\0"
        yield clerk.delete_range(start, after_slice)
        start = after_slice
