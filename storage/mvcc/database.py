"""An ordered database with keys of any length, built on one whose keys are limited to 511 bytes.

A key of up to PART_BYTES is stored unchanged. A longer key is cut into parts, which form a path in
a trie. Each part but the last is stored as an empty *link* row. A key of three parts has these
rows:

    part 1 + NUL                        a link
    hash of row 1 + part 2 + NUL        a link
    hash of row 2 + part 3              the value

A link sorts in the place of all long keys that continue from it. When a scan reaches a link, it
reads the rows that start with the link's hash, which keeps the keys in order.
"""

from collections.abc import Iterable, Iterator, Sequence
from hashlib import blake2b
from itertools import islice
from operator import itemgetter
from typing import Protocol

PART_BYTES = 480

NAMESPACE = b"\xff"
"""The prefix of the rows that hold the later parts of long keys. No key may start with it."""

_LINK = b"\0"
_AFTER_ALL_PARTS = b"\xff" * (PART_BYTES + 1)
_KEY, _VALUE = itemgetter(0), itemgetter(1)

RawRow = tuple[bytes, bytes]


class Database(Protocol):
    """A transaction's view of an ordered map from bytes to bytes."""

    is_cold: bool
    """Whether rows may be on disk only. Otherwise `read_ahead` does nothing."""

    def read_ahead(self, keys: Sequence[bytes], /) -> None:
        """Read the pages that have these keys, or would have them, from the disk in parallel."""

    def get(self, key: bytes, /) -> bytes | None:
        """Return the value, or None if the key does not exist."""

    def get_many(self, keys: Sequence[bytes], /) -> dict[bytes, bytes]:
        """Return a dict from key to value for the keys that exist."""

    def between(self, start: bytes, end: bytes, /, *, reads_all: bool = False) -> Iterator[RawRow]:
        """Iterate over the rows in `[start, end)` in ascending order.

        `reads_all` says that the caller needs all of them, so they may be read ahead.
        """

    def put_many(self, rows: Iterable[RawRow], /, *, are_ascending: bool = False) -> None:
        """Insert or replace rows. Only a write transaction supports this.

        `are_ascending` promises at least one row, and distinct keys in ascending order. If they
        follow all stored keys, they can then be packed more tightly.
        """

    def delete_many(self, keys: Iterable[bytes], /) -> list[bytes]:
        """Delete these keys, and return the values of those that existed.

        Only a write transaction supports this.
        """


class DictDatabase:
    """An in-memory `Database`, used in simulations and for keyspaces with no data on disk."""

    is_cold = False

    def __init__(self, rows: dict[bytes, bytes] | None = None) -> None:
        self.rows = {} if rows is None else rows
        self.get = self.rows.get

    def read_ahead(self, keys: Sequence[bytes]) -> None:
        pass

    def get_many(self, keys: Sequence[bytes]) -> dict[bytes, bytes]:
        return {key: self.rows[key] for key in keys if key in self.rows}

    def between(self, start: bytes, end: bytes, *, reads_all: bool = False) -> Iterator[RawRow]:  # noqa: ARG002
        return iter(sorted([(key, self.rows[key]) for key in self.rows if start <= key < end]))

    def put_many(self, rows: Iterable[RawRow], *, are_ascending: bool = False) -> None:  # noqa: ARG002
        self.rows.update(rows)

    def delete_many(self, keys: Iterable[bytes]) -> list[bytes]:
        return [self.rows.pop(key) for key in keys if key in self.rows]


