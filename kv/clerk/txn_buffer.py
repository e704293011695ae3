"""The client side of an interactive transaction: its read set and its buffered writes.

All reads of the unsharded spaces use one revision, and so do all reads of one shard key. Buffered
writes are overlaid on them by the same code that servers execute. The commit sends the writes, on
the condition that nothing in the read set has changed.
"""

from collections.abc import Callable, Generator, Mapping
from typing import Any

from ...messages.client import VALUE_BYTES_LIMIT
from ...messages.history import KeyRange, Record
from ...messages.regions import Sharding
from ..commands.delete import Delete
from ..commands.increment import Increment
from ..commands.put import Append, Put, PutWithOptions
from ..commands.scan import PAGE_KEYS
from ..commands.transaction import COUNT, PINNED_RELATION, Compare
from ..commands.validate import LIST_LENGTH_MAX
from . import op
from .op import Item, Page, Request, Text
from .op.pagination import Paginator
from .op.results import ScopedPage
from .op.values import Duration, key_range

type RequestProcedure[T] = Generator[Request[Any], Any, T]
"""A generator that performs one transaction operation without I/O, and returns its result, a T.

It yields requests. The caller runs each request and sends its result to the generator.
"""

ATTEMPTS_MAX = 32
"""How often a transaction, or a read of many shard keys, is tried while it has conflicts."""

Write = Put | PutWithOptions | Append | Delete | Increment

SpaceKey = tuple[bytes, bytes]


