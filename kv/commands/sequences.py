"""Commands that use a range of keys as a sequence, which clients share without competing.

All keys of such a command must have the same shard key.
"""

from typing import NamedTuple

from ...messages.access import READ, WRITE
from ...messages.history import KEY, VALUE, KeyRange, Row, prefix_end
from .command import Bound, Key, KeyReader, Sliced, SpaceName, Txn, Value
from .scan import PAGE_KEYS
from .spec import Access, Cost, Kind, Scope, always, declare

STAMP = b"%012x%016x%012x"
"""The part of a key that the server fills in, which consists of three hexadecimal numbers.

They are the time at which the key is due (0 if it is not delayed), the revision that wrote the key,
and the time of that write. Times are in milliseconds since the Unix epoch.
"""

STAMP_BYTES = 40
TIME_MS_MAX = 16**12 - 1

MOVED_BYTES_MAX = 131_072

StampedEntries = tuple[tuple[Bound, Bound, Value, int], ...]
"""For each key: what precedes its stamp, what follows it, its value, and its delay in ms."""


@declare(57, Kind.WRITE, Scope.SHARD, cost=Cost.HEAVY, adds_data=True, pays_for_keys=False)
class PutStamped(NamedTuple):
    """Put keys below `prefix` whose names contain a `STAMP`. Returns whether it did.

    Keys with the same head sort in the order of their writes, and the delayed ones follow in the
    order in which they are due.
    """

    prefix: Key
    entries: StampedEntries
    unless: Bound  # if not empty, do nothing while a key starts with `prefix + unless`
    space: SpaceName = None

    @property
    def accesses(self) -> tuple[Access, ...]:
        keys = self.prefix, prefix_end(self.prefix)
        actions = (WRITE, READ) if self.unless else (WRITE,)
        return tuple(Access(action, self.space, keys) for action in actions)

    def apply(self, txn: Txn) -> Sliced[bool]:
        txn.authorize(self)
        keys = txn.keys(self.space)
        now_ms = txn.wall_ms()
        guard = self.prefix + self.unless
        if self.unless and (yield from first_rows(keys, (guard, prefix_end(guard)), 1)):
            return False
        for head, tail, value, delay_ms in self.entries:
            due_ms = min(now_ms + delay_ms, TIME_MS_MAX) if delay_ms else 0
            stamp = STAMP % (due_ms, keys.revision + 1, now_ms)
            keys.put(self.prefix + head + stamp + tail, value)
            txn.steps += 1
            yield 1
        return True


class MovedKey(NamedTuple):
    """A key that `MoveFirst` has renamed."""

    key: bytes  # its new name
    value: bytes | None  # None without `with_values`, or if it exceeds MOVED_BYTES_MAX


@declare(
    49,
    Kind.WRITE,
    Scope.SHARD,
    cost=Cost.HEAVY,
    adds_data=True,
    makes_room=True,
    pays_for_range=True,
    rewrites=always,
    decode_result=lambda rows: tuple(map(MovedKey._make, rows)),
)
class MoveFirst(NamedTuple):
    """Rename the first `limit` keys in `[start, end)`, by overwriting their start with `target`.

    The new keys have no TTL or lease. It moves at most PAGE_KEYS keys and MOVED_BYTES_MAX bytes,
    but at least one key.
    """

    start: Bound
    end: Bound
    target: Key
    limit: int
    with_values: int = 0
    space: SpaceName = None

    @property
    def accesses(self) -> tuple[Access, ...]:
        sources = self.start, self.end
        targets = self.target, prefix_end(self.target)
        return (
            Access(READ, self.space, sources),
            Access(WRITE, self.space, sources),
            Access(WRITE, self.space, targets),
        )

    def apply(self, txn: Txn) -> Sliced[tuple[MovedKey, ...]]:
        txn.authorize(self)
        keys = txn.keys(self.space)
        size = 0
        moved: list[MovedKey] = []
        rows = yield from first_rows(keys, (self.start, self.end), self.limit, values=True)
        for row in rows:
            key = self.target + row[KEY][len(self.target) :]
            value = row[VALUE]
            size += len(key) + len(value)
            if moved and size > MOVED_BYTES_MAX:
                break
            txn.steps += 2
            txn.charge_rewrite(len(value))
            keys.delete(row[KEY])
            keys.put(key, value)
            returns_value = self.with_values and size <= MOVED_BYTES_MAX
            moved.append(MovedKey(key, value if returns_value else None))
        return tuple(moved)


@declare(
    58,
    Kind.WRITE,
    Scope.SHARD,
    cost=Cost.HEAVY,
    on_full_disk=True,
    pays_for_range=True,
    pays_for_keys=False,
)
class DeleteFirst(NamedTuple):
    """Delete the first `limit` keys in `[start, end)`, and return how many there were."""

    start: Bound
    end: Bound
    limit: int
    space: SpaceName = None

    @property
    def accesses(self) -> tuple[Access, ...]:
        return (Access(WRITE, self.space, (self.start, self.end)),)

    def apply(self, txn: Txn) -> Sliced[int]:
        txn.authorize(self)
        keys = txn.keys(self.space)
        count = 0
        rest: KeyRange | None = self.start, self.end
        while rest is not None and count < self.limit:
            rows, rest, work = keys.delete_chunk(rest, self.limit - count)
            count += len(rows)
            yield work
        txn.steps += count
        return count


def first_rows(
    keys: KeyReader, key_range: KeyRange, limit: int, *, values: bool = False
) -> Sliced[list[Row]]:
    """Read the first `limit` keys of a range, but at most PAGE_KEYS.

    With `values`, it may stop once they exceed MOVED_BYTES_MAX.
    """
    found: list[Row] = []
    limit = min(limit, PAGE_KEYS)
    size = 0
    rest: KeyRange | None = key_range
    while rest is not None and len(found) < limit and size <= MOVED_BYTES_MAX:
        rows, rest, work = keys.scan(rest, values=values, limit=limit - len(found))
        found += rows
        size += sum([len(row[VALUE]) for row in rows])
        yield work
    return found[:limit]