class LongKeys:
    """Wraps a `Database` whose keys are limited to 511 bytes, to support keys of any length.

    Attributes:
        get_short: Like `get`, but only for keys of up to PART_BYTES.
    """

    def __init__(self, database: Database) -> None:
        self._database = database
        self.get_short = database.get

    def get(self, key: bytes) -> bytes | None:
        return self._database.get(key if len(key) <= PART_BYTES else _path(key)[-1])

    def get_many(self, keys: Sequence[bytes]) -> dict[bytes, bytes]:
        if _are_short(keys):
            return self._database.get_many(keys)
        return {key: value for key in keys if (value := self.get(key)) is not None}

    def between(self, start: bytes, end: bytes) -> Iterator[RawRow]:
        return self._walk(b"", b"", start, end)

    def is_empty(self) -> bool:
        """Return whether the database has no rows."""
        return self._is_empty(b"")

    def first_rows(self, start: bytes, end: bytes, limit: int) -> tuple[list[bytes], list[bytes]]:
        """Return the keys and the values of the first `limit` rows in `[start, end)`."""
        if _are_short([start, end]):
            rows = list(islice(self._database.between(start, end, reads_all=True), limit))
            if _are_short(keys := list(map(_KEY, rows))):  # so none is a link
                return keys, list(map(_VALUE, rows))
        rows = list(islice(self.between(start, end), limit))
        return list(map(_KEY, rows)), list(map(_VALUE, rows))

    def put_many(
        self, keys: Sequence[bytes], values: Sequence[bytes], *, are_ascending: bool = False
    ) -> None:
        if _are_short(keys):
            self._database.put_many(zip(keys, values, strict=True), are_ascending=are_ascending)
            return
        rows: dict[bytes, bytes] = {}
        for key, value in zip(keys, values, strict=True):
            *links, leaf = _path(key)
            rows |= dict.fromkeys(links, b"") | {leaf: value}
        self._database.put_many(rows.items())

    def delete_many(self, keys: Sequence[bytes]) -> list[bytes]:
        if _are_short(keys):
            return self._database.delete_many(keys)
        values = []
        for key in keys:
            *links, leaf = _path(key)
            values += self._database.delete_many([leaf])
            while links and self._is_empty(_namespace(links[-1])):
                self._database.delete_many([links.pop()])
        return values

    def _is_empty(self, namespace: bytes) -> bool:
        return (
            next(self._database.between(namespace, namespace + _AFTER_ALL_PARTS + _LINK), None)
            is None
        )

    def _walk(self, namespace: bytes, prefix: bytes, start: bytes, end: bytes) -> Iterator[RawRow]:
        """Yield the keys that start with `prefix`, and their values, in order.

        Long keys are split into parts and stored as a trie, and `namespace` identifies the trie
        node for `prefix`. `[start, end)` bounds the rest of each key after the prefix. An empty
        `end` means no upper bound.
        """
        low, high, skip = start[:PART_BYTES], end or _AFTER_ALL_PARTS, len(namespace)
        if len(high) > PART_BYTES:
            high = high[:PART_BYTES] + _LINK + _LINK
        for key, value in self._database.between(namespace + low, namespace + high):
            part = key[skip:]
            if len(part) <= PART_BYTES:
                if part >= start:
                    yield prefix + part, value
                continue
            part = part[:PART_BYTES]
            inner_start = start[PART_BYTES:] if start.startswith(part) else b""
            inner_end = end[PART_BYTES:] if end.startswith(part) else b""
            yield from self._walk(_namespace(key), prefix + part, inner_start, inner_end)


def _are_short(keys: Sequence[bytes]) -> bool:
    return max(map(len, keys), default=0) <= PART_BYTES


def _path(key: bytes) -> list[bytes]:
    """Split a key that is too long for LMDB into several short LMDB keys.

    Such a key is stored as a chain of rows, one for each part. The last row holds the value.
    """
    path, namespace = [], b""
    last = (len(key) - 1) // PART_BYTES * PART_BYTES
    for start in range(0, last, PART_BYTES):
        path.append(namespace + key[start : start + PART_BYTES] + _LINK)
        namespace = _namespace(path[-1])
    return [*path, namespace + key[last:]]


def _namespace(link: bytes) -> bytes:
    return NAMESPACE + blake2b(link, digest_size=24).digest()