class OneKey:
    """An in-memory store of one key, used to compute the effect of a buffered write."""

    value_bytes_max = VALUE_BYTES_LIMIT
    now_ms = 0

    def __init__(self, value: bytes | None) -> None:
        self.value = value

    def keys(self, _space: bytes | None) -> OneKey:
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
    """

    def __init__(
        self,
        timeout: Duration | None = None,
        sharding_of: Callable[[bytes], Sharding | None] = lambda _: None,
    ) -> None:
        self.committed: bool | None = None
        self.commit_error: Exception | None = None
        self.is_open = True
        self._timeout = timeout  # for each request
        self._sharding_of = sharding_of  # it knows a space only after the first read there
        self._spaces = {b""}  # those that have been read
        self._revisions: dict[SpaceKey | None, int] = {}  # by shard key; None if unsharded
        self._items: dict[SpaceKey, tuple[Item | None, int]] = {}  # with the revision of the read
        self._ranges: list[Compare] = []  # that each scanned range is unchanged
        self._contents: dict[Compare, list[Compare]] = {}  # what can replace each of those
        self._has_wide_scan = False  # over several shard keys
        self._writes: list[tuple[bytes, Write]] = []
        self._included: list[Request[Any]] = []

    @property
    def has_scanned(self) -> bool:
        return bool(self._ranges)

    def write(self, command: Write, space: bytes = b"") -> None:
        self._writes.append((space, command))

    def include(self, request: Request[Any]) -> None:
        """Add a request to the commit. Reads do not see its effect."""
        self._included.append(request)

    def get(self, key: bytes, space: bytes = b"") -> RequestProcedure[bytes | None]:
        """Read a key's value, including the effect of buffered writes.

        Raises:
            Rejected: A buffered write to the key is impossible, such as incrementing text.
        """
        if (space, key) not in self._items:
            page = yield from self._read_page(space, key, key + b"\0")
            self._items[space, key] = page.items[0] if page.items else None, page.revision
        item, _ = self._items[space, key]
        return self._overlay(space, key, item.value if item else None)

    def scan(
        self, prefix: Text | None, start: Text, end: Text, space: bytes = b""
    ) -> RequestProcedure[list[tuple[bytes, bytes]]]:
        """Read the keys and values of a range, including the effect of buffered writes."""
        low, high = key_range(prefix, start, end)
        values: dict[bytes, bytes] = {}
        page = yield from self._read_page(space, low, high)
        pages = Paginator(start=low, end=high, timeout=self._timeout)
        is_first_of_region, low_of_page = True, low
        while True:
            if is_first_of_region:
                keys = page.scope if isinstance(page, ScopedPage) else None
                self._on_scanned(space, keys or (low_of_page, high), page)
            values |= {item.key: item.value for item in pages.take(page)}
            if (request := pages.next()) is None:
                break
            scan: Any = request.command
            page, is_first_of_region = (yield _in_space(space, request)), not scan.revision
            low_of_page = scan.start
        written = {
            key
            for write_space, (key, *_) in self._writes
            if write_space == space and key >= low and (not high or key < high)
        }
        pairs = [(key, self._overlay(space, key, values.get(key))) for key in {*values, *written}]
        return sorted((key, value) for key, value in pairs if value is not None)

    def commit(self) -> RequestProcedure[bool]:
        """Apply all buffered writes atomically.

        Return False, and write nothing, if data that the transaction read has changed since.
        """
        self.close()
        if self._writes or self._included:
            self.committed = (yield self._commit_request(self._ranges)).succeeded
        else:
            self.committed = yield from self.check_reads()
        return bool(self.committed)

    def commit_by_contents(self) -> RequestProcedure[bool]:
        """Repeat a commit that was rejected because it had to check too much of the history.

        That work grows with other clients' writes to any key. This commit checks the current keys
        of each small range instead.
        """
        ranges: list[Compare] = []
        for compare in self._ranges:
            ranges += self._contents.get(compare, [compare])
        self.committed = (yield self._commit_request(ranges)).succeeded
        return bool(self.committed)

    def on_conflict(self) -> None:
        self.committed = False

    def check_reads(self) -> RequestProcedure[bool]:
        """Return whether all reads saw the store as it was at one moment."""
        if len(self._revisions) <= 1 and not self._has_wide_scan:
            return True
        for request in confirmations(self._items, self._ranges, self._timeout):
            if not (yield request).succeeded:
                return False
        return True

    def on_commit_failed(self, error: Exception) -> None:
        self.commit_error = error

    def close(self) -> None:
        self.is_open = False

    def _commit_request(self, ranges: list[Compare]) -> Request[op.TxnResult]:
        compares = [
            _in_space(space, _is_unchanged(key, item))
            for (space, key), (item, _) in self._items.items()
        ]
        compares += ranges
        writes = [_in_space(space, Request[Any](command)) for space, command in self._writes]
        return op.txn(compares, writes + self._included, timeout=self._timeout)

    def _on_scanned(self, space: bytes, keys: KeyRange, first_page: Page) -> None:
        start, end = keys
        sharding = self._sharding_of(space)
        compare = op.unchanged(first_page.revision, start=start, end=end)
        if sharding:
            compare = compare._replace(relation=PINNED_RELATION)
        compare = _in_space(space, compare)
        self._ranges.append(compare)
        if contents := _has_same_keys(keys, first_page, sharding):
            self._contents[compare] = [_in_space(space, each) for each in contents]

    def _read_page(self, space: bytes, start: bytes, end: bytes) -> RequestProcedure[Page]:
        """Read the first page of a range, at the revision of the earlier reads if it has one."""
        page: Page | None = None
        if space not in self._spaces:
            page = yield _in_space(space, op.page(start, end, timeout=self._timeout))
            self._spaces.add(space)
        sharding = self._sharding_of(space)
        shard = (space, sharding.shard_key(start)) if sharding else None
        revisions = self._revisions
        if sharding and not sharding.is_one_shard((start, end)):
            self._has_wide_scan, revisions = True, {}
        while page is None or revisions.setdefault(shard, page.revision) != page.revision:
            request = op.page(start, end, revision=revisions.get(shard, 0), timeout=self._timeout)
            page = yield _in_space(space, request)
        return page

    def _overlay(self, space: bytes, key: bytes, value: bytes | None) -> bytes | None:
        store: Any = OneKey(value)
        for write_space, command in self._writes:
            if (write_space, command.key) == (space, key):
                command.apply(store)
        return OneKey.get(store, key)


def confirmations(
    items: Mapping[SpaceKey, tuple[Item | None, int]],
    ranges: list[Compare],
    timeout: Duration | None,
) -> list[Request[op.TxnResult]]:
    """Build the reads that all succeed only if the items and ranges were current at one moment.

    Each item comes with the revision at which it was read.
    """
    is_one_request = len(items) + len(ranges) <= LIST_LENGTH_MAX
    compares = list(ranges)
    for (space, key), (item, revision) in items.items():
        if item or is_one_request:
            compare = _is_unchanged(key, item)
        else:  # only the history shows that the key did not exist between the requests
            compare = op.unchanged(revision, start=key, end=key + b"\0")
        compares.append(_in_space(space, compare))
    starts = range(0, len(compares), LIST_LENGTH_MAX)
    groups = (compares[start : start + LIST_LENGTH_MAX] for start in starts)
    return [op.txn(group, consistency="linearizable", timeout=timeout) for group in groups]


def _in_space(space: bytes, request: Any) -> Any:  # noqa: ANN401 - a request or a compare
    return op.in_space(space, request) if space else request


def _is_unchanged(key: bytes, item: Item | None) -> Compare:
    """Build a compare that holds if a key has not changed since it was read as `item`.

    If `item` is None, the key did not exist, and the compare holds if the key is still missing.
    """
    return op.missing(key) if item is None else op.mod_revision(key) == item.mod_revision


def _has_same_keys(keys: KeyRange, page: Page, sharding: Sharding | None) -> list[Compare] | None:
    """Build compares that hold if a range still equals a page, or None if there are none."""
    start, end = keys
    count = len(page.items)
    if page.rest is not None or count >= PAGE_KEYS:
        return None
    if not count:
        return [op.missing(start=start, end=end)]
    if sharding and not sharding.is_one_shard(keys):  # COUNT cannot span shard keys
        return None
    none_written = op.mod_revision(start=start, end=end) < page.revision + 1
    none_deleted = (op.version(start=start, end=end) == count)._replace(target=COUNT)
    return [none_written, none_deleted]
