"""Finds recipes, whose keys may be under any prefix."""

from collections.abc import Iterator

from ...kv.clerk import op
from ...kv.clerk.op.values import key_range
from .base import ClerkLike

QUEUE_MARK = b"//queue/"


def list_keys(clerk: ClerkLike[bytes], rest: tuple[bytes, bytes] | None) -> Iterator[list[bytes]]:
    """Yield the pages of keys in a range, in which a queue appears once, as its key prefix."""
    while rest is not None:
        _, items, rest, _ = clerk.call(op.page(*rest, keys_only=True))
        keys = list({b"".join(item.key.partition(QUEUE_MARK)[:2]): None for item in items})
        if rest and keys and keys[-1].endswith(QUEUE_MARK):
            _, end = key_range(keys[-1])
            rest = None if b"" < rest[1] <= end else (end, rest[1])
        yield keys


def queue_names(clerk: ClerkLike[bytes], prefix: bytes) -> Iterator[bytes]:
    """Yield the names of the queues that have keys with a prefix."""
    for keys in list_keys(clerk, key_range(prefix)):
        for key in keys:
            name = key.removesuffix(QUEUE_MARK)
            if name != key and b"//" not in name + b"/":
                yield name
