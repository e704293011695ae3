"""The segments of a key, by which reports group keys: `users/` in `users/7`."""

SEPARATORS = b"/:"
"""Each of these bytes ends a segment. Keys are named like paths in etcd, and with `:` in Redis."""


def first_segment(key: bytes, start: int = 0) -> bytes:
    """Return `key` through the first separator at or after `start`, or all of it if it has none."""
    positions = (key.find(separator, start) for separator in SEPARATORS)
    end = min((position + 1 for position in positions if position >= 0), default=len(key))
    return key[:end]
