"""The client side of an interactive transaction: its read set and its buffered writes.

All reads use one revision. Buffered writes are overlaid on them by the same code that servers
execute. The commit sends the writes, on the condition that nothing in the read set has changed.
"""

from collections.abc import Generator
from typing import Any, TypeVar

from ...messages.client import VALUE_BYTES_LIMIT
from ...messages.history import KeyRange, Record
from ..commands.delete import Delete
from ..commands.increment import Increment
from ..commands.put import Append, Put, PutWithOptions
from ..commands.transaction import Compare
from . import op
from .op import Item, Page, Request, Text

T = TypeVar("T")

Steps = Generator[Request[Any], Any, T]
"""A generator that performs one transaction operation without I/O, and returns its result, a T.

It yields requests. The caller runs each request and sends its result to the generator.
"""

Write = Put | PutWithOptions | Append | Delete | Increment

SpaceKey = tuple[bytes, bytes]


class OneKey:
    """An in-memory store of one key, used to compute the effect of a buffered write."""

    value_bytes_max = VALUE_BYTES_LIMIT
    now_ms = 0

    def __init__(self, value: bytes | None) -> None:
        self.value = value

    def keys(self, _space: bytes | None) -> "OneKey":
        return self

    def get(self, _key: bytes) -> bytes | None:
        return self.value

    def size(self, _key: bytes) -> int:
        return len(self.value or b"")

    def record(self, _key: bytes) -> Record | None:
        return None if self.value is None else Record(0, 0, 0, self.value)

    def put(self, _key: bytes, value: bytes, _expiry: int = 0) -> None:
        self.value = value

    def append(self, _key: bytes, value: bytes) -> None:
        self.value = (self.value or b"") + value

    def delete(self, _key: bytes) -> bool:
        existed, self.value = self.value is not None, None
        return existed


class TxnBuffer:
    """The reads and buffered writes of one attempt at an optimistic transaction.

    Values are raw bytes, and b"" names the default keyspace.

    Attributes:
        committed: The result of `commit`, or None if it has none.
        commit_error: Why `commit` has no result although it was called.
        is_open: Whether reads and writes are still allowed.
        reads: The space and the range of each read that was requested.
    """

    def __init__(self, timeout: float | None = None) -> None:
        self.committed: bool | None = None
        self.commit_error: Exception | None = None
        self.is_open = True
        self._timeout = timeout  # for each request
        self._revision = 0  # set by the first read
        self._items: dict[SpaceKey, Item | None] = {}
        self._ranges: list[tuple[bytes, bytes, bytes]] = []
        self.reads: list[tuple[bytes, KeyRange]] = []
        self._writes: list[tuple[bytes, Write]] = []

    def write(self, command: Write, space: bytes = b"") -> None:
        self._writes.append((space, command))

    def get(self, key: bytes, space: bytes = b"") -> Steps[bytes | None]:
        """Read a key's value, including the effect of buffered writes.

        Raises:
            Rejected: A buffered write to the key is impossible, such as incrementing text.
        """
        if (space, key) not in self._items:
            page = yield from self._read_page(space, key, key + b"\0")
            self._items[space, key] = page.items[0] if page.items else None
        item = self._items[space, key]
        return self._overlay(space, key, item.value if item else None)

    def scan(
        self, prefix: Text | None, start: Text, end: Text, space: bytes = b""
    ) -> Steps[list[tuple[bytes, bytes]]]:
        """Read the keys and values of a range, including the effect of buffered writes."""
        low, high = op.key_range(prefix, start, end)
        values: dict[bytes, bytes] = {}
        rest: tuple[bytes, bytes] | None = (low, high)
        while rest is not None:
            page = yield from self._read_page(space, *rest)
            values |= {item.key: item.value for item in page.items}
            rest = page.rest
        self._ranges.append((space, low, high))
        written = {
            key
            for write_space, (key, *_) in self._writes
            if write_space == space and key >= low and (not high or key < high)
        }
        pairs = [(key, self._overlay(space, key, values.get(key))) for key in {*values, *written}]
        return sorted((key, value) for key, value in pairs if value is not None)

    def commit(self) -> Steps[bool]:
        """Apply all buffered writes atomically.

        Return False, and write nothing, if data that the transaction read has changed since.
        """
        self.close()
        self.committed = True if not self._writes else (yield self._commit_request()).succeeded
        return bool(self.committed)

    def on_commit_failed(self, error: Exception) -> None:
        self.commit_error = error

    def close(self) -> None:
        self.is_open = False

    def _commit_request(self) -> Request[op.TxnResult]:
        compares = [
            _in_space(space, _is_unchanged(key, item)) for (space, key), item in self._items.items()
        ]
        compares += [
            _in_space(space, op.unchanged(self._revision, start=low, end=high))
            for space, low, high in self._ranges
        ]
        writes = [_in_space(space, Request[Any](command)) for space, command in self._writes]
        return op.txn(compares, writes, timeout=self._timeout)

    def _read_page(self, space: bytes, start: bytes, end: bytes) -> Steps[Page]:
        request = op.page(start, end, revision=self._revision, timeout=self._timeout)
        self.reads.append((space, (start, end)))
        page: Page = yield _in_space(space, request)
        if self._revision not in (0, page.revision):  # a concurrent first read has chosen another
            return (yield from self._read_page(space, start, end))
        self._revision = page.revision
        return page

    def _overlay(self, space: bytes, key: bytes, value: bytes | None) -> bytes | None:
        store: Any = OneKey(value)
        for write_space, command in self._writes:
            if (write_space, command.key) == (space, key):
                command.apply(store)
        return OneKey.get(store, key)


def _in_space(space: bytes, request: Any) -> Any:  # noqa: ANN401 - a request or a compare
    return op.in_space(space, request) if space else request


def _is_unchanged(key: bytes, item: Item | None) -> Compare:
    """Build a compare that holds if a key has not changed since it was read as `item`.

    If `item` is None, the key did not exist, and the compare holds if the key is still missing.
    """
    return op.missing(key) if item is None else op.mod_revision(key) == item.mod_revision
