"""The keys and values of the benchmark."""

from collections.abc import Iterator
from hashlib import sha256, shake_128
from typing import NamedTuple


class Dataset(NamedTuple):
    """Keys in random order. Each value follows from its key, and cannot be compressed."""

    keys: int
    value_bytes: int

    def key(self, number: int) -> bytes:
        return sha256(b"%d" % number).hexdigest()[:20].encode()

    def value(self, key: bytes) -> bytes:
        return shake_128(key).digest(self.value_bytes)

    def batches(self, size: int) -> Iterator[dict[bytes, bytes]]:
        for first in range(0, self.keys, size):
            keys = map(self.key, range(first, min(first + size, self.keys)))
            yield {key: self.value(key) for key in keys}
